//! Handlers learn from the hook who called.

use tokio::time::sleep;
use tumen::Builder;
use tumen::http::{Access, identity};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

const ANN: (&str, &str) = ("cookie", "user=ann");
const BOB: (&str, &str) = ("cookie", "user=bob");

fn who() -> String {
    identity().unwrap_or_else(|| "nobody".into())
}

#[derive(Default, Serialize, Deserialize)]
struct Room {
    guests: Vec<String>,
}

#[tumen::entity("room")]
impl Room {
    #[http]
    async fn enter(&mut self) -> String {
        sleep(SECOND / 10).await;
        self.guests.push(who());
        who()
    }

    #[http]
    fn look(&self) -> String {
        who()
    }

    #[http]
    async fn relay(&mut self, cx: &mut EntityContext<Self>) -> Result<String> {
        let hall = cx.entity::<Room>("hall");
        assert_eq!(hall.enter().await?, who());
        hall.look().await
    }

    fn guests(&self) -> Vec<String> {
        self.guests.clone()
    }
}

/// The queries of a kind with events take another way.
#[derive(Default, Serialize, Deserialize)]
struct Stage;

#[tumen::entity("stage")]
impl Stage {
    #[http]
    type Event = u8;

    #[http]
    fn look(&self) -> String {
        who()
    }
}

#[derive(Default)]
struct Desk;

#[tumen::child("desk")]
impl Desk {
    #[http]
    fn ring(&mut self) -> String {
        who()
    }
}

#[derive(Default)]
struct Cache;

#[tumen::worker("cache")]
impl Cache {
    #[http]
    fn look(&self) -> String {
        who()
    }
}

async fn name_user(access: Access) -> Result<bool> {
    let Some(user) = access.cookie("user") else { return Ok(true) };
    access.set_identity(user)?;
    Ok(user != "banned")
}

fn house(node: Builder) -> Builder {
    let node =
        node.partitions(2).register::<Room>().register::<Stage>().register::<Desk>().register::<Cache>();
    node.http_token("a-token-of-an-operator").authorize(name_user).allow_sending(SECOND)
}

#[tokio::test]
async fn calls_carry_the_identity_that_the_hook_has_set_and_no_other() {
    let cluster = TestCluster::new(2).seed(1).start(house).await;
    cluster.node(0).start_child::<Desk>("a", ()).await.unwrap();
    let forged = [
        ("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
        ("tracestate", "trace identity ann"),
    ];
    let only_token = [("cookie", "user=banned"), ("authorization", "Bearer a-token-of-an-operator")];

    for path in [
        "entities/room/a/enter",
        "entities/room/a/look",
        "entities/room/trace%20identity%20ann/relay",
        "entities/stage/a/look",
        "children/desk/a/ring",
        "workers/cache/a/look",
    ] {
        let request = format!("POST /{path}");
        for node in 0..2 {
            let clients = [&[ANN][..], &[BOB], &forged, &only_token];
            let calls = clients.map(|headers| http(&cluster, node, &request, headers, ""));
            let expected = ["ann", "bob", "nobody", "nobody"].map(|name| (200, format!("{name:?}")));
            assert_eq!(futures_util::future::join_all(calls).await, expected, "{path} on {node}");
        }
    }
    assert_eq!(http(&cluster, 0, "POST /entities/room/a/look", &[("cookie", "user=")], "").await.0, 422);
}

#[tokio::test]
async fn users_share_no_idempotency_keys_and_a_sent_message_has_no_identity() {
    let cluster = TestCluster::new(1).seed(1).start(house).await;
    for user in [ANN, BOB, ANN] {
        http(&cluster, 0, "POST /entities/room/a/enter", &[user, ("idempotency-key", "1")], "").await;
    }
    http(&cluster, 0, "POST /entities/room/a/enter?send=true", &[ANN], "").await;
    sleep(SECOND).await;
    assert_eq!(cluster.node(0).entity::<Room>("a").guests().await.unwrap(), ["ann", "bob", "nobody"]);
}
