//! A node without room on its disk or in its memory makes its partitions refuse writes that need room.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::collections::Queue;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const LIMIT: u64 = 16_000_000;
const LEN: usize = 100_000;

#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    boxes: Queue<String>,
    is_locked: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Notes(Vec<String>);

messages! {
    Store(String) -> ();
    Take -> ();
    Lock(bool) -> ();
    Count -> u64;
    Note(Option<String>) -> usize;
}

impl Entity for Shelf {
    const KIND: &'static str = "shelf";
    const RETRY_MESSAGES_FOR: Duration = Duration::from_secs(600);
}

impl EntityHandler<Store> for Shelf {
    async fn handle(&mut self, Store(text): Store, _: &mut EntityContext<Self>) -> Result<()> {
        if self.is_locked { Err(Error::failed("locked")) } else { self.boxes.push(&text) }
    }
}

impl EntityHandler<Take> for Shelf {
    async fn handle(&mut self, _: Take, _: &mut EntityContext<Self>) -> Result<()> {
        self.boxes.pop().await.map(drop)
    }
}

impl EntityHandler<Lock> for Shelf {
    async fn handle(&mut self, Lock(is_locked): Lock, _: &mut EntityContext<Self>) -> Result<()> {
        self.is_locked = is_locked;
        Ok(())
    }
}

impl EntityQuery<Count> for Shelf {
    fn query(&self, _: Count) -> Result<u64> {
        Ok(self.boxes.len() as u64)
    }
}

impl Worker for Notes {
    const KIND: &'static str = "notes";
}

impl Replicated for Notes {
    type Change = Option<String>;

    fn apply(&mut self, change: Option<String>) {
        match change {
            Some(note) => self.0.push(note),
            None => self.0.clear(),
        }
    }

    fn needs_room(change: &Option<String>) -> bool {
        change.is_some()
    }
}

impl Handle<Note> for Notes {
    async fn handle(&mut self, Note(note): Note, cx: &mut Context<Self>) -> Result<usize> {
        cx.commit(self, note)?;
        Ok(self.0.len())
    }
}

fn application(node: Builder) -> Builder {
    node.partitions(16)
        .kv()
        .entity::<Shelf>(|e| e.handles::<Store>().handles::<Take>().handles::<Lock>().queries::<Count>())
        .replicated::<Notes>(|w| w.handles::<Note>())
}

/// Only `node-2` has the limit.
async fn limit_one_node(cluster: &TestCluster, setting: &'static str) {
    cluster.deploy(move |node| application(node).set(setting, format!("{LIMIT}B")));
    cluster.restart(2).await;
    cluster.settle().await;
}

async fn put(cluster: &TestCluster, key: &str, headers: &[(&str, &str)]) -> (u16, String) {
    http(cluster, 0, &format!("PUT /kv/{key}"), headers, &"x".repeat(LEN)).await
}

/// Writes values until the node stays full. Returns their number.
async fn fill(cluster: &TestCluster, resource: &str) -> usize {
    let (mut stored, mut refusals, mut has_warned) = (0, 0, false);
    while refusals < 5 {
        match put(cluster, &stored.to_string(), &[]).await {
            (201, _) => (stored, refusals) = (stored + 1, 0),
            (507, body) if body.contains("node_full") && body.contains("node-2") => {
                refusals += 1;
                sleep(SECOND).await;
            }
            other => panic!("{other:?}"),
        }
        sleep(SECOND / 10).await;
        has_warned |= reasons(cluster).contains(&format!("{resource}_low"));
        assert!(stored * LEN < LIMIT as usize, "nothing was refused");
    }
    assert!(has_warned && stored > 20, "{stored} values");
    assert_eq!(reasons(cluster), [format!("{resource}_full")]);
    stored
}

fn reasons(cluster: &TestCluster) -> Vec<String> {
    let health = cluster.node(0).health();
    let codes = health.reasons.iter().map(|reason| reason.code().to_owned());
    codes.filter(|code| code.ends_with("_low") || code.ends_with("_full")).collect()
}

async fn delete_and_wait_for_room(cluster: &TestCluster, stored: usize) {
    for key in 0..stored {
        assert_eq!(http(cluster, 1, &format!("DELETE /kv/{key}"), &[], "").await.0, 204);
    }
    let begun = Instant::now();
    while !reasons(cluster).is_empty() {
        assert!(begun.elapsed() < 30 * SECOND, "{:?}", reasons(cluster));
        sleep(SECOND / 10).await;
    }
}

