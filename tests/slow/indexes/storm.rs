//! Writes and deletions during faults, deploys, rollbacks and restores. Each lookup equals a full scan, or is rejected.
//!
//! Releases change the index's values with and without announcing it. Each node is asked as its own release would ask.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use futures_util::future::{join, try_join_all};
use serde_json::Value;
use tokio::time::sleep;
use tumen::index::{Index, Lookup};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;
use tumen::{Builder, Mode};

use super::builds::{DOUBLED, Parcel, WEIGHT, with_index};
use crate::SECOND;
use crate::http_client::http;

const PARCELS: usize = 120;
/// With it, tables move into files and a build takes several rounds.
const NOTE_LEN: usize = 12_000;
const PARTITIONS: u32 = 3;
const ENTITIES: &str = "/backup/kinds/tumen.entities";
/// The releases that can follow each other in any order.
const RELEASES: [Release; 4] = [Release::NoIndex, Release::First, Release::Announced, Release::Unannounced];
const GRAMS: Index<InGrams, u64> = Index::new("weight", |parcel, values| values.add(parcel.grams));

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    NoIndex,
    First,
    /// Doubles the values, with a new version of the index.
    Announced,
    /// Doubles them without one.
    Unannounced,
    /// Raises `STATE_VERSION`, which can't be taken back.
    Migrated,
}

#[derive(Default, Serialize, Deserialize)]
struct InGrams {
    grams: u64,
}

#[tumen::entity("parcel")]
impl InGrams {
    const STATE_VERSION: u32 = 1;

    fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
        Ok(Self { grams: 1000 * state.read::<Parcel>()?.weight })
    }

    fn weigh(&mut self, weight: u64) {
        self.grams = 1000 * weight;
    }

    fn on_reminder(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }
}

struct Storm {
    cluster: TestCluster,
    /// `None` while the node restarts.
    releases: [Cell<Option<Release>>; 3],
    /// The release with which a node starts.
    deployed: Cell<Release>,
    /// The weights at the last scan, or after a later write.
    known: RefCell<BTreeMap<String, u64>>,
    /// Number of lookups that were compared.
    answered: Cell<usize>,
}

#[tokio::test]
async fn lookups_equal_a_full_scan_or_are_rejected() {
    let backup = back_up().await;
    for seed in tumen_harness::storm_seeds(1, 20) {
        storm(seed, &backup).await;
    }
}

async fn storm(seed: u64, backup: &str) {
    let storm = Storm {
        cluster: TestCluster::new(3).seed(seed).disks().start(|node| Release::First.setup(node)).await,
        releases: [const { Cell::new(Some(Release::First)) }; 3],
        deployed: Cell::new(Release::First),
        known: RefCell::default(),
        answered: Cell::new(0),
    };
    let cluster = &storm.cluster;
    storm.restore(backup).await;
    assert_eq!(storm.compare().await, 3);

    for _ in 0..3 {
        storm.beside_writes(storm.fault()).await;

        // A deploy or a rollback, which may stop halfway.
        storm.deploy(RELEASES[cluster.random(RELEASES.len())], cluster.random(3)).await;
        storm.beside_writes(sleep(SECOND)).await;

        if cluster.random(2) == 0 {
            storm.restore(backup).await;
            storm.compare().await;
        }
    }

    // Each storm changes the meaning of an index that is ready, in both ways.
    for release in [Release::First, Release::Unannounced, Release::Migrated] {
        storm.deploy(release, 0).await;
        cluster.assert_indexes().await;
        assert_eq!(storm.compare().await, 3);
    }
    assert!(storm.answered.get() > 20, "{} lookups were answered", storm.answered.get());
    cluster.assert_invariants();
    cluster.crash_all().await;
}

impl Release {
    fn setup(self, node: Builder) -> Builder {
        let node = match self {
            Self::NoIndex => with_index(node, None),
            Self::First => with_index(node, Some(WEIGHT)),
            Self::Announced => with_index(node, Some(DOUBLED.version(2))),
            Self::Unannounced => with_index(node, Some(DOUBLED)),
            Self::Migrated => node.entity::<InGrams>(|e| e.index(GRAMS)).removed("parcel.weigh.note_len"),
        };
        node.partitions(PARTITIONS).mode(Mode::Strong).memory_budget(1_500_000)
    }

    /// Returns the lookup of all parcels, and the factor from a weight to its value.
    fn lookup(self, node: &Node) -> Option<(Lookup<u64>, u64)> {
        match self {
            Self::NoIndex => None,
            Self::First => Some((WEIGHT.find(node, ..), 1)),
            Self::Announced => Some((DOUBLED.version(2).find(node, ..), 2)),
            Self::Unannounced => Some((DOUBLED.find(node, ..), 2)),
            Self::Migrated => Some((GRAMS.find(node, ..), 1000)),
        }
    }
}

impl Storm {
    /// Restarts the nodes from `first` on.
    async fn deploy(&self, release: Release, first: usize) {
        self.deployed.set(release);
        self.cluster.deploy(move |node| release.setup(node));
        for number in first..3 {
            let restart = async {
                self.releases[number].set(None);
                self.cluster.restart(number).await;
                self.releases[number].set(Some(release));
            };
            self.beside_writes(restart).await;
        }
    }

