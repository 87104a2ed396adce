//! Handlers learn from the hook or from the application's code who called.

use tokio::time::sleep;
use tumen::axum::Router;
use tumen::axum::extract::Request;
use tumen::axum::middleware::{Next, from_fn};
use tumen::axum::routing::get;
use tumen::http::{Access, identity, with_identity};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};
use tumen_core::call_header::WITH_HEADER;
use tumen_core::fields::{Field, Unknown};
use tumen_core::names::Name;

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

#[tokio::test]
async fn own_routes_and_code_set_the_identity_of_their_calls() {
    let log_in = async |request: Request, next: Next| with_identity("ann", next.run(request)).unwrap().await;
    let relay = async |node: Node| node.entity::<Room>("a").relay().await;
    let routes = Router::new().route("/api/who", get(relay)).layer(from_fn(log_in));
    let cluster = TestCluster::new(2).seed(1).start(move |node| house(node).routes(routes.clone())).await;
    cluster.node(0).start_child::<Desk>("a", ()).await.unwrap();

    for number in 0..2 {
        assert_eq!(http(&cluster, number, "GET /api/who", &[], "").await, (200, "ann".into()));

        let desk = cluster.node(number).child::<Desk>("a");
        let cache = cluster.node(number).worker::<Cache>("a");
        assert_eq!(with_identity("bob", desk.ring()).unwrap().await.unwrap(), "bob");
        let inner = with_identity("bob", cache.look()).unwrap();
        assert_eq!(with_identity("ann", inner).unwrap().await.unwrap(), "bob");
        assert_eq!(desk.ring().await.unwrap(), "nobody");
    }
    assert!(with_identity("", async {}).is_err());
    assert!(with_identity(&"a".repeat(4097), async {}).is_err());
}

#[tokio::test]
async fn an_identity_from_code_has_the_same_idempotency_keys_as_over_http() {
    let cluster = TestCluster::new(1).seed(1).start(house).await;
    let room = cluster.node(0).entity::<Room>("a");
    let options =
        CallOptions { idempotency_key: Some(IdempotencyKey::new("1").unwrap()), ..CallOptions::default() };
    for user in ["ann", "bob", "ann"] {
        let call = room.call_with(Room::MESSAGES.enter(), options);
        assert_eq!(with_identity(user, call).unwrap().await.unwrap(), user);
    }
    let repeated =
        http(&cluster, 0, "POST /entities/room/a/enter", &[BOB, ("idempotency-key", "1")], "").await;
    assert_eq!(repeated.0, 200);
    assert_eq!(room.guests().await.unwrap(), ["ann", "bob"]);
}

#[tokio::test]
async fn a_call_with_an_unknown_required_field_is_rejected_by_name() {
    let cluster = TestCluster::new(2).seed(1).start(house).await;
    cluster.node(0).start_child::<Desk>("a", ()).await.unwrap();
    let name = Name::new("a").unwrap();
    let mut header = bytes::BytesMut::new();
    Field::required(127, "tenant").put(b"acme", &mut header);
    Unknown::NONE.end_list(&mut header);

    for number in 0..2 {
        let node = cluster.node(number);
        node.child::<Desk>("a").ring().await.unwrap();
        let names = node.runtime().names();
        let call =
            names.call_to((&name).into(), WITH_HEADER, header.clone().freeze(), CallOptions::default());
        let refusal = call.await.unwrap().unwrap_err().to_string();
        assert!(refusal.contains("required field \"tenant\""), "{refusal}");
    }
}
