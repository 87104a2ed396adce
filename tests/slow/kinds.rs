//! Rolling deploys that add and remove replicated kinds, and take that back.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

/// Number of keys of each kind.
const KEYS: u64 = 12;
/// With this many entries a log is trimmed, so a new replica needs a state snapshot.
const MANY: u64 = 5500;

/// Defines replicated workers of the same types, each with a message that adds to a key and returns the sum.
macro_rules! counters {
    ($($worker:ident $kind:literal $message:ident $mode:expr;)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        pub(crate) struct $worker(BTreeMap<String, u64>);

        #[derive(Serialize, Deserialize)]
        pub(crate) struct $message(pub(crate) String, pub(crate) u64);

        impl Message for $message {
            type Reply = u64;
        }

        impl Worker for $worker {
            const KIND: &'static str = $kind;
        }

        impl Replicated for $worker {
            const MODE: Option<Mode> = $mode;
            type Change = (String, u64);

            fn apply(&mut self, (key, amount): Self::Change) {
                *self.0.entry(key).or_default() += amount;
            }
        }

        impl Handle<$message> for $worker {
            async fn handle(&mut self, $message(key, amount): $message, cx: &mut Context<Self>) -> Result<u64> {
                if amount > 0 {
                    cx.commit(self, (key.clone(), amount))?;
                }
                Ok(self.0.get(&key).copied().unwrap_or_default())
            }
        }
    )*};
}

counters! {
    Bonus "bonus" AddBonus None;
    Credits "credits" AddCredits None;
    Ledger "ledger" AddLedger Some(Mode::Strong);
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Wallet(u64);

#[derive(Serialize, Deserialize)]
pub(crate) struct Pay(pub(crate) u64);

impl Message for Pay {
    type Reply = u64;
}

impl Entity for Wallet {
    const KIND: &'static str = "wallet";
}

impl EntityHandler<Pay> for Wallet {
    async fn handle(&mut self, Pay(amount): Pay, _: &mut EntityContext<Self>) -> Result<u64> {
        self.0 += amount;
        Ok(self.0)
    }
}

/// The kinds that a release may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Bonus,
    Credits,
    Ledger,
    Wallet,
}

/// Registers the kinds of one release.
pub(crate) fn register(node: Builder, kinds: &[Kind]) -> Builder {
    kinds.iter().fold(node, |node, kind| match kind {
        Kind::Bonus => node.replicated::<Bonus>(|w| w.handles::<AddBonus>()),
        Kind::Credits => node.replicated::<Credits>(|w| w.handles::<AddCredits>()),
        Kind::Ledger => node.replicated::<Ledger>(|w| w.handles::<AddLedger>()),
        Kind::Wallet => node.entity::<Wallet>(|e| e.handles::<Pay>()),
    })
}

/// Adds to one key of a kind, and returns the sum.
pub(crate) async fn add(node: &Node, kind: Kind, key: u64, amount: u64) -> Result<u64> {
    let key = key.to_string();
    match kind {
        Kind::Bonus => node.call(&key, AddBonus(key.clone(), amount)).await,
        Kind::Credits => node.call(&key, AddCredits(key.clone(), amount)).await,
        Kind::Ledger => node.call(&key, AddLedger(key.clone(), amount)).await,
        Kind::Wallet => node.entity::<Wallet>(key).call(Pay(amount)).await,
    }
}

/// The sum that every key of each kind must have.
#[derive(Default)]
pub(crate) struct Sums(BTreeMap<Kind, u64>);

impl Sums {
    /// Adds an amount of its own to every key of each kind, and checks the sums.
    pub(crate) async fn add_and_check(&mut self, node: &Node, kinds: &[Kind]) {
        for kind in kinds {
            let amount = 100_u64.pow(*kind as u32);
            let sum = self.0.entry(*kind).or_default();
            *sum += amount;
            let found =
                join_all((0..KEYS).map(async |key| add(node, *kind, key, amount).await.unwrap())).await;
            assert_eq!(found, [*sum; KEYS as usize], "{kind:?} in the release {kinds:?}");
        }
    }
}

/// Three nodes without disks, so each deploy sends all data through the nodes of the next release.
struct Deploys {
    cluster: TestCluster,
    kinds: &'static [Kind],
    sums: Sums,
}

impl Deploys {
    async fn start(seed: u64, partitions: u32, kinds: &'static [Kind]) -> Self {
        let cluster =
            TestCluster::new(3).seed(seed).start(move |node| register(node.partitions(partitions), kinds));
        let mut deploys = Self { cluster: cluster.await, kinds, sums: Sums::default() };
        deploys.check().await;
        deploys
    }

    /// Uses these kinds for nodes that start from now on.
    fn release(&mut self, kinds: &'static [Kind]) {
        let partitions = self.cluster.any_node().admin().list_partitions().len() as u32;
        self.cluster.deploy(move |node| register(node.partitions(partitions), kinds));
        self.kinds = kinds;
    }

