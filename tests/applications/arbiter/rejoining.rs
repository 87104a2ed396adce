//! A pod that was replaced rejoins its cluster. Its casts keep their order, and either pod may stop in the meantime.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use tumen::cluster::NotReady;
use tumen::testing::TestCluster;
use tumen_core::ids::ClusterId;

use super::{SECOND, TRACES, WINDOW, runs_within, setup, start};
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

/// Isolates the leader of two pods until the other pod has taken over. Returns the replaced pod, then the survivor.
async fn take_over() -> (TestCluster, usize, usize) {
    drop(TRACES.take());
    let cluster = start(2, |node| setup(node).register::<Sink>().singleton::<Sink>("sink", ())).await;
    sleep(WINDOW).await;
    let nodes = leader_first(&cluster, 2);
    cluster.split(&nodes[..1]);
    cluster.arbiter().cut_off(nodes[0]);
    sleep(3 * WINDOW).await;
    (cluster, nodes[0], nodes[1])
}

fn heal(cluster: &TestCluster) {
    cluster.heal();
    cluster.arbiter().heal();
}

/// Waits until a pod has left its previous cluster, and has no snapshot of the next one yet.
async fn wait_until_left(cluster: &TestCluster, pod: usize) {
    let deadline = Instant::now() + 2 * WINDOW;
    while !matches!(cluster.node(pod).not_ready(), Some(NotReady::NoPlan(_))) {
        assert!(Instant::now() < deadline, "{:?}", cluster.node(pod).not_ready());
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pod_that_stops_while_it_rejoins_hands_over_and_delivers_its_casts() {
    let (cluster, replaced, _) = take_over().await;
    cluster.set_latency(Duration::from_millis(2));
    let sink = cluster.node(replaced).child::<Sink>("sink");
    heal(&cluster);
    wait_until_left(&cluster, replaced).await;
    sink.cast().take(1).unwrap();

    let begun = Instant::now();
    cluster.stop(replaced).await;
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
    runs_within(&cluster, SECOND).await;
    assert_eq!(RECEIVED.take(), [1]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_voter_hands_over_to_a_pod_that_reconnects_during_its_stop() {
    for cut_ms in (2000..3200).step_by(100) {
        drop(TRACES.take());
        let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
        sleep(10 * SECOND).await;
        let pods = leader_first(&cluster, 2);
        cluster.set_latency(Duration::from_millis(2));
        cluster.split(&pods[1..]);
        sleep(Duration::from_millis(cut_ms)).await;
        cluster.heal();

        let begun = Instant::now();
        cluster.stop(pods[0]).await;
        assert!(begun.elapsed() < 3 * SECOND, "after {cut_ms} ms: {:?}", begun.elapsed());
        runs_within(&cluster, 15 * SECOND).await;
        cluster.assert_invariants();
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_rejoining_pod_continues_alone_if_the_survivor_stops() {
    for delay_ms in [0, 2, 4, 8, 16, 50] {
        let (cluster, replaced, survivor) = take_over().await;
        cluster.set_latency(Duration::from_millis(2));
        cluster.node(survivor).cluster_config().set("limit", 8).await.unwrap();
        heal(&cluster);
        wait_until_left(&cluster, replaced).await;
        sleep(Duration::from_millis(delay_ms)).await;
        cluster.stop(survivor).await;

        sleep(3 * WINDOW).await;
        let node = cluster.node(replaced);
        assert_eq!(node.not_ready(), None, "after {delay_ms} ms");
        assert_eq!(node.cluster_config().get("limit").unwrap(), Some(8), "after {delay_ms} ms");
        // Its singleton would otherwise report to the next round.
        cluster.kill_all().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_late_configuration_of_another_cluster_does_not_block_the_next_one() {
    for must_lead in [false, true] {
        let (cluster, replaced, survivor) = take_over().await;
        cluster.set_latency(Duration::from_millis(2));
        cluster.node(survivor).cluster_config().set("limit", 8).await.unwrap();
        heal(&cluster);
        wait_until_left(&cluster, replaced).await;

        // On a real node, another thread can deliver this update just after the node has left.
        let node = cluster.node(replaced);
        node.runtime().configuration().set_empty(ClusterId(1));
        assert_eq!(node.runtime().configuration().cluster(), Some(ClusterId(1)));
        if must_lead {
            cluster.split(&[replaced]);
            cluster.stop(survivor).await;
        }

        sleep(3 * WINDOW).await;
        assert_eq!(node.not_ready(), None);
        assert_eq!(node.cluster_config().get("limit").unwrap(), Some(8));
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_casts_of_a_replaced_pod_arrive_in_order_after_it_rejoins() {
    let (cluster, replaced, _) = take_over().await;
    let sink = cluster.node(replaced).child::<Sink>("sink");

    // The first casts are rejected, the next ones find an empty table, and the last ones go directly.
    cluster.set_latency(Duration::from_millis(2));
    let mut accepted = Vec::new();
    let healed_at = Instant::now() + SECOND / 10;
    let mut is_healed = false;
    for sequence in 0..4000 {
        if !is_healed && Instant::now() >= healed_at {
            heal(&cluster);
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
