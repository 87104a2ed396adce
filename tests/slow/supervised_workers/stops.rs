//! Handlers finish and hooks run when a node stops or is drained.

use super::*;

const HOOKS: [&str; 3] = ["plain stopped", "ledger handed over", "ledger stopped"];

/// Stops a node once a handler runs, and returns the time that this took.
async fn stop_when_busy(cluster: &TestCluster, number: usize) -> Duration {
    until("a handler runs", || noted("tick") > 0).await;
    let begun = Instant::now();
    cluster.stop(number).await;
    begun.elapsed()
}

#[tokio::test]
async fn a_stop_waits_for_a_handler_that_calls_its_own_partition() {
    for (nodes, what, ticks) in
        [(3, Act::Work(13), 13), (3, Act::Work(70), 70), (3, Act::AwaitStop, 0), (1, Act::Work(70), 70)]
    {
        let cluster = start(nodes).await;
        let primary = cluster.primary_of("k");
        let node = cluster.node((primary + 1) % nodes);
        let call = node.call_with("k", Relay(what, "k".into()), patiently(&node));
        let (reply, took) = tokio::join!(call, stop_when_busy(&cluster, primary));
        assert_eq!(reply.map_err(|err| err.to_string()), Ok(1), "{nodes} nodes, {what:?}");
        assert_eq!(HOOKS.map(noted), [PARTITIONS as usize / nodes; 3], "{nodes} nodes, {what:?}");
        assert!(took < ticks * TICK + SECOND, "{nodes} nodes, {what:?}: {took:?}");
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_drain_moves_idle_partitions_at_once_and_gives_a_kind_its_stop_time() {
    let cluster = start(3).await;
    let primary = cluster.primary_of("k");
    let node = cluster.node((primary + 1) % 3);
    let drain = async {
        until("a handler runs", || noted("tick") > 0).await;
        cluster.node(primary).admin().drain().await.unwrap();
    };
    let others = async {
        while noted("tick") < 110 {
            for key in ('a'..='z').map(String::from) {
                let begun = Instant::now();
                node.call(&key, Run(Act::Nothing)).await.unwrap();
                assert!(begun.elapsed() < 2 * TICK, "{key}: {:?}", begun.elapsed());
            }
            sleep(TICK).await;
        }
        assert_eq!(HOOKS.map(noted), [1; 3]);
    };
    let (reply, (), ()) =
        tokio::join!(node.call_with("k", Add(1, Act::Work(120)), patiently(&node)), drain, others);
    assert_eq!(reply.unwrap(), 1);
    assert_eq!(noted("tick"), 120, "the handler ran once");
    assert_eq!(HOOKS.map(noted), [2; 3]);
    assert_ne!(cluster.primary_of("k"), primary);
    assert_eq!(node.call("k", Read(false)).await.unwrap(), 1);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_handler_that_outlasts_the_stop_is_killed_alone_and_its_change_counts_once() {
    let cluster = start(3).await;
    let primary = cluster.primary_of("k");
    let node = cluster.node((primary + 1) % 3);
    let call = node.call_with("k", Add(1, Act::Work(110)), patiently(&node));
    let (reply, took) = tokio::join!(call, stop_when_busy(&cluster, primary));
    assert_eq!(reply.unwrap(), 1);
    assert!((8 * SECOND..10 * SECOND).contains(&took), "{took:?}");
    assert_eq!(HOOKS.map(noted), [2, 1, 1]);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_handler_finishes_when_all_nodes_stop_together() {
    let cluster = start(3).await;
    let node = cluster.node(cluster.primary_of("k"));
    let stops = futures_util::future::join_all((0..3).map(|number| stop_when_busy(&cluster, number)));
    let (reply, took) = tokio::join!(node.call("k", Run(Act::Work(30))), stops);
    assert_eq!(reply.unwrap(), 1);
    assert!(noted("plain stopped") >= PARTITIONS as usize);
    assert!(took.iter().all(|took| *took < 10 * SECOND), "{took:?}");
}
