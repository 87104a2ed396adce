//! What a node logs when it starts after a power cut.

use std::io::{Read, Seek};

use tumen::prelude::*;
use tumen::testing::{TestCluster, TestClusterBuilder};

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    count: u32,
}

#[tumen::entity("counter")]
impl Counter {
    fn add(&mut self) -> u32 {
        self.count += 1;
        self.count
    }
}

/// Cuts the power of one of three nodes twice, and returns the warnings of the replicas' store.
async fn warnings_after_cuts(cluster: TestClusterBuilder, mode: Mode) -> String {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt()
        .with_env_filter("tumen_actors::replication::store=warn,tumen_storage=warn")
        .with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.try_clone().unwrap()).finish());

    let cluster =
        cluster.seed(1).disks().start(move |node| node.partitions(1).mode(mode).register::<Counter>()).await;
    for count in 1..=2 {
        assert_eq!(cluster.node(0).entity::<Counter>("a").add().await.unwrap(), count);
        cluster.crash(2).await;
        cluster.restart(2).await;
        cluster.settle().await;
    }

    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text
}

#[tokio::test]
async fn a_cut_that_loses_nothing_causes_no_warning() {
    assert_eq!(warnings_after_cuts(TestCluster::new(3), Mode::Strong).await, "");
}

#[tokio::test]
async fn a_cut_that_may_lose_acknowledged_entries_causes_a_warning() {
    let warnings = warnings_after_cuts(TestCluster::new(3), Mode::Sync).await;
    assert!(warnings.contains("journal is not usable"), "{warnings}");
}