async fn refuses_and_resumes(cluster: TestCluster, resource: &str, setting: &'static str) {
    limit_one_node(&cluster, setting).await;
    let key = (0..).map(|nth| format!("k{nth}")).find(|key| cluster.primary_of(key) == 0).unwrap();
    let (node, large) = (cluster.node(1), "x".repeat(1000));
    let shelf = node.entity::<Shelf>(&key);
    shelf.call(Store(large.clone())).await.unwrap();
    assert_eq!(node.call(&key, Note(Some(large.clone()))).await.unwrap(), 1);
    shelf.call(Lock(true)).await.unwrap();
    shelf.send(Store(large.clone())).await.unwrap();
    let stored = fill(&cluster, resource).await;

    shelf.call(Lock(false)).await.unwrap();
    let keyed = [("idempotency-key", "once")];
    assert_eq!(put(&cluster, &key, &keyed).await.0, 507);
    for why in [
        shelf.call(Store(large.clone())).await.unwrap_err(),
        shelf.send(Store(large.clone())).await.unwrap_err(),
        node.call(&key, Note(Some(large.clone()))).await.unwrap_err(),
    ] {
        assert_eq!(
            (why.code(), why.changed(), why.is_safe_to_retry()),
            ("node_full", Some(false), true),
            "{why}"
        );
    }
    assert_eq!(http(&cluster, 2, "GET /kv/0", &[], "").await.1.len(), LEN);
    assert_eq!(put(&cluster, "0", &[]).await.0, 204, "a value of the same size needs no room");
    shelf.call(Take).await.unwrap();
    assert_eq!(node.call(&key, Note(None)).await.unwrap(), 0);

    // The sent message waits for longer than a refused one is retried.
    cluster.advance(25 * 3600 * SECOND).await;
    assert_eq!(shelf.query(Count).await.unwrap(), 0);
    delete_and_wait_for_room(&cluster, stored).await;
    assert_eq!(put(&cluster, &key, &keyed).await.0, 201);
    cluster.advance(61 * SECOND).await;
    assert_eq!(shelf.query(Count).await.unwrap(), 1);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_full_disk_of_one_replica_refuses_growth_until_data_is_deleted() {
    refuses_and_resumes(TestCluster::new(3).seed(1).disks().start(application).await, "disk", "disk_limit")
        .await;
}

#[tokio::test]
async fn full_memory_of_one_replica_refuses_growth_until_data_is_deleted() {
    refuses_and_resumes(TestCluster::new(3).seed(2).start(application).await, "memory", "memory_limit").await;
}

#[tokio::test]
async fn full_nodes_restart_with_all_data_in_both_formats() {
    for builder in [TestCluster::new(3), TestCluster::new(3).old_format()] {
        let cluster = builder.seed(3).disks().start(application).await;
        limit_one_node(&cluster, "disk_limit").await;
        let stored = fill(&cluster, "disk").await;
        cluster.kill_all().await;
        cluster.restart_all().await;
        for key in 0..stored {
            assert_eq!(http(&cluster, 2, &format!("GET /kv/{key}"), &[], "").await.1.len(), LEN);
        }
        delete_and_wait_for_room(&cluster, stored).await;
        assert_eq!(put(&cluster, "again", &[]).await.0, 201);
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn stored_bytes_are_counted_by_kind_partition_and_node() {
    let cluster = TestCluster::new(3).seed(4).start(application).await;
    let shelf = cluster.node(0).entity::<Shelf>("a");
    for _ in 0..3 {
        shelf.call(Store("x".repeat(LEN))).await.unwrap();
    }
    shelf.call(Take).await.unwrap();
    assert_eq!(put(&cluster, "a", &[]).await.0, 201);
    sleep(2 * SECOND).await;
    let storage: serde_json::Value =
        serde_json::from_str(&http(&cluster, 0, "GET /cluster/storage", &[], "").await.1).unwrap();
    let values = |len: &serde_json::Value| len.as_u64().unwrap() / LEN as u64;
    for node in ["node-0", "node-1", "node-2"].map(|name| &storage["nodes"][name]) {
        let largest = node["largest_partitions"].as_object().unwrap().values().next().unwrap();
        assert_eq!(
            [&node["kinds"]["shelf"], &node["kinds"]["kv"], &node["stored_bytes"], largest].map(values),
            [2, 1, 3, 3]
        );
        assert_eq!(node["kinds"].as_object().unwrap().len(), 2, "{node}");
    }
    let metrics = http(&cluster, 1, "GET /metrics", &[], "").await.1;
    assert!(metrics.contains("tumen_kind_bytes{kind=\"shelf\"} 200"), "{metrics}");
}
