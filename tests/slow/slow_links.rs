//! Nodes that catch up over slow links, while clients write.

use std::cell::Cell;
use std::fmt::Write as _;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::__cli::shapes::{CatchingUp, Moves};
use tumen::prelude::*;
use tumen::testing::{Recorder, TestCluster, TestClusterBuilder};
use tumen_core::wire::stable_hash;

use crate::SECOND;
use crate::http_client::http;

const BYTES_PER_SECOND: u64 = 500_000;
const BLOB_LEN: usize = 40_000;
const BLOBS: usize = 80;
/// No call may take longer while a node catches up.
const CALL_WITHIN: Duration = Duration::from_millis(800);

#[derive(Default, Serialize, Deserialize)]
struct Slot(Option<String>);

messages! {
    Set(String) -> ();
    Get -> Option<String>;
}

impl Entity for Slot {
    const KIND: &'static str = "slot";
}

impl EntityHandler<Set> for Slot {
    async fn handle(&mut self, Set(value): Set, _: &mut EntityContext<Self>) -> Result<()> {
        self.0 = Some(value);
        Ok(())
    }
}

impl EntityQuery<Get> for Slot {
    fn query(&self, _: Get) -> Result<Option<String>> {
        Ok(self.0.clone())
    }
}

async fn start(cluster: TestClusterBuilder, partitions: u32) -> TestCluster {
    let setup = move |node: tumen::Builder| {
        node.partitions(partitions).entity::<Slot>(|e| e.handles::<Set>().queries::<Get>())
    };
    cluster.start(setup).await
}

fn blob_key(number: usize) -> String {
    format!("blob-{number}")
}

/// Text that does not compress.
fn blob(number: usize) -> String {
    let mut text = String::with_capacity(BLOB_LEN);
    for part in 0..BLOB_LEN / 16 {
        write!(text, "{:016x}", stable_hash(&(number * BLOB_LEN + part).to_le_bytes())).unwrap();
    }
    text
}

/// Writes all blobs this many times. After four times, a single partition has trimmed its log.
async fn fill(node: &Node, times: usize) {
    let blobs: Vec<String> = (0..BLOBS).map(blob).collect();
    for round in (0..times).rev() {
        // A write that changes nothing is not logged.
        let write = async |number: usize| {
            let value = blobs[(number + round) % BLOBS].clone();
            node.entity::<Slot>(&blob_key(number)).call(Set(value)).await.unwrap();
        };
        for first in (0..BLOBS).step_by(4) {
            join_all((first..first + 4).map(&write)).await;
        }
    }
}

/// Number of bytes in the blobs of which a node has a replica.
fn share_of(node: &Node) -> u64 {
    let snapshot = node.snapshot().unwrap();
    let index = snapshot.member_index(node.name().as_str()).unwrap() as u32;
    let is_here = |number: &usize| {
        let partition = node.partition_for_key(blob_key(*number)).unwrap().id;
        snapshot.assignment(partition).unwrap().copies.contains(&index)
    };
    ((0..BLOBS).filter(is_here).count() * BLOB_LEN) as u64
}

/// One key in each partition.
fn key_per_partition(node: &Node) -> Vec<String> {
    let keys = (0..200).map(|number| format!("key-{number}"));
    let by_partition: std::collections::BTreeMap<_, _> =
        keys.map(|key| (node.partition_for_key(&key).unwrap().id, key)).collect();
    by_partition.into_values().collect()
}

/// Runs `during` while clients on these nodes write and read in every partition. Each call must succeed in good time.
async fn with_clients<T>(cluster: &TestCluster, nodes: &[usize], during: impl Future<Output = T>) -> T {
    let recorder = Recorder::new();
    let is_done = Cell::new(false);
    let count = Cell::new(0);
    let keys = key_per_partition(&cluster.node(nodes[0]));
    let client = async |(node, key): (usize, &String)| {
        let slot = cluster.node(node).entity::<Slot>(key);
        while !is_done.get() {
            let began = Instant::now();
            let value = count.replace(count.get() + 1).to_string();
            match cluster.random(3) {
                0 => drop(recorder.read(key, slot.query(Get)).await.unwrap()),
                _ => recorder.write(key, value.clone(), slot.call(Set(value))).await.unwrap(),
            }
            assert!(began.elapsed() < CALL_WITHIN, "a call to {key} took {:?}", began.elapsed());
            sleep(SECOND / 5).await;
        }
    };
    let clients = nodes.iter().flat_map(|node| keys.iter().map(|key| (*node, key)));
    let during = async {
        let result = during.await;
        is_done.set(true);
        result
    };
    let (result, _) = tokio::join!(during, join_all(clients.map(client)));
    assert!(recorder.assert_linearizable().operations > 20);
    cluster.assert_invariants();
    result
}

