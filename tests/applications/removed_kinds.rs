//! A deploy can't hide stored data by renaming a kind, and the data of a removed kind stays in sight until it is deleted.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use tokio::time::{sleep, timeout};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const KEYS: [&str; 6] = ["ann", "bob", "cy", "di", "ed", "flo"];

macro_rules! entities {
    ($($entity:ident $kind:literal;)*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        struct $entity(u64);

        #[tumen::entity($kind)]
        impl $entity {
            fn deposit(&mut self, amount: u64) -> u64 {
                self.0 += amount;
                self.0
            }
        }
    )*};
}

entities! {
    Account "account";
    Customer "customer";
    Cart "cart";
}

#[derive(Default, Serialize, Deserialize)]
struct Stock(u64);

impl Worker for Stock {
    const KIND: &'static str = "stock";
}

impl Replicated for Stock {
    type Change = u64;

    fn apply(&mut self, amount: u64) {
        self.0 += amount;
    }
}

#[derive(Serialize, Deserialize)]
struct Add(u64);

impl Message for Add {
    type Reply = u64;
}

impl Handle<Add> for Stock {
    async fn handle(&mut self, Add(amount): Add, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, amount)?;
        Ok(self.0)
    }
}

fn accounts(node: Builder) -> Builder {
    node.register::<Account>()
}

fn customers(node: Builder) -> Builder {
    node.register::<Customer>()
}

fn stock(node: Builder) -> Builder {
    node.replicated::<Stock>(|w| w.handles::<Add>())
}

/// Deposits to every account, and checks the balances.
async fn deposit(cluster: &TestCluster, amount: u64, balance: u64) {
    for key in KEYS {
        assert_eq!(
            cluster.any_node().entity::<Account>(key).deposit(amount).await.unwrap(),
            balance,
            "{key}"
        );
    }
}

async fn deploy(cluster: &TestCluster, setup: fn(Builder) -> Builder) {
    cluster.deploy(setup);
    cluster.rolling_restart().await;
}

/// Restarts a node, and returns why it doesn't start, or doesn't join.
async fn rejection(cluster: &TestCluster, number: usize) -> String {
    if let Err(panic) = AssertUnwindSafe(cluster.restart(number)).catch_unwind().await {
        return *panic.downcast::<String>().unwrap();
    }
    let ready = timeout(10 * SECOND, cluster.node(number).ready()).await.unwrap();
    cluster.stop(number).await;
    ready.unwrap_err().to_string()
}

#[track_caller]
fn assert_names_remedies(error: &str, kind: &str) {
    assert!(error.contains("keep its old name"), "{error}");
    assert!(error.contains(&format!(".removed({kind:?})")), "{error}");
}

