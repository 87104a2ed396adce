//! One method is reached in two ways: as a call and a sent message, or as a query and a handler.

use std::time::Duration;

use axum::Extension;
use tumen::http::Role;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::{HttpClient, http};
use crate::{SECOND, assert_fails};

const KEY: &[(&str, &str)] = &[("idempotency-key", "k")];
const CONFLICT: &str = "one of the two is a call, and the other a sent message";

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    #[serde(default)]
    visits: u64,
}

#[tumen::entity("account")]
impl Account {
    #[http]
    async fn deposit(&mut self, amount: u64) {
        tokio::time::sleep(SECOND / 10).await;
        self.balance += amount;
    }

    fn reward(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.send_to_same_key::<Self>().deposit(1)?;
        cx.send_to_same_key_after::<Self>(10 * SECOND).deposit(2)
    }

    #[http]
    fn balance(&self) -> u64 {
        self.balance
    }

    fn visits(&self) -> u64 {
        self.visits
    }
}

#[derive(Default, Serialize, Deserialize)]
struct CountingAccount {
    balance: u64,
    visits: u64,
}

#[tumen::entity("account")]
impl CountingAccount {
    fn deposit(&mut self, amount: u64) {
        self.balance += amount;
    }

    #[http]
    fn balance(&mut self) -> u64 {
        self.visits += 1;
        self.balance
    }

    fn visits(&self) -> u64 {
        self.visits
    }
}

async fn deposit(cluster: &TestCluster, name: &str, is_sent: bool) -> Result<()> {
    let account = cluster.any_node().entity::<Account>(name);
    if is_sent {
        account.sender_once_for("k")?.deposit(100).await
    } else {
        account.once_for("k")?.deposit(100).await
    }
}