/// Limits the links, runs `cause`, and checks how the node with this number catches up alongside the `others`.
async fn assert_catches_up(
    cluster: &TestCluster,
    number: usize,
    others: [usize; 2],
    cause: impl Future<Output = ()>,
) {
    cluster.set_bandwidth(Some(BYTES_PER_SECOND));
    let watch = async {
        cause.await;
        let node = cluster.node(number);
        let began = Instant::now();
        let received_before = cluster.received_bytes(number);
        let mut estimates = Vec::new();
        while node.not_ready().is_some() {
            assert!(began.elapsed() < 30 * SECOND, "{:?}", node.not_ready());
            for other in others {
                let (status, body) = http(cluster, other, "GET /ready", &[], "").await;
                assert_eq!(status, 200, "{body}");
            }
            let (_, body) = http(cluster, others[0], "GET /moves", &[], "").await;
            let moves: Moves = serde_json::from_str(&body).unwrap();
            let progress: CatchingUp = serde_json::from_str(&body).unwrap();
            if let Some(progress) = progress.catching_up.iter().find(|it| it.node == node.name().as_str()) {
                let is_listed = moves.moves.iter().any(|it| it.to == progress.node && it.bytes_done > 0);
                estimates
                    .extend(progress.seconds_left.filter(|_| is_listed).map(|left| (began.elapsed(), left)));
            }
            sleep(SECOND / 5).await;
        }
        let took = began.elapsed();
        cluster.settle().await;
        let share = share_of(&node);
        let received = cluster.received_bytes(number) - received_before;
        let link_time = Duration::from_secs_f64(share as f64 / BYTES_PER_SECOND as f64);
        eprintln!(
            "{share} bytes: {received} received in {took:?}, the link needs {link_time:?}; {estimates:?}"
        );
        assert!(link_time > 3 * SECOND && took > link_time, "it was ready before it had the data");
        assert!(took < 2 * link_time && received < share * 3 / 2);
        let (at, seconds_left) = estimates[estimates.len() / 2];
        assert!(estimates.len() > 8 && took.abs_diff(at + Duration::from_secs(seconds_left)) < 2 * SECOND);
    };
    with_clients(cluster, &others, watch).await;
    cluster.set_bandwidth(None);
    let (status, body) = http(cluster, number, "POST /partitions/full-sync", &[], "{}").await;
    assert!(status == 200 && body.starts_with(r#"{"equal":true"#), "{body}");
}

#[track_caller]
fn assert_leads_some(cluster: &TestCluster, number: usize) {
    assert!((0..BLOBS).any(|blob| cluster.primary_of(blob_key(blob)) == number));
}

#[tokio::test]
async fn an_added_node_catches_up() {
    let cluster = start(TestCluster::new(3).seed(1), 8).await;
    fill(&cluster.node(0), 1).await;
    assert_catches_up(&cluster, 3, [0, 1], async { assert_eq!(cluster.add_node().await, 3) }).await;
    assert_leads_some(&cluster, 3);
}

#[tokio::test]
#[ignore = "a long variant: .ci/full runs it"]
async fn a_node_that_lost_its_data_catches_up() {
    let cluster = start(TestCluster::new(3).seed(1), 8).await;
    fill(&cluster.node(0), 1).await;
    cluster.crash(2).await;
    cluster.settle().await;
    assert_catches_up(&cluster, 2, [0, 1], cluster.restart(2)).await;
    assert_leads_some(&cluster, 2);
}

#[tokio::test]
#[ignore = "a long variant: .ci/full runs it"]
async fn a_node_that_missed_writes_catches_up() {
    let cluster = start(TestCluster::new(3).seed(1), 8).await;
    cluster.split(&[2]);
    cluster.settle().await;
    sleep(2 * SECOND).await;
    fill(&cluster.node(0), 1).await;
    assert_catches_up(&cluster, 2, [0, 1], async { cluster.heal() }).await;
    assert_leads_some(&cluster, 2);
}

#[tokio::test]
async fn a_node_that_returns_with_its_disk_counts_and_catches_up() {
    let cluster = start(TestCluster::new(3).seed(1).disks(), 8).await;
    cluster.stop(2).await;
    cluster.settle().await;
    fill(&cluster.node(0), 1).await;
    let snapshot = cluster.node(0).snapshot().unwrap();
    let away = cluster.node(2);
    assert!(snapshot.partitions().all(|(_, assignment)| assignment.is_in_sync(away.name())));
    assert_catches_up(&cluster, 2, [0, 1], cluster.restart(2)).await;
    assert_leads_some(&cluster, 2);
}

#[tokio::test]
async fn a_node_catches_up_from_a_state_snapshot() {
    let cluster = start(TestCluster::new(3).seed(1), 1).await;
    fill(&cluster.node(0), 4).await;
    cluster.crash(2).await;
    cluster.settle().await;
    assert_catches_up(&cluster, 2, [0, 1], cluster.restart(2)).await;
    let sent_by = |number| cluster.node(number).runtime().replication().compression_stats().states;
    assert_eq!(sent_by(0) + sent_by(1), 1);
}

#[tokio::test]
async fn a_new_primary_that_lags_fetches_the_state_once() {
    let cluster = start(TestCluster::new(3).seed(1), 1).await;
    let primary = cluster.primary_of("any");
    // The first of the others by name takes over. It is isolated too briefly to learn that it lags.
    let (heir, source) = [(1, 2), (0, 2), (0, 1)][primary];
    cluster.split(&[heir]);
    fill(&cluster.node(primary), 4).await;
    cluster.crash(primary).await;
    cluster.heal();
    sleep(SECOND / 200).await;
    cluster.set_bandwidth(Some(BYTES_PER_SECOND));
    let began = Instant::now();
    let received_before = cluster.received_bytes(heir);
    sleep(4 * SECOND).await;
    let (_, body) = http(&cluster, source, "GET /moves", &[], "").await;
    assert!(!serde_json::from_str::<CatchingUp>(&body).unwrap().catching_up.is_empty(), "{body}");
    cluster.settle().await;
    let len = (BLOBS * BLOB_LEN) as u64;
    let received = cluster.received_bytes(heir) - received_before;
    assert!(began.elapsed().as_secs() < 2 * len / BYTES_PER_SECOND, "{:?}", began.elapsed());
    assert!(received > len && received < len * 3 / 2, "{received} bytes received");
    assert_eq!(cluster.primary_of("any"), heir);
    cluster.set_bandwidth(None);
    assert!(cluster.node(heir).entity::<Slot>(&blob_key(79)).query(Get).await.unwrap() == Some(blob(79)));
}

#[tokio::test]
async fn nodes_stay_ready_while_they_take_over_the_replicas_of_another() {
    let cluster = start(TestCluster::new(4).seed(1), 8).await;
    // Each node sends and receives, so calls pass twice as many queues.
    fill(&cluster.node(0), 2).await;
    cluster.set_bandwidth(Some(2 * BYTES_PER_SECOND));
    let status = async |number, request| http(&cluster, number, request, &[], "").await.0;

    // Without a data directory, a node exits only when its replicas are replaced. So they are copied during its stop.
    let probe = async {
        sleep(SECOND / 4).await;
        let mut strict = Vec::new();
        for number in 0..3 {
            assert_eq!(status(number, "GET /ready").await, 200);
            strict.push(status(number, "GET /ready?replicas=all").await);
        }
        strict
    };
    let (strict, ()) = tokio::join!(probe, cluster.stop(3));
    assert!(strict.contains(&503), "{strict:?}");
    with_clients(&cluster, &[0, 1], cluster.settle()).await;
    for number in 0..3 {
        assert_eq!(status(number, "GET /ready?replicas=all").await, 200);
    }
    assert_eq!((status(0, "GET /ready?replicas=some").await, status(0, "GET /ready?_=1").await), (400, 200));
}
