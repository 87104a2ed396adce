//! Queries that wait: with entities in files, through a restore, with lost writes, and after the loss of their node.

use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tumen::Builder;
use tumen::collections::Map;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
struct Book {
    pages: Map<u64, String>,
    bookmark: Option<u64>,
}

#[tumen::entity("book")]
impl Book {
    async fn write(&mut self, page: u64, text: String) -> Result<()> {
        self.pages.insert(&page, &text).await.map(drop)
    }

    fn mark(&mut self, page: u64) {
        self.bookmark = Some(page);
    }

    #[waits]
    async fn marked_page(&self) -> Result<Option<String>> {
        let Some(page) = self.bookmark else { return Ok(None) };
        self.pages.get(&page).await
    }
}

fn library(node: Builder) -> Builder {
    node.partitions(1).register::<Book>()
}

/// Begins a wait, and lets it reach the primary.
async fn begin(node: &Node, key: &str) -> JoinHandle<Result<Option<String>>> {
    let book = node.entity::<Book>(key).within(600 * SECOND);
    let waiting = tokio::spawn(async move { book.marked_page().await });
    sleep(SECOND).await;
    assert!(!waiting.is_finished());
    waiting
}

async fn request(cluster: &TestCluster, node: usize, line: &str, body: &str) -> String {
    let (status, text) = http(cluster, node, line, &[], body).await;
    assert!(status < 300, "{line}: {status} {text}");
    text
}

async fn request_json(cluster: &TestCluster, line: &str, body: &str) -> Value {
    serde_json::from_str(&request(cluster, 0, line, body).await).unwrap()
}

/// 10 KB that hardly compress.
fn text_of(page: u64) -> String {
    let mut state = page;
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'0' + (state >> 58) as u8)
    };
    (0..10_000).map(letter).collect()
}

#[tokio::test]
async fn a_wait_reads_items_from_files() {
    let cluster =
        TestCluster::new(1).disks().seed(1).start(|node| library(node).memory_budget(1_500_000)).await;
    let book = cluster.node(0).entity::<Book>("a");
    for page in 0..300 {
        book.write(page, text_of(page)).await.unwrap();
    }
    sleep(5 * SECOND).await;
    let storage = request_json(&cluster, "GET /cluster/storage", "").await;
    assert!(storage["nodes"]["node-0"]["file_bytes"].as_u64().unwrap() > 2_000_000, "{storage}");

    // In a simulation every third read of a file misses the cache.
    for page in 0..9 {
        book.mark(1000).await.unwrap();
        let waiting = begin(&cluster.node(0), "a").await;
        book.mark(page).await.unwrap();
        assert_eq!(waiting.await.unwrap().unwrap(), Some(text_of(page)));
    }
}

#[tokio::test]
async fn a_restore_ends_only_the_waits_for_entities_that_it_removes() {
    let cluster = TestCluster::new(1).seed(2).start(library).await;
    let node = cluster.node(0);
    node.entity::<Book>("old").write(1, "one".into()).await.unwrap();
    let backup = request(&cluster, 0, "GET /backup/kinds/tumen.entities/partition-0", "").await;
    let records: String =
        backup.split_inclusive('\n').filter(|line| !line.starts_with(r#"{"end""#)).collect();
    node.entity::<Book>("new").write(1, "one".into()).await.unwrap();
    let old = begin(&node, "old").await;
    let new = begin(&node, "new").await;

    let restore = request_json(&cluster, "POST /restore", r#"{"backup": "monday", "overwrite": true}"#).await;
    let id = &restore["id"];
    let clear = format!("POST /backup/kinds/tumen.entities/partition-0/clear?restore={id}");
    request(&cluster, 0, &clear, r#"{"after": ""}"#).await;
    sleep(10 * SECOND).await;
    let upload = format!("POST /backup/kinds/tumen.entities?restore={id}");
    request(&cluster, 0, &upload, &records).await;
    request(&cluster, 0, &format!("DELETE /restore?restore={id}"), "").await;

    assert!(matches!(new.await.unwrap(), Err(Error::NoSuchEntity)));
    assert!(!old.is_finished());
    node.entity::<Book>("old").mark(1).await.unwrap();
    assert_eq!(old.await.unwrap().unwrap().as_deref(), Some("one"));
}

#[tokio::test]
async fn a_wait_sees_no_write_that_a_failover_loses() {
    let cluster = TestCluster::new(3).seed(3).start(|node| library(node).mode(Mode::Async)).await;
    let primary = cluster.primary_of("a");
    let book = cluster.node(primary).entity::<Book>("a");
    book.write(1, "lost".into()).await.unwrap();
    book.write(2, "kept".into()).await.unwrap();
    let waiting = begin(&cluster.node(primary), "a").await;

    cluster.split(&[primary]);
    book.mark(1).await.unwrap();
    let elsewhere = cluster.node((primary + 1) % 3).entity::<Book>("a");
    elsewhere.within(60 * SECOND).mark(2).await.unwrap();
    assert!(!waiting.is_finished());

    cluster.heal();
    assert_eq!(waiting.await.unwrap().unwrap().as_deref(), Some("kept"));
}

#[tokio::test]
async fn a_primary_forgets_the_waits_of_a_crashed_node() {
    let cluster = TestCluster::new(3).seed(4).start(library).await;
    let primary = cluster.primary_of("a");
    let reader = (primary + 1) % 3;
    let has_parked = async |count: u32| {
        request(&cluster, primary, "GET /metrics", "").await.contains(&format!("\ntumen_waits {count}\n"))
    };
    let waiting = begin(&cluster.node(reader), "a").await;
    assert!(has_parked(1).await);

    cluster.crash(reader).await;
    assert!(matches!(waiting.await.unwrap(), Err(Error::Stopped)));
    sleep(13 * SECOND).await;
    assert_eq!(cluster.primary_of("a"), primary);
    assert!(has_parked(0).await);
}