    /// A node that a fault restarts runs the release that was deployed last. So only those that have it are queried in
    /// the meantime.
    async fn fault(&self) {
        let deployed = self.deployed.get();
        let previous = self.releases.each_ref().map(Cell::get);
        self.releases.iter().filter(|it| it.get() != Some(deployed)).for_each(|it| it.set(None));
        let boots = [0, 1, 2].map(|number| self.cluster.node(number).id().clone());

        self.cluster.random_fault().await;
        for (number, release) in self.releases.iter().enumerate() {
            let has_restarted = *self.cluster.node(number).id() != boots[number];
            release.set(if has_restarted { Some(deployed) } else { previous[number] });
        }
    }

    async fn beside_writes(&self, event: impl Future) {
        let has_ended = Cell::new(false);
        let writing = async {
            while !has_ended.get() {
                self.write().await;
                self.compare().await;
                sleep(SECOND / 10).await;
            }
        };
        let happening = async {
            event.await;
            self.cluster.settle().await;
            has_ended.set(true);
        };
        join(writing, happening).await;
    }

    /// Compares a lookup on each node with a scan. Returns the number of nodes that have answered.
    async fn compare(&self) -> usize {
        let mut pages = Vec::new();
        for (number, release) in self.releases.iter().enumerate() {
            if let Some((lookup, factor)) = release.get().and_then(|it| it.lookup(&self.cluster.node(number)))
                && let Ok(page) = lookup.limit(1000).await
            {
                pages.push((number, factor, page));
            }
        }
        if pages.is_empty() {
            return 0;
        }
        let Some(after) = self.scan().await else { return 0 };
        let before = self.known.replace(after.clone());

        // A reminder, or a write whose caller has stopped waiting, may have changed a parcel in between.
        let is_stable = |key: &str| before.get(key) == after.get(key);
        for (number, factor, page) in &pages {
            let found = page.found.iter().map(|it| (it.value, &it.key)).filter(|(_, key)| is_stable(key));
            let scanned =
                before.iter().filter(|(key, _)| is_stable(key)).map(|(key, weight)| (factor * weight, key));
            let mut scanned = Vec::from_iter(scanned);
            scanned.sort();
            assert_eq!(Vec::from_iter(found), scanned, "node {number} of {:?}", self.releases);
        }
        self.answered.set(self.answered.get() + pages.len());
        pages.len()
    }

    /// The last release reads the states of all.
    async fn scan(&self) -> Option<BTreeMap<String, u64>> {
        let parcels = self.cluster.any_node().entities::<InGrams>().export("");
        parcels.map_ok(|(key, parcel)| (key, parcel.grams / 1000)).try_collect().await.ok()
    }

    async fn write(&self) {
        let node = self.cluster.any_node();
        let key = self.cluster.random(PARCELS).to_string();
        let weight = self.cluster.random(40) as u64;
        let parcel = node.entity::<Parcel>(key.clone());
        match self.cluster.random(8) {
            0 => drop(node.entities::<Parcel>().delete(&key).await),
            1 => drop(parcel.expire().await),
            _ => drop(parcel.weigh(weight, NOTE_LEN).await),
        }

        match node.entities::<InGrams>().get(&key).await {
            Ok(Some(parcel)) => self.known.borrow_mut().insert(key, parcel.grams / 1000),
            Ok(None) => self.known.borrow_mut().remove(&key),
            Err(_) => self.known.borrow_mut().insert(key, u64::MAX),
        };
    }

    async fn restore(&self, backup: &str) {
        restore(&self.cluster, backup).await;
        self.known.replace(self.scan().await.unwrap());
    }
}

/// The records of a cluster with one partition and no index.
async fn back_up() -> String {
    let cluster = TestCluster::new(1).seed(1).start(|node| with_index(node, None).partitions(1)).await;
    let node = cluster.node(0);
    let weigh = async |key: usize| node.entity::<Parcel>(key.to_string()).weigh(key as u64 % 7, 0).await;
    try_join_all((0..PARCELS).step_by(2).map(weigh)).await.unwrap();

    let lines = send(&cluster, &format!("GET {ENTITIES}/partition-0"), "").await;
    cluster.crash(0).await;
    Vec::from_iter(lines.lines().filter(|line| !line.starts_with(r#"{"end""#))).join("\n")
}

/// Empties one partition, and writes the backup over all.
async fn restore(cluster: &TestCluster, backup: &str) {
    let begun = send(cluster, "POST /restore", r#"{"backup": "monday", "overwrite": true}"#).await;
    let id = &serde_json::from_str::<Value>(&begun).unwrap()["id"];
    let emptied = cluster.random(PARTITIONS as usize);
    send(cluster, &format!("POST {ENTITIES}/partition-{emptied}/clear?restore={id}"), "{}").await;
    send(cluster, &format!("POST {ENTITIES}?restore={id}"), backup).await;
    send(cluster, "DELETE /restore", "").await;
}

async fn send(cluster: &TestCluster, request: &str, body: &str) -> String {
    let (status, reply) = http(cluster, 0, request, &[], body).await;
    assert!(status < 300, "{request}: {status} {reply}");
    reply
}
