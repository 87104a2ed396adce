//! The application's own HTTP routes alongside tumen's, tumen's routes in its server, and the roles of tokens.

use std::net::SocketAddr;
use std::path::Path;

use tumen::axum::extract::{ConnectInfo, Path as Segment};
use tumen::axum::routing::{get, post};
use tumen::axum::{Extension, Json, Router};
use tumen::http::Role;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;
use crate::http_client::{HttpClient, http};

#[derive(Default, Serialize, Deserialize)]
struct Counter(u8);

messages! {
    Add(u8) -> u8;
    Total -> u8;
}

impl Entity for Counter {
    const KIND: &'static str = "counter";
}

impl EntityHandler<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, _: &mut EntityContext<Self>) -> Result<u8> {
        self.0 = self.0.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
        Ok(self.0)
    }
}

impl EntityQuery<Total> for Counter {
    fn query(&self, _: Total) -> Result<u8> {
        Ok(self.0)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Tally(u8);

impl Worker for Tally {
    const KIND: &'static str = "tally";
}

impl Replicated for Tally {
    type Change = u8;

    fn apply(&mut self, n: u8) {
        self.0 = n;
    }
}

impl Handle<Add> for Tally {
    async fn handle(&mut self, Add(n): Add, _: &mut Context<Self>) -> Result<u8> {
        Ok(n)
    }
}

impl Query<Total> for Tally {
    fn query(&self, _: Total) -> Result<u8> {
        Ok(self.0)
    }
}

fn application(node: tumen::Builder) -> tumen::Builder {
    node.kv()
        .entity::<Counter>(|e| e.handles_http::<Add>("add").queries_http::<Total>("total"))
        .replicated::<Tally>(|w| w.handles_http::<Add>("add").queries_http::<Total>("total"))
}

async fn add(node: Node, Segment(key): Segment<String>, Json(n): Json<u8>) -> Result<Json<u8>> {
    Ok(Json(node.entity::<Counter>(&key).call(Add(n)).await?))
}

fn page(path: &str) -> Router {
    Router::new().route(path, get(async || "own page"))
}

const JSON: (&str, &str) = ("content-type", "application/json");
const ROLES: [&str; 4] = ["client", "read", "write", "operate"];

/// Gives the node a token for each role, such as `a-token-of-the-role-read`.
fn with_tokens(node: tumen::Builder, dir: &Path) -> tumen::Builder {
    ROLES[..3].iter().fold(node.http_token("a-token-of-the-role-operate"), |node, role| {
        std::fs::write(dir.join(role), format!("a-token-of-the-role-{role}")).unwrap();
        node.set(&format!("http_{role}_token_file"), dir.join(role).to_str().unwrap())
    })
}

/// Returns the roles whose tokens permit a request, with `none` if it needs no token.
async fn permitted(client: &HttpClient, request: &str, body: &'static str) -> String {
    let mut roles = Vec::new();
    let status = client.open(request, &[], body).await.status();
    if status != 401 {
        roles.push("none");
    }
    for role in ROLES {
        let token = format!("Bearer a-token-of-the-role-{role}");
        let status = client.open(request, &[("authorization", &token)], body).await.status();
        assert_ne!(status, 401, "{role}: {request}");
        roles.extend((status != 403).then_some(role));
    }
    roles.join(" ")
}

#[tokio::test]
async fn a_node_that_hands_over_rejects_new_web_sockets() {
    let routes = || Router::new().route("/socket", get(async || "open"));
    let cluster = TestCluster::new(2).seed(1).start(move |node| node.routes(routes())).await;
    let client = HttpClient::of(&cluster);
    let status = async |headers| client.open("GET /socket", headers, "").await.status();
    let upgrade = &[("upgrade", "websocket")][..];
    assert_eq!(status(upgrade).await, 200);

    let node = cluster.node(0);
    let during_stop = async {
        node.stopping().await;
        assert_eq!(status(upgrade).await, 503);
        assert_eq!(status(&[]).await, 200);
    };
    tokio::join!(biased; cluster.stop(0), during_stop);
}

#[tokio::test]
async fn a_handler_takes_the_node_and_returns_its_errors() {
    let routes = Router::new().route("/api/{key}", post(add));
    let cluster =
        TestCluster::new(1).seed(1).start(move |node| application(node).routes(routes.clone())).await;
    assert_eq!(http(&cluster, 0, "POST /api/a", &[JSON], "200").await, (200, "200".into()));
    let (status, body) = http(&cluster, 0, "POST /api/a", &[JSON], "200").await;
    assert!(
        status == 422 && body.contains("the counter is full") && body.contains("\"changed\":false"),
        "{body}"
    );
    let client = HttpClient::of(&cluster);
    assert_eq!(client.send("GET /entities/counter/a", "").await, (200, "200".into()));
    assert!(client.send("GET /", "").await.1.contains("<title>tumen"), "nobody else wants this path");
    let (status, body) = client.send("GET /nothing", "").await;
    assert!(status == 404 && body.contains("there is no route /nothing"), "{body}");
}

#[tokio::test]
async fn the_application_gets_the_root_and_all_paths_that_tumen_leaves() {
    for routes in [page("/").merge(page("/{*rest}")), Router::new().fallback(async || "own page")] {
        let cluster = TestCluster::new(1).seed(1).start(move |node| node.routes(routes.clone())).await;
        let client = HttpClient::of(&cluster);
        for own in ["GET /", "GET /lobby", "GET /cluster/mine"] {
            assert_eq!(client.send(own, "").await, (200, "own page".into()), "{own}");
        }
        for (request, text) in
            [("GET /health", "alive"), ("GET /dashboard", "<title>tumen"), ("GET /console/main.js", "import")]
        {
            assert!(client.send(request, "").await.1.contains(text), "{request}");
        }
    }
}

#[tokio::test]
async fn a_route_on_a_path_of_tumen_is_rejected_at_the_start() {
    let start = |routes| {
        Node::builder("shop", "node-1")
            .memory_only(true)
            .listen("127.0.0.1:0")
            .routes_for(Role::Read, routes)
            .start()
    };
    let routes =
        page("/groups/{id}").merge(page("/dashboard")).route("/events", post(add)).merge(page("/api"));
    assert_fails(start(routes).await, "itself: /dashboard, /events, /groups/{id}; move them");
    assert_fails(start(Router::new().nest_service("/kv", get(async || "own"))).await, "/kv");
}

#[tokio::test]
async fn each_role_permits_its_requests() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let cluster = TestCluster::new(1)
        .seed(1)
        .start(move |node| {
            with_tokens(application(node), &path)
                .routes(page("/open"))
                .routes_for(
                    Role::Operate,
                    Router::new().nest("/staff", Router::new().fallback(async || "secret")),
                )
                .routes_for(Role::Client, page("/members"))
        })
        .await;
    let client = HttpClient::of(&cluster);
    for (request, body, roles) in [
        ("GET /open", "", "none client read write operate"),
        ("GET /", "", "none client read write operate"),
        ("GET /members", "", "client write operate"),
        ("GET /staff/anything", "", "operate"),
        ("POST /entities/counter/a/add", "1", "client write operate"),
        ("POST /entities/counter/a/total", "", "client read write operate"),
        ("POST /entities/counter/total/%61dd", "1", "client write operate"),
        ("GET /entities/counter/a/events", "", "client read write operate"),
        ("GET /entities/counter/events", "", "read write operate"),
        ("GET /entities/counter", "", "read write operate"),
        ("GET /state/entities/counter/events", "", "read write operate"),
        ("POST /workers/tally/a/total", "", "read write operate"),
        ("POST /workers/tally/a/add", "1", "write operate"),
        ("GET /kv/a", "", "read write operate"),
        ("PUT /kv/a", "1", "write operate"),
        ("GET /events", "", "read write operate"),
        ("GET /console/stream", "", "read write operate"),
        ("GET /openapi.json", "", "read write operate"),
        ("POST /partitions/rebalance", "", "operate"),
    ] {
        assert_eq!(permitted(&client, request, body).await, roles, "{request}");
    }
    let reader = [("authorization", "Bearer a-token-of-the-role-read")];
    assert_eq!(http(&cluster, 0, "POST /entities/counter/a/total", &reader, "").await, (200, "3".into()));
}

fn from(address: &str) -> Extension<ConnectInfo<SocketAddr>> {
    Extension(ConnectInfo(address.parse().unwrap()))
}

#[tokio::test]
async fn the_routes_of_tumen_work_under_a_prefix_in_another_server() {
    let cluster = TestCluster::new(1).seed(1).start(application).await;
    let node = cluster.node(0);
    let server = Router::new().route("/api/{key}", post(add)).merge(node.http_routes("/inner/tumen/"));
    let local = HttpClient::with(server.clone().layer(from("127.0.0.1:1")));
    for (request, body, answer) in [
        ("POST /inner/tumen/entities/counter/a%2Fb/add", "7", "7"),
        ("GET /inner/tumen/entities/counter?prefix=a", "", "a/b"),
        ("PUT /inner/tumen/kv/x/y", "stored", ""),
        ("GET /inner/tumen/kv/x/y", "", "stored"),
        ("PUT /inner/tumen/config/a/b", "17", ""),
        ("GET /inner/tumen/config/a/b", "", "17"),
        ("GET /inner/tumen/partitions/partition-3", "", "partition-3"),
        ("GET /inner/tumen/", "", "<title>tumen"),
        ("GET /inner/tumen/console/main.js", "", "import"),
    ] {
        let (status, text) = local.send(request, body).await;
        assert!(status < 300 && text.contains(answer), "{request}: {status} {text}");
    }
    assert_eq!(local.open("GET /inner/tumen", &[], "").await.headers()["location"], "./tumen/");
    assert_eq!(local.send("GET /cluster", "").await.0, 404);

    // Without a token, the node must not rely on the address on which the other server listens.
    for stranger in [server.clone(), server.clone().layer(from("192.0.2.1:1"))] {
        assert_eq!(HttpClient::with(stranger).send("GET /inner/tumen/kv/x/y", "").await.0, 403);
    }
    let reader = HttpClient::with(server.clone().layer(Extension(Role::Read)));
    assert_eq!(reader.send("GET /inner/tumen/kv/x/y", "").await.0, 200);
    assert_eq!(reader.send("PUT /inner/tumen/kv/x/y", "").await.0, 403);

    assert_eq!(local.open("POST /api/a", &[JSON], "1").await.status(), 500);
    let with_node = HttpClient::with(server.layer(Extension(node)));
    assert_eq!(with_node.open("POST /api/a", &[JSON], "1").await.status(), 200);
}

#[tokio::test]
async fn a_sidecar_gets_no_role_from_its_loopback_address() {
    let cluster = TestCluster::new(1).seed(1).start(application).await;
    let status = async |node: usize, client: &str, headers: &[(&str, &str)]| {
        let request = axum::http::Request::get("/tumen/cluster");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let server: Router = cluster.node(node).http_routes("/tumen").layer(from(client));
        let server = hyper_util::service::TowerToHyperService::new(server);
        let request = request.body(axum::body::Body::empty()).unwrap();
        hyper::service::Service::call(&server, request).await.unwrap().status()
    };

    let local = ("host", "localhost:3000");
    for client in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
        assert_eq!(status(0, client, &[local]).await, 200, "{client}");
    }
    assert_eq!(status(0, "127.0.0.6:1", &[local]).await, 403);
    assert_eq!(status(0, "127.0.0.1:1", &[("host", "192.0.2.7:3000")]).await, 403);
    assert_eq!(status(0, "127.0.0.1:1", &[local, ("x-forwarded-proto", "http")]).await, 403);

    // A sidecar that forwards TCP leaves no trace in the request.
    cluster.deploy(|node| application(node).listen(":7100").cookie("a-cookie-that-only-this-test-knows"));
    let pod = cluster.add_node().await;
    assert_eq!(status(pod, "127.0.0.1:1", &[local]).await, 403);
}

#[tokio::test]
async fn tokens_apply_under_a_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let cluster = TestCluster::new(1).seed(1).start(move |node| with_tokens(application(node), &path)).await;
    let client = HttpClient::with(cluster.node(0).http_routes("/kv"));
    for (request, roles) in [
        ("GET /kv/health", "none client read write operate"),
        ("POST /kv/entities/counter/a/total", "client read write operate"),
        ("GET /kv/cluster", "read write operate"),
        ("POST /kv/partitions/rebalance", "operate"),
    ] {
        assert_eq!(permitted(&client, request, "").await, roles, "{request}");
    }
}
