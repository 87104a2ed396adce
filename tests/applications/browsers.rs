//! Origins, the hook that admits clients, and query parameters.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tumen::Builder;
use tumen::http::Access;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;
use crate::http_client::{HttpClient, http};

const PAGE: (&str, &str) = ("origin", "https://shop.example");
const ANN: (&str, &str) = ("cookie", "theme=dark; user=ann");
const OPERATOR: (&str, &str) = ("authorization", "Bearer a-token-of-an-operator");
const ADD: &str = "POST /entities/cart/ann/add";
const WATCH: &str = "GET /entities/cart/ann/events";

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    count: u64,
}

#[tumen::entity("cart")]
impl Cart {
    #[http]
    type Event = u64;

    #[http]
    fn add(&mut self, cx: &mut EntityContext<Self>) -> Result<u64> {
        self.count += 1;
        cx.emit(&self.count)?;
        Ok(self.count)
    }

    #[http]
    fn ship(
        &self,
        host: std::net::IpAddr,
        note: Option<String>,
        #[default] fast: bool,
        to: String,
    ) -> String {
        format!("{host} {note:?} {fast} {to}")
    }
}

#[derive(Default)]
struct Desk;

#[tumen::child("desk")]
impl Desk {
    #[http]
    fn ring(&mut self) {}
}

#[derive(Default)]
struct Cache;

#[tumen::worker("cache")]
impl Cache {
    #[http]
    fn warm_up(&mut self) {}
}

fn shop(node: Builder) -> Builder {
    node.partitions(2).register::<Cart>().register::<Desk>().register::<Cache>()
}

async fn is_own(access: Access) -> Result<bool> {
    match access.cookie("user").or(access.header("authorization").and_then(|it| it.strip_prefix("Bearer "))) {
        Some("panic") => panic!("a secret"),
        Some("hang") => std::future::pending().await,
        Some("all") => Ok(true),
        user => Ok(user == Some(access.key()) && access.node().cluster_config().value("closed")?.is_none()),
    }
}

fn guarded(node: Builder) -> Builder {
    shop(node).http_token("a-token-of-an-operator").allow_origins([PAGE.1]).authorize(is_own)
}