/// Returns what each node's health says about undeclared kinds, after its next search.
async fn reports(cluster: &TestCluster) -> Vec<String> {
    sleep(7 * SECOND).await;
    let reasons = (0..3).flat_map(|number| cluster.node(number).health().reasons.clone());
    reasons.filter(|reason| reason.code() == "kind_undeclared").map(|reason| reason.to_string()).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_rolling_deploy_that_renames_a_kind_stops_at_its_first_node() {
    for storage in ["disk", "empty disk", "memory"] {
        let builder = if storage == "memory" { TestCluster::new(3) } else { TestCluster::new(3).disks() };
        let cluster = builder.seed(1).start(accounts).await;
        deposit(&cluster, 100, 100).await;

        cluster.deploy(customers);
        // A supervisor starts the process again and again.
        for _ in 0..2 {
            if storage == "empty disk" {
                cluster.lose_disk(0).await;
            }
            assert_names_remedies(&rejection(&cluster, 0).await, "account");
            deposit(&cluster, 0, 100).await;
        }

        cluster.deploy(accounts);
        cluster.restart_all().await;
        deposit(&cluster, 0, 100).await;
        cluster.assert_invariants();
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn no_node_starts_with_a_renamed_kind_after_all_were_killed() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| accounts(node).partitions(1)).await;
    // The only write isn't even known to be committed when the nodes exit.
    cluster.any_node().entity::<Account>("ann").deposit(100).await.unwrap();
    let primary = cluster.primary_of("ann");
    cluster.kill_all().await;

    cluster.deploy(|node| customers(node).partitions(1));
    assert_names_remedies(&rejection(&cluster, primary).await, "account");

    cluster.deploy(|node| accounts(node).partitions(1));
    cluster.restart_all().await;
    assert_eq!(cluster.any_node().entity::<Account>("ann").deposit(0).await.unwrap(), 100);
    sleep(SECOND).await;
    cluster.kill_all().await;

    cluster.deploy(|node| customers(node).partitions(1));
    for number in 0..3 {
        assert_names_remedies(&rejection(&cluster, number).await, "account");
    }
    cluster.deploy(|node| customers(node).partitions(1).removed_kind("account"));
    cluster.restart_all().await;
    assert_eq!(cluster.any_node().entity::<Customer>("ann").deposit(1).await.unwrap(), 1);
}

#[tokio::test]
async fn a_replicated_worker_cannot_be_replaced_either() {
    for builder in [TestCluster::new(3), TestCluster::new(3).disks()] {
        let cluster = builder.seed(1).start(stock).await;
        cluster.any_node().call("nails", Add(5)).await.unwrap();
        cluster.deploy(accounts);
        assert_names_remedies(&rejection(&cluster, 0).await, "stock");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn adding_and_removing_kinds_and_all_rollbacks_need_no_declaration() {
    for builder in [TestCluster::new(3).disks(), TestCluster::new(3).arbiter()] {
        let cluster = builder.seed(1).start(|node| node.register::<Cart>()).await;
        // A kind without data may be replaced.
        deploy(&cluster, accounts).await;
        deposit(&cluster, 100, 100).await;
        // Only the cluster's history shows that this is a rollback.
        deploy(&cluster, |node| node.register::<Cart>()).await;
        deploy(&cluster, accounts).await;

        deploy(&cluster, |node| customers(accounts(node))).await;
        cluster.any_node().entity::<Customer>("ann").deposit(1).await.unwrap();
        deploy(&cluster, accounts).await;
        deploy(&cluster, customers).await;
        deploy(&cluster, |node| customers(accounts(node))).await;

        deposit(&cluster, 0, 100).await;
        assert_eq!(reports(&cluster).await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_history_of_kinds_outlives_a_restart_of_all_nodes() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| node.register::<Cart>()).await;
    deploy(&cluster, accounts).await;
    deposit(&cluster, 100, 100).await;
    cluster.kill_all().await;

    cluster.deploy(|node| node.register::<Cart>());
    cluster.restart_all().await;
    assert_eq!(reports(&cluster).await.len(), 3);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn health_reports_the_data_of_removed_kinds_until_it_is_deleted() {
    for builder in [TestCluster::new(3), TestCluster::new(3).disks()] {
        let cluster = builder.seed(1).start(|node| stock(accounts(node))).await;
        deposit(&cluster, 100, 100).await;
        cluster.any_node().call("nails", Add(5)).await.unwrap();
        assert_fails(cluster.any_node().admin().delete_kind("account").await, "a member declares the kind");

        deploy(&cluster, |node| customers(node).removed_kind("account").removed_kind("stock")).await;
        cluster.any_node().entity::<Customer>("ann").deposit(1).await.unwrap();
        // The declaration is needed only while the other kind is new.
        deploy(&cluster, customers).await;
        let reported = reports(&cluster).await;
        assert_eq!(reported.len(), 3);
        assert!(reported[0].contains("data of account, stock,"), "{reported:?}");

        assert_eq!(http(&cluster, 1, "DELETE /cluster/kinds/acount", &[], "").await.0, 404);
        assert_eq!(http(&cluster, 1, "DELETE /cluster/kinds/account", &[], "").await.0, 204);
        let reported = reports(&cluster).await;
        assert!(reported[0].contains("`tumen kinds delete stock`"), "{reported:?}");

        cluster.node(2).admin().delete_kind("stock").await.unwrap();
        assert_eq!(reports(&cluster).await, [""; 0]);
        cluster.rolling_restart().await;
        assert_eq!(reports(&cluster).await, [""; 0]);

        deploy(&cluster, |node| stock(customers(accounts(node)))).await;
        deposit(&cluster, 0, 0).await;
        assert_eq!(cluster.any_node().call("nails", Add(0)).await.unwrap(), 0);
        assert_eq!(cluster.any_node().entity::<Customer>("ann").deposit(0).await.unwrap(), 1);
        cluster.assert_invariants();
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_program_without_any_entity_names_only_the_kinds_that_still_have_data() {
    for builder in [TestCluster::new(3), TestCluster::new(3).disks()] {
        let cluster = builder.seed(1).start(|node| customers(accounts(node))).await;
        deposit(&cluster, 100, 100).await;
        cluster.any_node().entity::<Customer>("ann").deposit(1).await.unwrap();
        let (status, body) =
            http(&cluster, 0, "DELETE /state/entities/customer/ann?force=true", &[], "").await;
        assert_eq!(status, 204, "{body}");

        deploy(&cluster, |node| node).await;
        let reported = reports(&cluster).await;
        assert!(reported[0].contains("data of account, which"), "{reported:?}");
        assert_fails(cluster.any_node().admin().delete_kind("account").await, "at least one kind of entity");
    }
}
