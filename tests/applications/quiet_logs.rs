//! What dead peers write to an application's own subscriber.

use std::io::{Read, Seek};

use tokio::time::sleep;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::leader_first;

/// Kills followers, and returns the lines of the minute after their removal from the cluster.
async fn log_after_killing(followers: usize, filter: &str) -> String {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.try_clone().unwrap()).finish());

    let cluster = TestCluster::new(3).seed(1).disks().start(|node| node.partitions(1)).await;
    for number in &leader_first(&cluster, 3)[1..=followers] {
        cluster.kill(*number).await;
    }
    sleep(40 * SECOND).await;
    let start = file.stream_position().unwrap();
    sleep(60 * SECOND).await;

    let mut text = String::new();
    file.seek(std::io::SeekFrom::Start(start)).unwrap();
    file.read_to_string(&mut text).unwrap();

    // The voters catch up as soon as they return.
    cluster.restart_all().await;
    text
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_dead_peer_causes_only_a_few_lines() {
    let log = log_after_killing(1, "info").await;
    assert!(log.lines().count() <= 12, "{log}");
    assert!(log.contains("openraft"), "{log}");
}

#[tokio::test]
async fn a_leader_without_a_majority_logs_only_a_few_lines() {
    let log = log_after_killing(2, "info").await;
    assert!(log.lines().count() <= 24, "{log}");
}
