//! A pod's casts keep their order while the pod rejoins its cluster after a takeover.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{SECOND, WINDOW, setup, start};
use crate::clients::leader_first;

thread_local! {
    static RECEIVED: RefCell<Vec<u64>> = RefCell::default();
}

struct Sink;

#[tumen::child("sink")]
impl Sink {
    fn start() -> Self {
        Self
    }

    fn take(&mut self, sequence: u64) {
        RECEIVED.with_borrow_mut(|received| received.push(sequence));
    }
}

#[tokio::test]
async fn the_casts_of_a_replaced_pod_arrive_in_order_after_it_rejoins() {
    let cluster = start(2, |node| setup(node).register::<Sink>().singleton::<Sink>("sink", ())).await;
    sleep(WINDOW).await;
    let replaced = leader_first(&cluster, 2)[0];
    let sink = cluster.node(replaced).child::<Sink>("sink");
    cluster.split(&[replaced]);
    cluster.arbiter().cut_off(replaced);
    sleep(3 * WINDOW).await;

    // The first casts wait in the previous cluster, the next ones find an empty table, and the last ones go directly.
    let mut accepted = Vec::new();
    let healed_at = Instant::now() + SECOND / 10;
    let mut is_healed = false;
    for sequence in 0..4000 {
        if !is_healed && Instant::now() >= healed_at {
            cluster.heal();
            cluster.arbiter().heal();
            is_healed = true;
        }
        if sink.cast().take(sequence).is_ok() {
            accepted.push((sequence, cluster.node(replaced).not_ready().is_some()));
        }
        sleep(Duration::from_millis(1)).await;
    }
    cluster.settle().await;
    sleep(SECOND).await;

    assert!(accepted.iter().any(|(_, was_rejoining)| *was_rejoining));
    assert_eq!(accepted.last(), Some(&(3999, false)));
    let sequences: Vec<u64> = accepted.iter().map(|(sequence, _)| *sequence).collect();
    assert_eq!(RECEIVED.take(), sequences);
    cluster.assert_invariants();
}
