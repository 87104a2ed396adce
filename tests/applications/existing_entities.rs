//! Messages that never create their entity.

use tokio::time::sleep;
use tumen::Builder;
use tumen::entity::Returned;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    points: u64,
}

#[tumen::entity("customer")]
impl Customer {
    #[http]
    fn add(&mut self, points: u64) -> u64 {
        self.points += points;
        self.points
    }

    #[http]
    fn greet(&mut self) {}

    #[http]
    fn points(&self) -> u64 {
        self.points
    }

    async fn leave(&mut self, cx: &mut EntityContext<Self>) {
        sleep(SECOND / 10).await;
        cx.delete();
    }

    fn give_later(&mut self, cx: &mut EntityContext<Self>, to: String, points: u64) -> Result<()> {
        self.points -= points;
        cx.send_to_existing::<Self>(&to).greet()?;
        cx.send_to_existing_after::<Self>(to, SECOND).add(points)
    }

    #[returned(Self::add)]
    fn take_back(&mut self, points: u64, returned: Returned) {
        assert!(matches!(returned.error(), Error::NoSuchEntity), "{returned:?}");
        self.points += points;
    }

    async fn visit(&mut self, cx: &mut EntityContext<Self>, other: String) -> Result<()> {
        cx.existing_entity::<Self>(other).greet().await
    }
}

fn shop(node: Builder) -> Builder {
    node.partitions(2).register::<Customer>()
}

async fn customers(node: &Node) -> Vec<String> {
    node.entities::<Customer>().keys("", "", 10).await.unwrap()
}

#[track_caller]
fn assert_missing<T: std::fmt::Debug>(result: Result<T>) {
    let reason = result.unwrap_err();
    assert!(matches!(reason, Error::NoSuchEntity), "{reason:?}");
}

#[tokio::test]
async fn a_call_that_waits_behind_a_deletion_revives_nothing() {
    let cluster = TestCluster::new(2).seed(1).start(shop).await;
    let node = cluster.node(1 - cluster.primary_of("ann"));
    let ann = node.existing_entity::<Customer>("ann");
    assert_missing(ann.points().await);
    assert_missing(ann.replica(SECOND).points().await);
    assert_missing(ann.once_for("bonus").unwrap().add(5).await);

    node.entity::<Customer>("ann").greet().await.unwrap();
    for _ in 0..2 {
        assert_eq!(ann.once_for("bonus").unwrap().add(5).await.unwrap(), 5);
    }
    assert_eq!(ann.points().await.unwrap(), 5);
    // The error of an inner call doesn't say that the outer entity is missing.
    assert_eq!(ann.visit("bob".into()).await.unwrap_err().code(), "rejected");

    let (left, late) = tokio::join!(ann.leave(), async {
        sleep(SECOND / 20).await;
        ann.add(1).await
    });
    left.unwrap();
    assert_missing(late);
    assert_eq!(customers(&node).await, [""; 0]);
}

#[tokio::test]
async fn a_sent_message_returns_or_is_dropped() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    let node = cluster.node(0);
    let customer = |key: &str| node.entity::<Customer>(key);
    for key in ["ann", "bob", "eve"] {
        customer(key).add(100).await.unwrap();
    }

    for (from, to) in [("ann", "bob"), ("ann", "eve"), ("ann", "nobody"), ("eve", "eve")] {
        customer(from).give_later(to.into(), 10).await.unwrap();
    }
    for key in ["bob", "eve"] {
        node.existing_entity::<Customer>(key).sender_after(SECOND).add(1).await.unwrap();
    }
    customer("eve").leave().await.unwrap();
    sleep(3 * SECOND).await;

    assert_eq!(customers(&node).await, ["ann", "bob"]);
    assert_eq!(customer("ann").points().await.unwrap(), 90);
    assert_eq!(customer("bob").points().await.unwrap(), 111);
    let (_, backlog) = http(&cluster, 0, "GET /cluster/messages", &[], "").await;
    let backlog: serde_json::Value = backlog.parse().unwrap();
    assert!(backlog["waiting"] == 0 && backlog["dead"] == 0, "{backlog}");
}

#[tokio::test]
async fn the_route_has_the_condition_and_obeys_the_hook() {
    let guarded =
        |node| shop(node).allow_sending(SECOND).authorize(|access| async move { Ok(access.key() != "eve") });
    let cluster = TestCluster::new(1).seed(1).start(guarded).await;

    for (path, status, text) in [
        ("ann/greet", 200, "null"),
        ("ann/greet/if-exists", 200, "null"),
        ("ann/points/if-exists", 200, "0"),
        ("bob/greet/if-exists", 404, "no_such_entity"),
        ("bob/points/if-exists", 404, "no_such_entity"),
        ("bob/greet/if-exists?send=true", 202, ""),
        ("bob/greet?if_exists=true", 400, "has no parameter"),
        ("eve/greet/if-exists", 403, "forbidden"),
    ] {
        let response = http(&cluster, 0, &format!("POST /entities/customer/{path}"), &[], "").await;
        assert!(response.0 == status && response.1.contains(text), "{path}: {response:?}");
    }
    sleep(SECOND).await;
    assert_eq!(customers(&cluster.node(0)).await, ["ann"]);
}