    /// Replaces all nodes while the kinds of both releases are in use, and checks those of the new one.
    async fn deploy(&mut self, kinds: &'static [Kind]) {
        let shared: Vec<Kind> = self.kinds.iter().copied().filter(|kind| kinds.contains(kind)).collect();
        self.release(kinds);
        for number in 0..3 {
            let client = self.cluster.node((number + 1) % 3);
            let load = async {
                for _ in 0..4 {
                    self.sums.add_and_check(&client, &shared).await;
                    tokio::time::sleep(SECOND / 5).await;
                }
            };
            tokio::join!(load, self.cluster.restart(number));
            self.cluster.settle().await;
        }
        self.check().await;
    }

    async fn check(&mut self) {
        self.sums.add_and_check(&self.cluster.any_node(), self.kinds).await;
        self.cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_worker_is_added_before_another_of_the_same_types_and_both_are_removed_and_return() {
    let mut deploys = Deploys::start(1, 4, &[Kind::Credits]).await;
    deploys.deploy(&[Kind::Bonus, Kind::Credits]).await;
    deploys.deploy(&[Kind::Credits]).await;
    deploys.deploy(&[Kind::Bonus]).await;
    deploys.deploy(&[Kind::Bonus, Kind::Credits]).await;
}

#[tokio::test]
async fn an_application_with_stored_entities_adds_a_worker_and_loses_and_regains_its_entities() {
    let mut deploys = Deploys::start(2, 4, &[Kind::Wallet]).await;
    deploys.deploy(&[Kind::Bonus, Kind::Wallet]).await;
    deploys.deploy(&[Kind::Bonus]).await;
    deploys.deploy(&[Kind::Wallet]).await;
}

#[tokio::test]
async fn a_cluster_that_was_bootstrapped_without_replicated_state_gets_entities_or_workers() {
    for kinds in [&[Kind::Wallet], &[Kind::Credits]] {
        let mut deploys = Deploys::start(3, 4, &[]).await;
        deploys.deploy(kinds).await;
        deploys.cluster.add_node().await;
        deploys.cluster.crash(deploys.cluster.primary_of("0")).await;
        deploys.cluster.settle().await;
        deploys.check().await;
        assert!(deploys.cluster.any_node().snapshot().unwrap().users().spec.replicated);
    }
}

#[tokio::test]
async fn a_release_without_any_kind_keeps_states_and_changes_through_transfers_and_failovers() {
    let all = &[Kind::Bonus, Kind::Credits, Kind::Wallet];
    let mut deploys = Deploys::start(4, 1, &[Kind::Credits]).await;
    deploys.deploy(all).await;
    // These changes end up in a state snapshot, and those of the check in the log after it.
    let node = deploys.cluster.node(0);
    join_all((0..MANY).map(async |_| add(&node, Kind::Bonus, KEYS, 1).await.unwrap())).await;
    deploys.check().await;
    deploys.deploy(&[]).await;
    let primary = deploys.cluster.primary_of("0");
    deploys.cluster.crash(primary).await;
    deploys.cluster.restart(primary).await;
    deploys.cluster.settle().await;
    deploys.deploy(all).await;
    assert_eq!(add(&deploys.cluster.node(0), Kind::Bonus, KEYS, 0).await.unwrap(), MANY);
}

#[tokio::test]
async fn writes_of_a_single_new_node_outlive_it_on_nodes_that_lack_their_kind() {
    let mut deploys = Deploys::start(5, 3, &[Kind::Credits]).await;
    deploys.release(&[Kind::Bonus, Kind::Credits]);
    deploys.cluster.restart(0).await;
    deploys.cluster.settle().await;
    let node = deploys.cluster.node(0);
    let cluster = &deploys.cluster;
    let key = (KEYS..200).find(|key| cluster.primary_of(key.to_string()) == 0).unwrap();
    join_all((0..MANY).map(async |_| add(&node, Kind::Bonus, key, 1).await.unwrap())).await;
    cluster.crash(0).await;
    deploys.release(&[Kind::Credits]);
    deploys.deploy(&[Kind::Credits]).await;
    deploys.deploy(&[Kind::Bonus, Kind::Credits]).await;
    assert_eq!(add(&deploys.cluster.node(1), Kind::Bonus, key, 0).await.unwrap(), MANY);
}

#[tokio::test]
async fn a_kind_that_needs_the_disks_of_its_replicas_waits_for_the_end_of_its_deploy() {
    let mut deploys = Deploys::start(6, 3, &[Kind::Credits]).await;
    deploys
        .cluster
        .any_node()
        .admin()
        .set_cluster_setting(tumen::admin::ClusterSetting::Mode(Mode::Sync))
        .await
        .unwrap();
    deploys.release(&[Kind::Credits, Kind::Ledger]);
    deploys.cluster.restart(0).await;
    deploys.cluster.settle().await;
    let key = (0..KEYS).find(|key| deploys.cluster.primary_of(key.to_string()) == 0).unwrap();
    let refused = add(&deploys.cluster.node(0), Kind::Ledger, key, 1).await;
    assert_fails(refused, "ledger does not run yet: its mode `strong` needs all nodes to register it");
    for number in [1, 2] {
        deploys.sums.add_and_check(&deploys.cluster.node(0), &[Kind::Credits]).await;
        deploys.cluster.restart(number).await;
        deploys.cluster.settle().await;
    }
    deploys.check().await;
}
