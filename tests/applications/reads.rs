//! A read waits for the writes of its own key, and for no others (R9).

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tumen::Node;
use tumen::collections::List;
use tumen::kv::{Delete, Get, Put, Value};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;

const FSYNC: Duration = Duration::from_millis(20);
/// Time after which a write is in the log, but not yet on any disk.
const LOGGED_AFTER: Duration = Duration::from_millis(3);

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    count: u32,
    items: List<u32>,
}

#[tumen::entity("cart")]
impl Cart {
    #[http]
    type Event = u32;

    fn add(&mut self, cx: &mut EntityContext<Self>, item: u32) -> Result<()> {
        self.count += 1;
        self.items.push(&item)?;
        cx.emit(&item)
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[http]
    fn count(&self) -> u32 {
        self.count
    }

    async fn first(&self) -> Result<Option<u32>> {
        self.items.get(0).await
    }
}

/// Returns a cluster with one partition and slow disks, and the number of the partition's primary.
async fn start() -> (TestCluster, usize) {
    let program = |node: tumen::Builder| node.partitions(1).mode(Mode::Strong).kv().register::<Cart>();
    let cluster = TestCluster::new(3).seed(1).disks().start(program).await;
    let primary = cluster.primary_of("any");
    for key in ["ann", "bob"] {
        cluster.node(primary).entity::<Cart>(key).add(1).await.unwrap();
        put(&cluster.node(primary), key, "old").await;
    }
    (0..3).for_each(|number| cluster.slow_disk(number, FSYNC));
    sleep(10 * FSYNC).await;
    (cluster, primary)
}

/// Runs a read while a write waits for the disks. Returns the result and the latency of the read.
async fn during<T>(write: impl Future, read: impl Future<Output = T>) -> (T, Duration) {
    let timed = async {
        sleep(LOGGED_AFTER).await;
        let begun = Instant::now();
        (read.await, begun.elapsed())
    };
    tokio::join!(write, timed).1
}

fn unwrapped<T>((found, took): (Result<T>, Duration)) -> (T, Duration) {
    (found.unwrap(), took)
}

#[track_caller]
fn assert_fast<T: PartialEq + std::fmt::Debug>((found, took): (T, Duration), expected: &T) {
    assert_eq!(&found, expected);
    assert!(took < FSYNC / 10, "it took {took:?}");
}

#[track_caller]
fn assert_waits<T: PartialEq + std::fmt::Debug>((found, took): (T, Duration), expected: &T) {
    assert_eq!(&found, expected);
    assert!(took > FSYNC / 2, "it took only {took:?}");
}

async fn put(node: &Node, key: &'static str, text: &'static str) {
    let value = Value { bytes: text.into(), content_type: "text/plain".into() };
    node.call(key, Put { key: key.into(), value }).await.unwrap();
}

async fn get(node: &Node, key: &'static str) -> Option<Bytes> {
    node.call(key, Get { key: key.into() }).await.unwrap().map(|kept| kept.value.bytes)
}

#[tokio::test]
async fn a_query_waits_only_for_its_own_entity() {
    let (cluster, primary) = start().await;
    let node = cluster.node(primary);
    let ann = node.entity::<Cart>("ann");
    let bob = node.entity::<Cart>("bob");
    let nobody = node.entity::<Cart>("nobody");

    assert_fast(unwrapped(during(bob.add(2), ann.count()).await), &1);
    assert_fast(unwrapped(during(bob.add(3), ann.first()).await), &Some(1));
    assert_fast(unwrapped(during(bob.add(4), nobody.count()).await), &0);

    assert_waits(unwrapped(during(ann.add(2), ann.count()).await), &2);
    assert_waits(unwrapped(during(ann.erase(), ann.count()).await), &0);
    assert_waits(unwrapped(during(nobody.add(9), nobody.first()).await), &Some(9));
}

#[tokio::test]
async fn a_query_over_http_that_names_the_last_event_waits_only_for_its_own_entity() {
    let (cluster, primary) = start().await;
    let node = cluster.node(primary);
    let ann = node.entity::<Cart>("ann");
    let bob = node.entity::<Cart>("bob");
    let count = async || http(&cluster, primary, "POST /entities/cart/ann/count", &[], "").await;

    assert_fast(during(bob.add(2), count()).await, &(200, "1".to_owned()));
    assert_waits(during(ann.add(2), count()).await, &(200, "2".to_owned()));
}

#[tokio::test]
async fn a_get_waits_only_for_its_own_key() {
    let (cluster, primary) = start().await;
    let node = cluster.node(primary);

    assert_fast(during(put(&node, "bob", "new"), get(&node, "ann")).await, &Some("old".into()));
    assert_fast(during(put(&node, "bob", "newer"), get(&node, "nobody")).await, &None);

    assert_waits(during(put(&node, "ann", "new"), get(&node, "ann")).await, &Some("new".into()));
    assert_waits(during(node.call("ann", Delete { key: "ann".into() }), get(&node, "ann")).await, &None);
}

#[tokio::test]
async fn a_count_still_waits_for_every_entity() {
    let (cluster, primary) = start().await;
    let node = cluster.node(primary);
    let carl = node.entity::<Cart>("carl");
    assert_waits(unwrapped(during(carl.add(1), node.entities::<Cart>().count("")).await), &3);
}

#[tokio::test]
async fn an_isolated_primary_does_not_return_a_value_that_its_successor_has_replaced() {
    let (cluster, primary) = start().await;
    let isolated = cluster.node(primary);
    cluster.split(&[primary]);
    // This write never commits, so the log's end stays ahead.
    let stuck = put_in_vain(&isolated);
    let replaced = async {
        sleep(10 * crate::SECOND).await;
        put(&cluster.node((primary + 1) % 3), "ann", "new").await;
        isolated.call("ann", Get { key: "ann".into() }).await
    };
    let ((), read) = tokio::join!(stuck, replaced);
    assert!(read.is_err(), "{read:?}");
}

async fn put_in_vain(node: &Node) {
    assert!(node.call("bob", Delete { key: "bob".into() }).await.is_err());
}

/// Prints the figure with `--nocapture`.
#[tokio::test]
async fn steady_writers_of_other_keys_do_not_slow_reads() {
    const READS: u32 = 100;
    let (cluster, primary) = start().await;
    let node = cluster.node(primary);
    let write = async |key: &str| {
        loop {
            node.entity::<Cart>(key).add(1).await.unwrap();
        }
    };
    let read = async {
        let mut query_time = Duration::ZERO;
        let mut get_time = Duration::ZERO;
        for _ in 0..READS {
            let ann = node.entity::<Cart>("ann");
            query_time += during(async {}, ann.count()).await.1;
            get_time += during(async {}, get(&node, "ann")).await.1;
        }
        (query_time / READS, get_time / READS)
    };
    let (query_time, get_time) = tokio::select! {
        biased;
        _ = futures_util::future::join_all(["bob", "carl", "dora", "emil"].map(&write)) => unreachable!("they never stop"),
        means = read => means,
    };
    eprintln!("mean latency with fsyncs of {FSYNC:?}: query {query_time:?}, GET {get_time:?}");
    assert!(query_time < FSYNC / 10, "{query_time:?}");
    assert!(get_time < FSYNC / 10, "{get_time:?}");
}
