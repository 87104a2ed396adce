//! `tumen entity` against an application, also when tumen's routes are part of its own server.

use std::net::SocketAddr;

use serde_json::Value;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::own_process;

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: i8,
}

#[derive(Serialize, Deserialize)]
struct Add(i8);

impl Message for Add {
    type Reply = i8;
}

#[derive(Serialize, Deserialize)]
struct Total;

impl Message for Total {
    type Reply = i8;
}

impl Entity for Counter {
    const KIND: &'static str = "counter";
}

impl EntityHandler<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, _: &mut EntityContext<Self>) -> Result<i8> {
        self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
        Ok(self.total)
    }
}

impl EntityQuery<Total> for Counter {
    fn query(&self, _: Total) -> Result<i8> {
        Ok(self.total)
    }
}

/// Starts a node without an HTTP port. Returns it with the URL of its routes in another server.
async fn start() -> (Node, String) {
    let builder = Node::builder("shop", "node-1").listen("127.0.0.1:0").partitions(4);
    let builder = builder.entity::<Counter>(|e| e.handles_http::<Add>("add").queries_http::<Total>("total"));
    let node = builder.start().await.unwrap();
    node.ready().await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/tumen", listener.local_addr().unwrap());
    let routes = node.http_routes("/tumen").into_make_service_with_connect_info::<SocketAddr>();
    tokio::spawn(axum::serve(listener, routes).into_future());
    (node, url)
}

/// Returns the command's stdout, or its stderr if it failed.
fn entity(url: &str, line: &str) -> Result<String, String> {
    let output = bare().arg("entity").args(line.split(' ')).args(["--http", url]).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim_end().to_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn entities_are_called_listed_read_and_deleted() {
    if own_process::has_passed() {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_node, url) = runtime.block_on(start());
    for (line, printed) in [
        ("call counter a/b add 100", "100"),
        ("call counter c add -2 --idempotency-key once", "-2"),
        ("call counter c add -2 --idempotency-key once", "-2"),
        ("call counter d\u{1b}[2J add 1", "1"),
        ("call counter c total", "-2"),
        ("get counter a/b", r#"{"total":100}"#),
        ("list", "KIND     ENTITIES\ncounter  3"),
        ("list counter", "a/b\nc\n\"d\\u{1b}[2J\""),
        ("list counter --prefix a/", "a/b"),
        ("list counter --after a/b --limit 1 --json", r#"{"keys":["c"],"more":true}"#),
        ("delete counter c --force", "Deleted \"counter/c\"."),
    ] {
        assert_eq!(entity(&url, line).as_deref(), Ok(printed), "{line}");
    }
    for (line, error) in [
        ("call counter a/b add 100", "the counter is full"),
        ("call counter a/b add {", "no valid \"add\""),
        ("call counter a/b ad", "[\"add\", \"total\"]"),
        ("call counter a/b add --file missing.json", "missing.json"),
        ("get counter c", "no counter is stored"),
        ("list cart", "no kind of entity \"cart\""),
        ("delete counter a/b", "--force"),
    ] {
        let why = entity(&url, line).unwrap_err();
        assert!(why.contains(error), "{line}: {why}");
    }
    let shown: Value = serde_json::from_str(&entity(&url, "show counter a/b").unwrap()).unwrap();
    assert_eq!((&shown["node"], &shown["state"]["total"]), (&"node-1".into(), &100.into()));
}
