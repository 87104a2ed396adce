//! The limits of streamed replies, with readers that stall.

#[allow(dead_code, reason = "the program `applications` uses the rest")]
#[path = "../applications/streams/application.rs"]
mod application;

use futures_util::future::try_join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::streams::ReplyStream;
use tumen::testing::TestCluster;

use self::application::{Build, Feed, Room, Then, read, setup};
use crate::SECOND;
use crate::http_client::http;

async fn metric(cluster: &TestCluster, node: usize, name: &str) -> usize {
    let (_, metrics) = http(cluster, node, "GET /metrics", &[], "").await;
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// Opens endless streams, and reads one item of each.
async fn stall(node: &Node, streams: usize, item_len: usize) -> Vec<ReplyStream<String>> {
    let open = async |_| {
        let mut items = node.worker::<Feed>("a").flood(item_len).await?;
        items.next().await.unwrap().map(|_| items)
    };
    try_join_all((0..streams).map(open)).await.unwrap()
}

async fn assert_others_flow(node: &Node) {
    let (len, end) = read(node.worker::<Feed>("a").count(2000, Then::Finish).await.unwrap()).await;
    end.unwrap();
    assert_eq!(len, 2000);
}

#[tokio::test]
async fn memory_is_bounded_with_ten_thousand_stalled_readers() {
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    let reader = cluster.node(1 - cluster.primary_of("a"));
    let mut stalled = Vec::new();
    for _ in 0..10 {
        stalled.extend(stall(&reader, 1000, 1000).await);
    }
    sleep(6 * SECOND).await;

    for node in cluster.numbers() {
        let bytes = metric(&cluster, node, "tumen_streams_buffered_bytes").await;
        eprintln!("node {node} buffers {} MiB", bytes >> 20);
        assert!(bytes < 128 << 20, "{bytes}");
        sleep(SECOND).await;
        assert_eq!(metric(&cluster, node, "tumen_streams_buffered_bytes").await, bytes);
        assert_eq!(metric(&cluster, node, "tumen_streams_open").await, 10_000);
        assert_eq!(metric(&cluster, node, "tumen_streams_cut_total").await, 0);
    }
    assert_others_flow(&reader).await;

    drop(stalled);
    sleep(SECOND).await;
    for node in cluster.numbers() {
        assert_eq!(metric(&cluster, node, "tumen_streams_buffered_bytes").await, 0);
    }
}

#[tokio::test]
async fn stalled_readers_of_large_items_are_cut_at_the_limit_of_bytes() {
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let node = cluster.node(0);
    let mut oldest = stall(&node, 100, 1_000_000).await;
    sleep(2 * SECOND).await;
    let mut newest = stall(&node, 180, 1_000_000).await;
    sleep(SECOND).await;

    assert!(metric(&cluster, 0, "tumen_streams_buffered_bytes").await <= 256 << 20);
    assert_eq!(oldest[0].next().await.unwrap().map(drop).unwrap_err().code(), "stream_cut");
    for items in &mut newest {
        items.next().await.unwrap().unwrap();
    }
    assert_others_flow(&node).await;
}

#[tokio::test]
async fn a_full_node_rejects_streams_before_their_handlers() {
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    cluster.wait_for_shards().await;
    let owner = cluster.owner_of("builds", "a");
    let key = (0..100).map(|it| it.to_string()).find(|key| cluster.primary_of(key) == owner).unwrap();
    let feed = cluster.node(owner).worker::<Feed>(&key);
    let mut open = Vec::new();
    for _ in 0..16_384 {
        open.push(feed.flood(2000).await.unwrap());
    }

    for node in cluster.ready_nodes() {
        let build = node.shard::<Build>("builds", "a");
        let rejections = [
            node.entity::<Room>(&key).once_for("key").unwrap().count(1, Then::Finish).await,
            node.worker::<Feed>(&key).count(1, Then::Finish).await,
            build.count(1, Then::Finish).await,
        ];
        assert_eq!(rejections.map(|it| it.unwrap_err().code()), ["overloaded"; 3]);
        assert_eq!(build.opened().await.unwrap(), 0);
    }
    assert_eq!(metric(&cluster, owner, "tumen_streams_refused_total").await, 6);

    open.pop();
    let room = cluster.node(1 - owner).entity::<Room>(&key);
    read(room.once_for("key").unwrap().count(1, Then::Finish).await.unwrap()).await.1.unwrap();
}
