//! A worker fails alone.

use super::*;
use crate::assert_fails;

#[tokio::test]
async fn sound_kinds_serve_while_a_start_fails_panics_or_hangs() {
    let cluster = start(1).await;
    let node = cluster.node(0);
    let faults = [(Act::Fail, "database is away"), (Act::Panic, "as ordered"), (Act::Hang, "within 7s")];
    for (round, (fault, text)) in (1..).zip(faults) {
        START.set(fault);
        assert_fails(node.call("k", Add(1, Act::Panic)).await, "as ordered");
        let error = node.call("k", Add(1, Act::Nothing)).await.unwrap_err();
        assert!(matches!(error, Error::NotRunning(_)) && error.changed() == Some(false), "{error}");
        cluster.advance(120 * SECOND).await;
        until(text, || is_unhealthy(&node, "ledger", text)).await;
        let begun = Instant::now();
        assert_fails(node.call("k", Read(false)).await, text);
        assert_eq!(node.call("k", Run(Act::Nothing)).await.unwrap(), round);
        assert_eq!(node.entity::<Visitor>("k").call(Touch).await.unwrap(), round);
        assert!(begun.elapsed() < TICK, "{:?}", begun.elapsed());
        START.set(Act::Nothing);
        until("it starts", || node.not_ready().is_none()).await;
        assert_eq!(node.call("k", Read(false)).await.unwrap(), round);
    }
}
