//! The test kit's deploys, scaling and other operations.

use tumen::prelude::*;
use tumen::testing::{Operation, TestCluster};
use tumen::{Builder, ChildSpec};

#[derive(Default)]
struct Tickets;

#[tumen::child("tickets")]
impl Tickets {
    async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        let ticket = cx.saved::<u64>()?.unwrap_or(0) + 1;
        cx.save(&ticket).await?;
        Ok(ticket)
    }
}

fn setup(node: Builder) -> Builder {
    let spec = ChildSpec::new().requires("gpu");
    node.partitions(1).register::<Tickets>().shards_with::<Tickets>("tickets", 2, (), spec)
}

async fn draw(cluster: &TestCluster) -> u64 {
    cluster.any_node().shard_at::<Tickets>("tickets", 0).draw().await.unwrap()
}

#[tokio::test]
async fn random_operations_keep_the_state_of_a_node_without_a_disk() {
    let cluster = TestCluster::new(1).seed(1).labels(0, &["gpu"]).start(setup).await;
    let mut operations = Vec::new();
    for ticket in 1..=6 {
        let operation = cluster.random_operation().await;
        assert_eq!(draw(&cluster).await, ticket, "{operation:?}");
        if !operations.contains(&operation) {
            operations.push(operation);
        }
    }
    assert!(operations.len() >= 3, "{operations:?}");
}

#[tokio::test]
async fn a_surge_replaces_a_node_for_good_and_keeps_its_labels() {
    let cluster = TestCluster::new(1).seed(1).disks().labels(0, &["gpu"]).start(setup).await;
    assert_eq!(draw(&cluster).await, 1);

    cluster.operate(Operation::SurgeDeploy).await;
    cluster.operate(Operation::RecreateDeploy).await;
    assert_eq!(cluster.numbers(), [1]);
    assert_eq!(cluster.ready_nodes().len(), 1);
    assert_eq!(draw(&cluster).await, 2);
}

#[tokio::test]
#[should_panic(expected = "has no set of shards")]
async fn a_pause_needs_a_set() {
    TestCluster::new(1).seed(1).start(|node| node).await.operate(Operation::PauseSet).await;
}
