//! A program without a token or a hook, behind the manual's line for nginx.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use tumen::axum::{Router, routing::get};
use tumen::http::Role;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::raw_http::ask;
use tumen_harness::{PATIENCE, hosts, wait_until};

/// It listens on port 8000, and forwards to port 8101 with nginx's defaults.
const CONFIGURATION: &str = include_str!("../../web/nginx.conf");

/// Requests with their bodies. Each succeeds with the token, in this order.
const REQUESTS: [(&str, &str, &str); 10] = [
    ("POST", "/entities/account/ann/deposit", r#"{"amount": 1000000}"#),
    ("POST", "/entities/account/ann/balance", "{}"),
    ("GET", "/indexes/account/by_balance?value=1000000", ""),
    ("PUT", "/kv/a", "1"),
    ("GET", "/kv/a", ""),
    ("DELETE", "/kv/a", ""),
    ("GET", "/metrics", ""),
    ("GET", "/openapi.json", ""),
    ("GET", "/partitions", ""),
    ("GET", "/api/report", ""),
];

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: u64,
}

#[tumen::entity("account")]
impl Account {
    #[http]
    type Event = u64;

    #[http]
    fn deposit(&mut self, amount: u64) {
        self.cents += amount;
    }

    #[http]
    fn balance(&self) -> u64 {
        self.cents
    }

    #[index]
    #[http]
    fn by_balance(&self) -> u64 {
        self.cents
    }
}

#[test]
#[ignore = "needs namespaces and nginx: .ci/full hosts runs it"]
fn a_visitor_gets_only_the_probes_and_the_public_routes() {
    if hosts::has_passed() {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let folder = tempfile::tempdir().unwrap();
    let state_dir = folder.path().join("state");
    let builder = Node::builder("shop", "node-1").memory_only(true).http("127.0.0.1:8101");
    let builder = builder
        .set("state_dir", state_dir.to_str().unwrap())
        .kv()
        .register::<Account>()
        .routes(Router::new().route("/api/welcome", get("welcome")))
        .routes_for(Role::Read, Router::new().route("/api/report", get("report")));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(builder.start()).unwrap();
    runtime.block_on(node.ready()).unwrap();

    fs::write(folder.path().join("nginx.conf"), CONFIGURATION).unwrap();
    let mut nginx = Command::new("nginx");
    let mut nginx =
        nginx.arg("-p").arg(folder.path()).args(["-e", "error.log", "-c", "nginx.conf"]).spawn().unwrap();
    let proxy: SocketAddr = "127.0.0.1:8000".parse().unwrap();
    wait_until("nginx listens", PATIENCE, || TcpStream::connect(proxy).map_err(|err| err.to_string()));

    for (method, path, body) in REQUESTS.into_iter().chain([("GET", "/entities/account/ann/events", "")]) {
        assert_eq!(ask(proxy, method, path, "", body.as_bytes()).status, 401, "{method} {path}");
    }
    for path in ["/health", "/ready", "/api/welcome"] {
        assert_eq!(ask(proxy, "GET", path, "", b"").status, 200, "{path}");
    }
    let account = node.entity::<Account>("ann");
    assert_eq!(runtime.block_on(async { account.balance().await }).unwrap(), 0);

    let token = bare().env("TUMEN_STATE_DIR", state_dir).arg("token").output().unwrap().stdout;
    let authorization = format!("authorization: Bearer {}\r\n", String::from_utf8(token).unwrap().trim());
    for (method, path, body) in REQUESTS {
        let response = ask(proxy, method, path, &authorization, body.as_bytes());
        assert!(response.status < 300, "{method} {path}: {}", response.text());
    }
    assert_eq!(runtime.block_on(async { account.balance().await }).unwrap(), 1_000_000);

    nginx.kill().unwrap();
    nginx.wait().unwrap();
}
