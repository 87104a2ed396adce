//! After a failover in the mode `async`, health reports that writes may be lost. It doesn't after a planned move.

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

async fn start(seed: u64, mode: Mode) -> TestCluster {
    let cluster = TestCluster::new(3).seed(seed).disks();
    let cluster = cluster.start(move |node| node.mode(mode).register::<Counter>()).await;
    cluster.any_node().entity::<Counter>("ann").add(1).await.unwrap();
    sleep(SECOND).await;
    cluster
}

/// Returns the text of the reason on each node that reports it.
async fn reports(cluster: &TestCluster) -> Vec<String> {
    sleep(SECOND).await;
    let reasons = (0..3).flat_map(|number| cluster.node(number).health().reasons.clone());
    reasons.filter(|reason| reason.code() == "writes_maybe_lost").map(|reason| reason.to_string()).collect()
}

/// The primary of `ann` loses its network, acknowledges one more write if it can, and is killed. Returns the count.
async fn lose_primary(cluster: &TestCluster) -> u64 {
    let primary = cluster.primary_of("ann");
    cluster.split(&[primary]);
    drop(cluster.node(primary).entity::<Counter>("ann").add(1).await);
    cluster.kill(primary).await;
    cluster.heal();
    cluster.settle().await;
    cluster.restart_all().await;
    cluster.any_node().entity::<Counter>("ann").add(0).await.unwrap()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_failover_is_reported_until_an_operator_acknowledges_it() {
    // The primary is the leader with some seeds, and not with others.
    for seed in 1..=3 {
        let cluster = start(seed, Mode::Async).await;
        let partition = cluster.any_node().partition_for_key("ann").unwrap().id;
        assert_eq!(lose_primary(&cluster).await, 1, "the second write is lost");

        cluster.rolling_restart().await;
        let reported = reports(&cluster).await;
        assert_eq!(reported.len(), 3);
        assert!(reported[0].contains("failover in the mode async"), "{reported:?}");
        assert!(reported[0].contains("`tumen partition acknowledge`"), "{reported:?}");

        let partitions = cluster.any_node().admin().acknowledge_power_cut().await.unwrap();
        assert!(partitions.contains(&partition), "{partitions:?}");
        assert!(partitions.len() <= 3, "only the lost node's partitions are listed: {partitions:?}");
        assert_eq!(reports(&cluster).await, [""; 0]);
    }
}

#[tokio::test]
async fn a_failover_in_the_other_modes_is_not_reported() {
    for mode in [Mode::Sync, Mode::Strong] {
        let cluster = start(1, mode).await;
        lose_primary(&cluster).await;
        assert_eq!(reports(&cluster).await, [""; 0], "{mode}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn planned_moves_and_graceful_stops_are_not_reported() {
    let cluster = start(1, Mode::Async).await;
    cluster.rolling_restart().await;
    assert_eq!(reports(&cluster).await, [""; 0], "after a rolling restart");

    join_all((0..3).map(|number| cluster.stop(number))).await;
    cluster.restart_all().await;
    assert_eq!(reports(&cluster).await, [""; 0], "after all nodes stopped together");

    for number in 0..3 {
        cluster.stop(number).await;
    }
    cluster.restart_all().await;
    assert_eq!(reports(&cluster).await, [""; 0], "after they stopped one by one");

    let added = cluster.add_node().await;
    cluster.settle().await;
    cluster.remove_node(added).await;
    assert_eq!(reports(&cluster).await, [""; 0], "after a node came and left");
}
