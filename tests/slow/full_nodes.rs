//! Partitions continue without a full minority. With a full majority they reject writes that need space.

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
        // It stores more than its message took.
        if self.is_locked { Err(Error::failed("locked")) } else { self.boxes.push(&text.repeat(2)) }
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

/// Restarts these nodes with the limit.
async fn limit(cluster: &TestCluster, nodes: &[usize], setting: &'static str) {
    cluster.deploy(move |node| application(node).set(setting, format!("{LIMIT}B")));
    for number in nodes {
        cluster.restart(*number).await;
        cluster.settle().await;
    }
}

async fn put(cluster: &TestCluster, key: &str, headers: &[(&str, &str)]) -> (u16, String) {
    http(cluster, 0, &format!("PUT /kv/{key}"), headers, &"x".repeat(LEN)).await
}

/// Writes values until two nodes stay full. Returns their number.
async fn fill(cluster: &TestCluster, resource: &str) -> usize {
    let mut stored = 0;
    let mut rejections = 0;
    let mut has_warned = false;
    while rejections < 5 {
        match put(cluster, &stored.to_string(), &[]).await {
            (201, _) => (stored, rejections) = (stored + 1, 0),
            (507, body)
                if body.contains("node_full") && (body.contains("node-1") || body.contains("node-2")) =>
            {
                rejections += 1;
                sleep(SECOND).await;
            }
            other => panic!("{other:?}"),
        }
        sleep(SECOND / 10).await;
        has_warned |= reasons(cluster).contains(&format!("{resource}_low"));
        assert!(stored * LEN < LIMIT as usize, "nothing was refused");
    }
    assert!(has_warned && stored > 20, "{stored} values");
    assert_eq!(reasons(cluster), vec![format!("{resource}_full"); 2]);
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
    limit(&cluster, &[1, 2], setting).await;
    let key = (0..).map(|nth| format!("k{nth}")).find(|key| cluster.primary_of(key) == 0).unwrap();
    let node = cluster.node(1);
    let large = "x".repeat(1000);
    let shelf = node.entity::<Shelf>(&key);
    shelf.call(Store(large.clone())).await.unwrap();
    assert_eq!(node.call(&key, Note(Some(large.clone()))).await.unwrap(), 1);
    shelf.call(Lock(true)).await.unwrap();
    shelf.send(Store(large.clone())).await.unwrap();
    let stored = fill(&cluster, resource).await;

    shelf.call(Lock(false)).await.unwrap();
    let keyed = [("idempotency-key", "once")];
    assert_eq!(put(&cluster, &key, &keyed).await.0, 507);
    for reason in [
        shelf.call(Store(large.clone())).await.unwrap_err(),
        shelf.send(Store(large.clone())).await.unwrap_err(),
        node.call(&key, Note(Some(large.clone()))).await.unwrap_err(),
    ] {
        assert_eq!(
            (reason.code(), reason.changed(), reason.is_safe_to_retry()),
            ("node_full", Some(false), true),
            "{reason}"
        );
    }
    assert_eq!(http(&cluster, 2, "GET /kv/0", &[], "").await.1.len(), LEN);
    assert_eq!(put(&cluster, "0", &[]).await.0, 204, "a value of the same size needs no room");
    shelf.call(Take).await.unwrap();
    assert_eq!(node.call(&key, Note(None)).await.unwrap(), 0);

    // The sent message waits for longer than a rejected one is retried.
    cluster.advance(25 * 3600 * SECOND).await;
    assert_eq!(shelf.query(Count).await.unwrap(), 0);
    delete_and_wait_for_room(&cluster, stored).await;
    assert_eq!(put(&cluster, &key, &keyed).await.0, 201);
    cluster.advance(61 * SECOND).await;
    assert_eq!(shelf.query(Count).await.unwrap(), 1);
    cluster.assert_invariants();
}

#[tokio::test]
async fn full_disks_of_a_majority_reject_growth_until_data_is_deleted() {
    refuses_and_resumes(TestCluster::new(3).seed(1).disks().start(application).await, "disk", "disk_limit")
        .await;
}

#[tokio::test]
async fn full_memory_of_a_majority_rejects_growth_until_data_is_deleted() {
    refuses_and_resumes(TestCluster::new(3).seed(2).start(application).await, "memory", "memory_limit").await;
}

#[tokio::test]
async fn full_nodes_restart_with_all_data() {
    let cluster = TestCluster::new(3).seed(3).disks().start(application).await;
    limit(&cluster, &[1, 2], "disk_limit").await;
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

async fn wait_until(cluster: &TestCluster, what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        let usage = cluster.any_node().runtime().replication().usage();
        assert!(
            begun.elapsed() < 60 * SECOND,
            "{what}: {:?}, {usage:?}",
            cluster.any_node().health().reasons
        );
        sleep(SECOND / 10).await;
    }
}

fn stored_on(cluster: &TestCluster, number: usize) -> tumen_actors::overload::capacity::Stored {
    cluster.node(number).runtime().replication().usage().stored.clone()
}

/// Writes more than the limit. No write may fail.
async fn exceed_limit(cluster: &TestCluster) -> usize {
    let count = LIMIT as usize / LEN * 5 / 4;
    for key in 0..count {
        let (status, body) = put(cluster, &key.to_string(), &[]).await;
        assert_eq!(status, 201, "{key}: {body}, {:?}", cluster.node(0).health().reasons);
        sleep(SECOND / 20).await;
    }
    count
}