/// Returns the status, with ` cors` if a page may read the response.
async fn outcome(cluster: &TestCluster, request: &str, headers: &[(&str, &str)]) -> String {
    let response = HttpClient::of(cluster).open(request, headers, "").await;
    let is_shared = response.headers().contains_key("access-control-allow-origin");
    format!("{}{}", response.status().as_u16(), if is_shared { " cors" } else { "" })
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn hook_and_origins_open_only_the_messages_and_events_that_they_allow() {
    let cluster = TestCluster::new(1).seed(1).start(guarded).await;
    cluster.node(0).start_child::<Desk>("ann", ()).await.unwrap();
    for own in [ADD, WATCH, "POST /workers/cache/ann/warm_up", "POST /children/desk/ann/ring"] {
        for (headers, expected) in [
            (&[ANN, PAGE][..], "200 cors"),
            (&[ANN], "200"),
            (&[OPERATOR], "200"),
            (&[("authorization", "Bearer ann")], "200"),
            (&[ANN, ("origin", "https://proxied.example"), ("sec-fetch-site", "same-origin")], "200"),
            (&[PAGE], "403 cors"),
            (&[("cookie", "user=bob"), PAGE], "403 cors"),
            (&[("cookie", "user=ann; user=bob")], "403"),
            (&[ANN, ("origin", "https://shop.example.other.example")], "403"),
            (&[ANN, ("origin", "null")], "403"),
            (&[ANN, ("sec-fetch-site", "same-site")], "403"),
        ] {
            assert_eq!(outcome(&cluster, own, headers).await, expected, "{own} {headers:?}");
        }
        assert_eq!(outcome(&cluster, &own.replace("ann", "%61nn"), &[ANN]).await, "200");
        assert_eq!(outcome(&cluster, &own.replace("ann", "ann%2F..%2Fbob"), &[ANN]).await, "403");
        let (method, path) = own.split_once(' ').unwrap();
        let preflight = [PAGE, ("access-control-request-method", method)];
        assert_eq!(outcome(&cluster, &format!("OPTIONS {path}"), &preflight).await, "200 cors");
    }
    for line in include_str!("../../src/http/openapi/operations.txt").lines().skip(1) {
        let request = line.split(" |").next().unwrap().replace("{kind}", "cart").replace(['{', '}'], "");
        let expected = if ["GET /health", "GET /ready", "GET /cluster/address"].contains(&&*request) {
            "200"
        } else {
            "401"
        };
        assert_eq!(outcome(&cluster, &request, &[PAGE, ("cookie", "user=all")]).await, expected, "{request}");
    }
}

#[tokio::test]
async fn a_node_without_a_token_stays_closed_to_pages_until_it_lists_them() {
    let closed = TestCluster::new(1).seed(1).start(shop).await;
    assert_eq!(outcome(&closed, ADD, &[PAGE]).await, "403");
    let listed = TestCluster::new(1).seed(1).start(|node| shop(node).allow_origins([PAGE.1])).await;
    assert_eq!(outcome(&listed, ADD, &[PAGE]).await, "200 cors");
    assert_eq!(outcome(&listed, "PUT /kv/a", &[PAGE]).await, "403");
    let hooked = TestCluster::new(1).seed(1).start(|node| shop(node).authorize(is_own)).await;
    assert_eq!(outcome(&hooked, ADD, &[]).await, "403");
    assert_eq!(outcome(&hooked, ADD, &[ANN]).await, "200");
    for wrong in
        ["*", "null", "shop.example", "https://*.example", "https://a.example/", "https://a.example:443"]
    {
        assert_fails(Node::builder("shop", "a").allow_origins([wrong]).start().await, "is not an origin");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_hook_closes_the_routes_of_operators_on_a_node_without_a_token() {
    let cluster = TestCluster::new(1).seed(1).start(|node| shop(node).authorize(is_own)).await;
    for line in include_str!("../../src/http/openapi/operations.txt").lines().skip(1) {
        let request = line.split(" |").next().unwrap().replace("{kind}", "cart").replace(['{', '}'], "");
        let expected = if ["GET /health", "GET /ready", "GET /cluster/address"].contains(&&*request) {
            "200"
        } else {
            "403"
        };
        assert_eq!(outcome(&cluster, &request, &[("cookie", "user=all")]).await, expected, "{request}");
    }
}

#[tokio::test]
async fn expired_tokens_of_users_lock_nobody_out() {
    const LONG: &str = "a-token-that-is-too-long-to-guess-at";
    // The expired tokens have the length of the long one, so they count as guesses at it.
    for token in ["a-token-of-an-operator", LONG] {
        let cluster = TestCluster::new(1)
            .seed(1)
            .start(move |node| shop(node).http_token(token).authorize(is_own))
            .await;
        // The counts belong to the routes of one client.
        let client = HttpClient::of(&cluster);
        let status = async |request: &str, token: &str| {
            let header = format!("Bearer {token}");
            client.open(request, &[("authorization", header.as_str())], "").await.status().as_u16()
        };

        for user in 0..30 {
            let expired = format!("{user:0width$}", width = LONG.len());
            assert_eq!(status(ADD, &expired).await, 403);
            assert!(matches!(status("GET /cluster", &expired).await, 401 | 429));
        }

        assert_eq!(status("GET /cluster", token).await, 200);
        assert_eq!(status(ADD, token).await, 200);
        assert_eq!(status(ADD, "ann").await, 200);
    }
}

#[tokio::test]
async fn wrong_tokens_on_the_routes_of_users_lock_only_those() {
    let cluster = TestCluster::new(1).seed(1).start(guarded).await;
    let client = HttpClient::of(&cluster);
    for user in 0..30 {
        let expired = format!("Bearer {user:022}");
        assert_eq!(expired.len(), OPERATOR.1.len());
        for request in [ADD, WATCH, &format!("{ADD}?send=true")] {
            assert_eq!(client.open(request, &[("authorization", expired.as_str())], "").await.status(), 403);
        }
    }

    assert_eq!(client.open("GET /cluster", &[OPERATOR], "").await.status(), 200);
    assert_eq!(client.open(ADD, &[ANN], "").await.status(), 200);
    assert_eq!(client.open(ADD, &[OPERATOR], "").await.status(), 403, "guessing stays limited");
}

#[tokio::test]
async fn under_a_hook_sending_has_to_be_allowed() {
    let closed = TestCluster::new(1).seed(1).start(guarded).await;
    for query in ["send=true", "s%65nd=true", "delay_ms=1&send=true"] {
        let request = format!("{ADD}?{query}");
        assert_eq!(outcome(&closed, &request, &[ANN]).await, "403", "{query}");
        assert_eq!(outcome(&closed, &request, &[OPERATOR]).await, "202", "{query}");
    }

    let open =
        TestCluster::new(1).seed(1).start(|node| guarded(node).allow_sending(Duration::from_secs(1))).await;
    let longest = format!("{ADD}?send=true&delay_ms=1000");
    assert_eq!(outcome(&open, &longest, &[ANN]).await, "202");
    assert_eq!(outcome(&open, &longest, &[("cookie", "user=bob")]).await, "403");
    assert_eq!(outcome(&open, &format!("{ADD}?send=true&delay_ms=1001"), &[ANN]).await, "403");
}

#[tokio::test]
async fn a_hook_that_fails_admits_nobody_and_one_that_changes_its_mind_ends_the_stream() {
    let cluster = TestCluster::new(1).seed(1).start(guarded).await;
    for cookie in ["user=panic", "user=hang"] {
        let (status, body) = http(&cluster, 0, ADD, &[("cookie", cookie)], "").await;
        assert!(status == 503 && !body.contains("secret"), "{status} {body}");
        let (status, body) = http(&cluster, 0, WATCH, &[("cookie", cookie)], "").await;
        assert!(status == 200 && body.starts_with("event: failed"), "{status} {body}");
    }
    assert_eq!(http(&cluster, 0, ADD, &[ANN], "").await.1, "1");
    let response = HttpClient::of(&cluster).open(WATCH, &[ANN], "").await;
    let mut end = response.into_body().into_data_stream().count();
    assert!(timeout(Duration::from_secs(40), &mut end).await.is_err());
    cluster.node(0).cluster_config().set("closed", true).await.unwrap();
    timeout(Duration::from_secs(30), end).await.unwrap();
}

#[tokio::test]
async fn every_unknown_parameter_but_the_cache_buster_is_rejected() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    for (request, names, known) in [
        (
            ADD,
            "delay delayMs amp;delay_ms d%65lay Send Idempotency-Key utm_source shard_key %zz _a",
            "send, delay_ms",
        ),
        ("POST /workers/cache/a/warm_up", "delay", "send, delay_ms"),
        (WATCH, "last_event_id lastEventID Last-Event-ID afer", "after, lastEventId"),
        ("PUT /kv/a/b", "if_match", "none"),
        ("GET /ready", "replica probe", "replicas, actors, arbiter"),
        ("GET /plan", "remvoe lastEventId", "add, remove"),
        ("POST /state", "dry_run", "none"),
        ("POST /backup/kinds/cart", "partition", "restore, partitions"),
    ] {
        for name in names.split(' ') {
            let (status, body) = http(&cluster, 0, &format!("{request}?_=1&{name}=60000"), &[], "").await;
            assert_eq!(status, 400, "{request} {name}: {body}");
            assert!(body.contains(&format!("it takes {known}")), "{request} {name}: {body}");
        }
    }

    assert_eq!(outcome(&cluster, &format!("{ADD}?send=true&&delay_ms=60000&_=1"), &[]).await, "202");
    assert_eq!(outcome(&cluster, &format!("{WATCH}?_=1&_=2"), &[]).await, "200");
    sleep(Duration::from_secs(1)).await;
    assert_eq!(http(&cluster, 0, &format!("{ADD}?_=1"), &[], "").await.1, "1");
}

#[tokio::test]
async fn all_routes_read_repeats_and_stray_percent_signs_alike() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    let get = async |path: &str| http(&cluster, 0, &format!("GET {path}"), &[], "").await;
    for key in ["%25zz1", "%25zz2", "other"] {
        assert_eq!(outcome(&cluster, &format!("POST /entities/cart/{key}/add"), &[]).await, "200");
        assert_eq!(http(&cluster, 0, &format!("PUT /meta/{key}"), &[], "1").await.0 / 100, 2);
    }

    for list in ["/entities/cart", "/meta"] {
        for (query, count) in [("prefix=%zz", 2), ("prefix=%25zz&limit=1", 1)] {
            let (status, body) = get(&format!("{list}?{query}")).await;
            assert_eq!(status, 200, "{list}?{query}: {body}");
            // The cursor of the next page may repeat a key.
            let listed = ["%zz1", "%zz2"].iter().filter(|key| body.contains(**key)).count();
            assert_eq!(listed, count, "{list}?{query}: {body}");
        }
        assert_eq!(get(&format!("{list}?limit=five")).await.0, 400);
    }

    for (path, error) in [
        ("/partitions/key?key=a&key=b", "key is given twice"),
        ("/meta?limit=1&limit=1", "limit is given twice"),
        ("/partitions?group=names&group=users", "group is given twice"),
        ("/partitions?group=all", "group: unknown variant `all`, expected `users` or `names`"),
        ("/partitions?lost", "lost: provided string was not `true` or `false`"),
        ("/plan?add=-1", "add: invalid digit"),
    ] {
        let (status, body) = get(path).await;
        assert_eq!(status, 400, "{path}");
        assert!(body.contains(error), "{path}: {body}");
    }
}

#[tokio::test]
async fn streams_pass_proxies_and_resume_from_a_parameter() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    let client = HttpClient::of(&cluster);
    let read = async |request: &str, headers: &[(&str, &str)]| {
        let response = client.open(request, headers, "").await;
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        let chunks = response.into_body().into_data_stream().take_until(sleep(Duration::from_secs(1)));
        let text: String = chunks.map(|it| String::from_utf8(it.unwrap().into()).unwrap()).collect().await;
        text.lines().filter_map(|line| line.strip_prefix("id: ")).map(str::to_owned).collect::<Vec<_>>()
    };
    for key in ["a", "b", "c"] {
        client.send(ADD, "").await;
        client.send(&format!("PUT /config/{key}"), "1").await;
    }
    for stream in [&format!("{WATCH}?after=0"), "GET /events?from=1", "GET /config?watch=true"] {
        let ids = read(&format!("{stream}&lastEventId="), &[]).await;
        let resumed = format!("{stream}&lastEventId={}", ids[0]);
        assert_eq!(read(&resumed, &[]).await[0], ids[1], "{stream}");
        assert_eq!(read(&resumed, &[("last-event-id", &ids[1])]).await[0], ids[2], "{stream}");
    }
}

#[tokio::test]
async fn the_description_has_ids_required_fields_and_the_status_of_a_send() {
    let cluster = TestCluster::new(1).seed(1).start(shop).await;
    let api: Value = serde_json::from_str(&http(&cluster, 0, "GET /openapi.json", &[], "").await.1).unwrap();
    let mut ids = BTreeSet::new();
    for operation in
        api["paths"].as_object().unwrap().values().flat_map(|it| it.as_object().unwrap().values())
    {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{operation}");
    }
    assert!(
        ids.is_superset(&["cartAdd", "cartEvents", "deskRing", "cacheWarmUp", "getKvByKey"].into()),
        "{ids:?}"
    );
    let [add, ship] =
        ["add", "ship"].map(|name| &api["paths"][format!("/entities/cart/{{key}}/{name}")]["post"]);
    assert!(add["responses"]["202"].is_object() && ship["responses"]["202"].is_null());
    assert!(add["requestBody"]["required"] == false && ship["requestBody"]["required"] == true);
    assert_eq!(
        ship["requestBody"]["content"]["application/json"]["schema"]["required"],
        json!(["host", "to"])
    );
}
