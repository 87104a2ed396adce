//! The replicas of a worker that run the same program are equal, and the primary's state is the truth.

mod deploy_storm;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::time::sleep;
use tumen::WorkerRef;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

/// The test kit checks only smaller states after each handler, so with this padding it behaves like production.
const PADDING_LEN: usize = 1 << 20;

/// Stands for a clock: each reading gives another number.
static READINGS: AtomicU64 = AtomicU64::new(0);

#[derive(Serialize, Deserialize)]
enum Change {
    Pad(usize),
    Add(u64),
    ReadClock,
}

#[derive(Default, Serialize, Deserialize)]
struct Tally {
    count: u64,
    by_number: HashMap<u64, HashSet<u64>>,
    padding: Bytes,
    #[serde(skip)]
    calls: u64,
}

#[tumen::worker("tally", replicated)]
impl Tally {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Pad(len) => self.padding = noise(len),
            Change::Add(number) => {
                self.count += 1;
                self.by_number.insert(number, (0..number).collect());
            }
            Change::ReadClock => self.count = READINGS.fetch_add(1, Ordering::Relaxed),
        }
    }

    #[changes_skipped]
    fn change(&mut self, cx: &mut Context<Self>, change: Change) -> Result<u64> {
        self.calls += 1;
        cx.commit(self, change)?;
        Ok(self.count)
    }

    #[changes_skipped]
    fn add_without_commit(&mut self, _cx: &mut Context<Self>) {
        self.count += 1;
    }

    fn count(&self) -> u64 {
        self.count
    }
}

/// Returns bytes that no transfer can compress.
fn noise(len: usize) -> Bytes {
    let next = |word: &u64| Some(word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(1), next).take(len).map(|word| (word >> 56) as u8).collect()
}

async fn start() -> (TestCluster, WorkerRef<Tally>) {
    let cluster =
        TestCluster::new(3).seed(1).disks().start(|node| node.partitions(1).register::<Tally>()).await;
    let tally = cluster.node(0).worker::<Tally>("t");
    tally.change(Change::Pad(PADDING_LEN)).await.unwrap();
    cluster.settle().await;
    (cluster, tally)
}

fn report(cluster: &TestCluster) -> Option<String> {
    let health = cluster.any_node().health();
    health.reasons.iter().find(|reason| reason.code() == "replicas_differed").map(ToString::to_string)
}

async fn is_verified(cluster: &TestCluster) -> bool {
    cluster.any_node().admin().full_sync_everywhere().await.unwrap().is_equal()
}

fn received_len(cluster: &TestCluster) -> u64 {
    cluster.numbers().into_iter().map(|number| cluster.received_bytes(number)).sum()
}

async fn assert_count_survives(cluster: &TestCluster, count: u64) {
    for number in cluster.numbers() {
        cluster.crash(number).await;
        assert_eq!(cluster.any_node().worker::<Tally>("t").within(30 * SECOND).count().await.unwrap(), count);
        cluster.restart_all().await;
    }
    cluster.crash_all().await;
    cluster.restart_all().await;
    assert_eq!(cluster.any_node().worker::<Tally>("t").count().await.unwrap(), count);
}

#[tokio::test]
async fn a_change_without_commit_reaches_the_replicas_and_is_reported() {
    let (cluster, tally) = start().await;
    tally.add_without_commit().await.unwrap();
    sleep(15 * SECOND).await;

    let reported = report(&cluster).unwrap();
    assert!(reported.contains("tally: a handler or hook changes the state without `commit`"), "{reported}");
    assert!(is_verified(&cluster).await);
    sleep(600 * SECOND).await;
    assert_eq!(report(&cluster), None);
    assert_count_survives(&cluster, 1).await;
}

#[tokio::test]
async fn a_comparison_by_an_operator_includes_the_state_that_clients_read() {
    let (cluster, tally) = start().await;
    assert!(is_verified(&cluster).await);
    tally.add_without_commit().await.unwrap();
    assert!(!is_verified(&cluster).await);

    sleep(10 * SECOND).await;
    assert!(is_verified(&cluster).await);
}

#[tokio::test]
async fn a_clock_in_apply_is_repaired_from_the_primary_and_reported() {
    let (cluster, tally) = start().await;
    let read = tally.change(Change::ReadClock).await.unwrap();
    sleep(15 * SECOND).await;

    let reported = report(&cluster).unwrap();
    assert!(reported.contains("a clock"), "{reported}");
    assert_count_survives(&cluster, read).await;
}

