//! The actors and steps that the quick and the slow tests of sets of shards share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::shards::{Shard, ShardSet};
use tumen::testing::TestCluster;

use crate::SECOND;

/// Number of keys whose owners are watched.
pub(crate) const KEYS: usize = 24;

/// What a system outside the cluster sees of one set.
#[derive(Default)]
pub(crate) struct Seen {
    /// The count of the instance that acted last, and the highest fence.
    pub(crate) count: u32,
    pub(crate) fence: u64,
    /// The fence of each key's last owner.
    pub(crate) owners: [u64; KEYS],
    /// The nodes of each index, without repetitions.
    pub(crate) nodes: BTreeMap<u32, Vec<String>>,
    pub(crate) notes: BTreeMap<String, Vec<u64>>,
    pub(crate) faults: Vec<String>,
}

thread_local! {
    pub(crate) static SEEN: RefCell<BTreeMap<String, Seen>> = RefCell::default();
}

pub(crate) fn seen<T>(set: &str, act: impl FnOnce(&mut Seen) -> T) -> T {
    SEEN.with_borrow_mut(|sets| act(sets.entry(set.to_owned()).or_default()))
}

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

pub(crate) struct Consumer {
    pub(crate) shard: Shard,
    pub(crate) keys: Vec<usize>,
    pub(crate) url: String,
    pub(crate) total: u64,
}

#[tumen::child("consumer")]
impl Consumer {
    fn start(url: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        let shard = cx.shard().ok_or_else(|| Error::failed("it is no shard"))?;
        let node = cx.node().to_string();
        if url == format!("not on {node}") {
            return Err(Error::failed("as ordered"));
        }
        seen(shard.set(), |seen| {
            let nodes = seen.nodes.entry(shard.index()).or_default();
            nodes.push(node);
            nodes.dedup();
        });

        cx.timer("work").every(SECOND / 2).work()?;
        let keys = (0..KEYS).filter(|number| shard.owns(key(*number))).collect();
        let consumer = Self { shard, keys, url, total: cx.saved()?.unwrap_or(0) };
        consumer.work(cx);
        Ok(consumer)
    }

    /// Of two instances that run together, the older one soon acts after the newer one.
    pub(crate) fn work(&self, cx: &mut ChildContext<Self>) {
        let fence = cx.fence().0;
        seen(self.shard.set(), |seen| {
            let has_old_count = self.shard.count() != seen.count && fence < seen.fence;
            if has_old_count || self.keys.iter().any(|key| fence < seen.owners[*key]) {
                seen.faults.push(format!("{:?} acts on {} after its successor", self.shard, cx.node()));
            }
            seen.count = self.shard.count();
            seen.fence = seen.fence.max(fence);
            self.keys.iter().for_each(|key| seen.owners[*key] = fence);
        });
    }

    pub(crate) async fn note(&mut self, key: String, number: u64, cx: &mut ChildContext<Self>) {
        self.work(cx);
        seen(self.shard.set(), |seen| {
            if !self.shard.owns(&key) {
                seen.faults.push(format!("{:?} has received {key}", self.shard));
            }
            seen.notes.entry(key).or_default().push(number);
        });
        sleep(Duration::from_millis(5)).await;
    }

    pub(crate) async fn add(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        cx.save(&(self.total + 1)).await?;
        self.total += 1;
        Ok(self.total)
    }

    pub(crate) fn url(&self) -> String {
        self.url.clone()
    }

    pub(crate) async fn resize_own(&mut self, count: u32, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.node_handle().admin().resize(self.shard.set(), count).await.map(drop)
    }

    /// The shards of a node end in no particular order.
    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        sleep(Duration::from_millis(cx.fence().0 * 37 % 100)).await;
        // A node that was removed runs the hooks too, but has no lease until they have finished.
        if cx.node_handle().runtime().lease_guard().is_open() {
            self.work(cx);
        }
    }
}

/// A version of the program, with the sets `orders` and `mails`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Version {
    pub(crate) orders: u32,
    pub(crate) url: &'static str,
}

impl Version {
    pub(crate) const FIRST: Self = Self { orders: 12, url: "first" };

    pub(crate) fn setup(self) -> impl Fn(Builder) -> Builder + Send + Sync + 'static {
        move |node| {
            let node = node.partitions(1).register::<Consumer>();
            let node = node.shards::<Consumer>("orders", self.orders, self.url.into());
            node.shards::<Consumer>("mails", 5, self.url.into())
        }
    }

    pub(crate) async fn start(self, nodes: usize) -> TestCluster {
        let cluster = TestCluster::new(nodes).seed(1).start(self.setup()).await;
        assert_at_rest(&cluster).await;
        cluster
    }

    pub(crate) async fn deploy(self, cluster: &TestCluster) {
        cluster.deploy(self.setup());
        cluster.rolling_restart().await;
    }
}

/// Returns the number of shards on each node that has any.
pub(crate) fn loads(set: &ShardSet) -> BTreeMap<String, u32> {
    let mut loads = BTreeMap::new();
    for node in set.shards.iter().filter_map(|shard| shard.node.clone()) {
        *loads.entry(node).or_default() += 1;
    }
    loads
}

/// Waits for the sets, and checks that they are even and have had no fault.
pub(crate) async fn assert_at_rest(cluster: &TestCluster) -> Vec<ShardSet> {
    let sets = cluster.wait_for_shards().await;
    let snapshot = cluster.any_node().snapshot().unwrap();
    let members = || snapshot.servers().filter(|member| member.status.may_serve());
    let total: u32 = members().map(|member| member.info.weight).sum();

    for set in &sets {
        assert_eq!(seen(&set.name, |seen| seen.faults.clone()), Vec::<String>::new());
        let loads = loads(set);
        for member in members() {
            let load = loads.get(member.name().as_str()).copied().unwrap_or(0);
            let is_even = (load * total).abs_diff(set.count * member.info.weight) < total;
            assert!(is_even, "{} is uneven on {}: {loads:?}", set.name, member.name());
        }
    }
    cluster.assert_invariants();
    sets
}

pub(crate) fn orders(cluster: &TestCluster) -> ShardSet {
    cluster.any_node().admin().shard_set("orders").unwrap()
}

/// Adds one to the saved total of each shard of `orders`, and returns the totals.
pub(crate) async fn add_to_all(cluster: &TestCluster) -> Vec<u64> {
    let mut totals = Vec::new();
    for shard in cluster.any_node().shards::<Consumer>("orders").unwrap() {
        totals.push(shard.add().await.unwrap());
    }
    totals
}

#[derive(Default)]
pub(crate) struct Importer;

#[tumen::child("importer")]
impl Importer {
    pub(crate) fn lines(&self) -> u64 {
        0
    }
}

/// Returns the number of moves of each shard of a set since the last call.
pub(crate) fn take_moves(set: &str) -> Vec<usize> {
    let take = |nodes: &mut Vec<String>| nodes.drain(..nodes.len() - 1).count();
    seen(set, |seen| seen.nodes.values_mut().map(take).collect())
}

pub(crate) fn take_totals() -> [usize; 2] {
    ["orders", "mails"].map(|set| take_moves(set).iter().sum())
}