#[tokio::test]
async fn a_full_minority_rejects_nothing_and_counts_again_after_deletions() {
    for (builder, setting) in
        [(TestCluster::new(3).disks(), "disk_limit"), (TestCluster::new(3), "memory_limit")]
    {
        let cluster = builder.seed(5).start(application).await;
        limit(&cluster, &[2], setting).await;
        let stored = exceed_limit(&cluster).await;
        assert!(stored_on(&cluster, 2).total() < LIMIT / 4 * 3, "{:?}", stored_on(&cluster, 2));
        let health = http(&cluster, 0, "GET /health/cluster", &[], "").await.1;
        assert!(
            health.contains("continue without its replicas") && !health.contains(":\"critical"),
            "{health}"
        );
        assert_eq!(http(&cluster, 2, &format!("GET /kv/{}", stored - 1), &[], "").await.1.len(), LEN);
        assert_eq!(put(&cluster, "last", &[]).await.0, 201);

        delete_and_wait_for_room(&cluster, stored).await;
        cluster.settle().await;
        let leads = || (0..100).any(|key| cluster.primary_of(key.to_string()) == 2);
        wait_until(&cluster, "it leads again", leads).await;
        cluster.kill(1).await;
        cluster.settle().await;
        assert_eq!(put(&cluster, "last", &[]).await.0, 204);
        cluster.assert_invariants();
    }
}

#[tokio::test]
#[ignore = "another mode: .ci/full runs it"]
async fn a_full_node_never_lowers_the_write_quorum_and_catches_up_with_a_larger_disk() {
    let strong = |node| application(node).mode(Mode::Strong);
    let cluster = TestCluster::new(3).seed(6).disks().start(strong).await;
    cluster.deploy(move |node| strong(node).set("disk_limit", format!("{LIMIT}B")));
    cluster.restart(2).await;
    cluster.settle().await;
    let stored = exceed_limit(&cluster).await;
    let assert_two_needed = async || {
        for index in 0..16 {
            let (_, body) = http(&cluster, 0, &format!("GET /partitions/partition-{index}"), &[], "").await;
            let shown: serde_json::Value = serde_json::from_str(&body).unwrap();
            assert!(shown["copies"].as_array().unwrap().len() >= 2 && shown["write_quorum"] == 2, "{body}");
        }
    };
    assert_two_needed().await;
    cluster.lose_disk(1).await;
    // A replica on the full node may catch up and take the place of the lost one, but none continues alone.
    sleep(10 * SECOND).await;
    assert_two_needed().await;
    cluster.deploy(strong);
    cluster.restart(2).await;
    cluster.restart_all().await;
    for key in 0..stored {
        assert_eq!(http(&cluster, 2, &format!("GET /kv/{key}"), &[], "").await.1.len(), LEN);
    }
    cluster.assert_invariants();
}

#[tokio::test]
async fn deletions_free_the_files_of_a_node_that_starts_above_its_limit() {
    for nodes in [1, 3] {
        let cluster = TestCluster::new(nodes).seed(7).disks().start(application).await;
        let stored = exceed_limit(&cluster).await;
        let last = nodes - 1;
        wait_until(&cluster, "the values are in files", || stored_on(&cluster, last).in_memory < LEN as u64)
            .await;
        cluster.deploy(|node| application(node).set("disk_limit", format!("{LIMIT}B")));
        cluster.restart(last).await;
        let is_full = || reasons(&cluster) == ["disk_full"] && cluster.node(0).not_ready().is_none();
        wait_until(&cluster, "it is full", is_full).await;
        for key in (0..stored).step_by(2) {
            assert_eq!(http(&cluster, 0, &format!("DELETE /kv/{key}"), &[], "").await.0, 204);
        }
        wait_until(&cluster, "the files shrink", || stored_on(&cluster, last).files.len < LIMIT / 4 * 3)
            .await;
    }
}

#[tokio::test]
async fn many_small_tables_stay_within_the_memory_budget() {
    let small = |node: Builder| {
        node.partitions(64).kv().set("memory_limit", format!("{LIMIT}B")).set("memory_budget", "4MB")
    };
    let cluster = TestCluster::new(1).seed(8).disks().start(small).await;
    let value = "x".repeat(20_000);
    for key in 0..400 {
        let (status, body) = http(&cluster, 0, &format!("PUT /kv/{key}"), &[], &value).await;
        assert_eq!(status, 201, "{key}: {body}");
        sleep(SECOND / 200).await;
    }
    let stored = stored_on(&cluster, 0);
    assert!(stored.in_memory + stored.logs < 4_000_000 && stored.files.len > 6_000_000, "{stored:?}");
    cluster.kill_all().await;
    cluster.restart_all().await;
    for key in (0..400).step_by(7) {
        assert!(http(&cluster, 0, &format!("GET /kv/{key}"), &[], "").await.1 == value);
    }
}

#[tokio::test]
async fn stored_bytes_are_counted_by_kind_partition_and_node() {
    let cluster = TestCluster::new(3).seed(4).start(application).await;
    let shelf = cluster.node(0).entity::<Shelf>("a");
    for _ in 0..3 {
        shelf.call(Store("x".repeat(LEN / 2))).await.unwrap();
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