#[tokio::test]
async fn the_test_kit_fails_the_first_change_outside_apply() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Tally>()).await;
    let tally = cluster.node(0).worker::<Tally>("t");
    assert_eq!(tally.change(Change::Add(3)).await.unwrap(), 1, "a skipped field may change");

    assert_fails(tally.add_without_commit().await, "tally has changed its state outside `apply`");
    assert_eq!(tally.count().await.unwrap(), 1);
}

#[tokio::test]
async fn neither_the_order_of_maps_nor_a_restart_transfers_a_state() {
    let (cluster, tally) = start().await;
    tally.change(Change::Pad(16 * PADDING_LEN)).await.unwrap();
    let before = received_len(&cluster);
    for number in 0..30 {
        tally.change(Change::Add(number)).await.unwrap();
        sleep(2 * SECOND).await;
    }
    cluster.rolling_restart().await;
    sleep(20 * SECOND).await;

    let received = received_len(&cluster) - before;
    assert!(received < 8 * PADDING_LEN as u64, "{received} bytes");
    assert_eq!(report(&cluster), None);
    assert!(is_verified(&cluster).await);
}

/// A worker with its own format, in which a `HashSet` has a random order.
#[derive(Default, Serialize, Deserialize)]
struct Unsteady<const STEP: u64> {
    #[serde(skip)]
    numbers: HashSet<u64>,
}

impl<const STEP: u64> Worker for Unsteady<STEP> {
    const KIND: &'static str = "unsteady";
}

impl<const STEP: u64> Replicated for Unsteady<STEP> {
    type Change = (u64, Bytes);

    fn apply(&mut self, (number, _): Self::Change) {
        self.numbers.insert(number * STEP);
    }

    fn snapshot(&self) -> Result<Bytes> {
        let numbers = self.numbers.iter().flat_map(|number| number.to_le_bytes());
        Ok(noise(8 * PADDING_LEN).into_iter().chain(numbers).collect())
    }

    fn restore(snapshot: &[u8]) -> Result<Self> {
        let (words, _) = snapshot[8 * PADDING_LEN..].as_chunks();
        Ok(Self { numbers: words.iter().map(|word| u64::from_le_bytes(*word)).collect() })
    }
}

/// Inserts a number, with so many bytes of padding. The reply is the sum of all numbers.
#[derive(Serialize, Deserialize)]
struct Insert(u64, usize);

impl Message for Insert {
    type Reply = u64;
}

impl<const STEP: u64> Handle<Insert> for Unsteady<STEP> {
    async fn handle(&mut self, Insert(number, len): Insert, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, (number, vec![0; len].into()))?;
        Ok(self.numbers.iter().sum())
    }
}

#[tokio::test]
async fn a_state_that_cannot_be_compared_is_transferred_only_after_a_deploy() {
    fn version<const STEP: u64>(node: tumen::Builder) -> tumen::Builder {
        node.partitions(1).replicated::<Unsteady<STEP>>(|worker| worker.handles::<Insert>())
    }
    let cluster = TestCluster::new(3).seed(1).disks().start(version::<1>).await;
    let insert = async |number, len| cluster.any_node().call("u", Insert(number, len)).await.unwrap();
    for number in 0..50 {
        insert(number, 0).await;
    }

    // The state snapshots have the numbers that each node's version has computed so far.
    cluster.deploy(version::<1000>);
    for number in cluster.numbers() {
        insert(100 + number as u64, 5 * PADDING_LEN).await;
        insert(200 + number as u64, 5 * PADDING_LEN).await;
        sleep(SECOND).await;
        cluster.restart(number).await;
        cluster.settle().await;
    }
    let sum = insert(0, 0).await;
    sleep(20 * SECOND).await;

    let before = received_len(&cluster);
    for number in cluster.numbers() {
        cluster.restart(number).await;
        cluster.settle().await;
        assert_eq!(insert(0, 0).await, sum);
        sleep(10 * SECOND).await;
    }
    let received = received_len(&cluster) - before;
    assert!(received < 4 * PADDING_LEN as u64, "{received} bytes");
    assert_eq!(report(&cluster), None);
}