#[tokio::test]
async fn a_call_and_a_sent_message_with_one_key_count_once() -> Result<()> {
    for is_first_sent in [false, true] {
        // In one partition the first entity's key is stored in another form than those of the others.
        let cluster =
            TestCluster::new(3).seed(1).start(|node| node.partitions(1).register::<Account>()).await;
        for name in ["ann", "ben"] {
            deposit(&cluster, name, is_first_sent).await?;
            assert_fails(deposit(&cluster, name, !is_first_sent).await, CONFLICT);
        }
        let request = format!("POST /entities/account/ann/deposit?send={}", !is_first_sent);
        let (status, text) = http(&cluster, 0, &request, KEY, r#"{"amount":100}"#).await;
        assert!(status == 422 && text.contains(CONFLICT), "{status} {text}");
        for (name, delay) in [("cat", Duration::ZERO), ("dan", SECOND / 20)] {
            let second = async {
                tokio::time::sleep(delay).await;
                deposit(&cluster, name, !is_first_sent).await
            };
            let (first, second) = tokio::join!(deposit(&cluster, name, is_first_sent), second);
            assert_fails(first.and(second), CONFLICT);
        }
        cluster.kill(cluster.primary_of("ann")).await;
        cluster.settle().await;
        for name in ["ann", "ben"] {
            assert_fails(deposit(&cluster, name, !is_first_sent).await, CONFLICT);
            deposit(&cluster, name, is_first_sent).await?;
        }
        cluster.advance(SECOND).await;
        for name in ["ann", "ben", "cat", "dan"] {
            assert_eq!(cluster.any_node().entity::<Account>(name).balance().await?, 100, "{name}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_method_changes_between_query_and_handler_during_a_deploy() -> Result<()> {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.partitions(12).register::<Account>()).await;
    cluster.deploy(|node| node.partitions(12).register::<CountingAccount>());
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.advance(60 * SECOND).await;
    cluster.settle().await;
    for primary in [0, 1] {
        let name =
            (0..999).map(|nth| nth.to_string()).find(|name| cluster.primary_of(name) == primary).unwrap();
        let reading = cluster.node(0).entity::<Account>(&name);
        let counting = cluster.node(1).entity::<CountingAccount>(&name);
        let request = format!("POST /entities/account/{name}/balance");
        reading.deposit(7).await?;
        assert_eq!(reading.balance().await?, 7);
        assert_eq!(counting.balance().await?, 7);
        for node in [0, 0, 1] {
            assert_eq!(http(&cluster, node, &request, KEY, "{}").await, (200, "7".into()));
            assert_eq!(reading.once_for("other")?.balance().await?, 7);
        }
        let reader = HttpClient::with(cluster.node(0).http_routes("/tumen").layer(Extension(Role::Read)));
        let (status, text) = reader.send(&request.replace(" /", " /tumen/"), "{}").await;
        assert_eq!(status, [200, 422][primary], "a reader runs no handler: {text}");
        counting.sender().balance().await?;
        counting.sender().deposit(1).await?;
        cluster.advance(SECOND).await;
        assert_eq!(reading.visits().await?, [0, 5][primary], "each key counts once");
        for node in [0, 2] {
            // A replica that is too old passes the query to the primary.
            for max_age in [Duration::ZERO, SECOND] {
                assert_eq!(
                    cluster.node(node).entity::<Account>(&name).replica(max_age).balance().await?.value,
                    8
                );
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn keys_have_short_forms() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Account>()).await;
    let account = cluster.node(0).entity::<Account>("ann");
    account.once_for("k")?.reward().await?;
    account.once_for(String::from("k"))?.reward().await?;
    assert_fails(account.once_for("").map(drop), "1 to 255 bytes");
    cluster.advance(SECOND).await;
    assert_eq!(account.balance().await?, 1);
    cluster.advance(10 * SECOND).await;
    assert_eq!(account.balance().await?, 3);
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct Page {
    visits: u64,
}

#[tumen::worker("page", replicated)]
impl Page {
    fn apply(&mut self, visits: u64) {
        self.visits += visits;
    }

    fn visit(&self) -> u64 {
        self.visits
    }
}

#[derive(Default, Serialize, Deserialize)]
struct CountingPage {
    visits: u64,
}

#[tumen::worker("page", replicated)]
impl CountingPage {
    fn apply(&mut self, visits: u64) {
        self.visits += visits;
    }

    async fn visit(&mut self, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, 1)?;
        cx.durable().await?;
        tokio::time::sleep(SECOND).await;
        Ok(self.visits)
    }
}

#[tokio::test]
async fn a_query_that_is_a_handler_of_its_worker_counts_once_through_a_failover() -> Result<()> {
    let cluster =
        TestCluster::new(3).seed(1).start(|node| node.partitions(1).register::<CountingPage>()).await;
    cluster.deploy(|node| node.partitions(1).register::<Page>());
    let caller = cluster.add_node().await;
    cluster.settle().await;
    let page = cluster.node(caller).worker::<Page>("a");
    assert_eq!(page.visit().await?, 1);
    let patient = page.with_options(tumen::CallOptions { within: 60 * SECOND, ..Default::default() });
    let failover = async {
        tokio::time::sleep(SECOND / 2).await;
        cluster.kill(cluster.primary_of("a")).await;
    };
    let (cut_off, ()) = tokio::join!(patient.visit(), failover);
    assert_eq!(cut_off.unwrap_err().changed(), None, "its change is stored, and its reply is not");
    let is_handler = cluster.primary_of("a") != caller;
    assert_eq!(patient.visit().await?, 2 + u64::from(is_handler));
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct Voucher;

#[tumen::entity("voucher")]
impl Voucher {
    fn once_for(&self, customer: u64) -> u64 {
        customer
    }
}

#[tokio::test]
async fn an_entity_keeps_its_own_method_with_the_name_of_a_short_form() -> Result<()> {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.register::<Voucher>()).await;
    assert_eq!(cluster.node(0).entity::<Voucher>("a").once_for(7).await?, 7);
    Ok(())
}
