//! `tumen entity` against an application, also when tumen's routes are part of its own server.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;

use serde_json::Value;
use tumen::entity::EntityEvents;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::raw_http::PATIENCE;
use tumen_harness::{check, own_process, wait_until};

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

impl EntityEvents for Counter {
    type Event = i8;
}

impl EntityHandler<Add> for Counter {
    async fn handle(&mut self, Add(n): Add, cx: &mut EntityContext<Self>) -> Result<i8> {
        if n == 0 {
            return Err(Error::failed("a sent message waits for its next attempt"));
        }
        self.total = self.total.checked_add(n).ok_or_else(|| Error::rejected("the counter is full"))?;
        cx.emit(&self.total)?;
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
    let builder = Node::builder("shop", "node-1").memory_only(true).listen("127.0.0.1:0").partitions(4);
    let builder = builder
        .entity::<Counter>(|e| e.handles_http::<Add>("add").queries_http::<Total>("total").events_http());
    let node = builder.set("http_open", "true").start().await.unwrap();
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
        ("delete counter c --force --yes", "Deleted \"counter/c\"."),
    ] {
        assert_eq!(entity(&url, line).as_deref(), Ok(printed), "{line}");
    }
    for (line, error) in [
        ("call counter a/b add 100", "the counter is full"),
        ("call counter a/b add {", "not a valid \"add\""),
        ("call counter a/b ad", "[\"add\", \"total\"]"),
        ("call counter a/b add --file missing.json", "missing.json"),
        ("get counter c", "no counter is stored"),
        ("list cart", "no kind of entity \"cart\""),
        ("delete counter a/b --yes", "--force"),
    ] {
        let reason = entity(&url, line).unwrap_err();
        assert!(reason.contains(error), "{line}: {reason}");
    }
    let shown: Value = serde_json::from_str(&entity(&url, "show counter a/b").unwrap()).unwrap();
    assert_eq!((&shown["node"], &shown["state"]["total"]), (&"node-1".into(), &100.into()));
}

#[test]
fn a_sent_message_is_handled_or_waits() {
    if own_process::has_passed() {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_node, url) = runtime.block_on(start());
    assert_eq!(
        entity(&url, "call counter a add 1 --send --delay 1h").as_deref(),
        Ok("The message is stored.")
    );
    assert_eq!(entity(&url, "call counter a add 2 --send --json").as_deref(), Ok(r#"{"stored":true}"#));
    entity(&url, "call counter a add 0 --send").unwrap();
    wait_until("one message is not due, one is handled, and one waits", PATIENCE, || {
        let shown: Value = serde_json::from_str(&entity(&url, "show counter a")?).unwrap();
        check(shown["state"]["total"] == 2 && shown["waiting_messages"] == 1, || shown.to_string())
    });
    assert!(entity(&url, "call counter a total --send").unwrap_err().contains("messages that change"));
}

#[test]
fn a_watch_misses_and_repeats_nothing_when_its_connection_fails() {
    if own_process::has_passed() {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (node, url) = runtime.block_on(start());
    let add = || runtime.block_on(node.entity::<Counter>("a").call(Add(1))).unwrap();
    // The watch has a server of its own. The end of its runtime closes its connections.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let serve = || {
        let server = tokio::runtime::Runtime::new().unwrap();
        let listener = listener.try_clone().unwrap();
        let routes = node.http_routes("/tumen").into_make_service_with_connect_info::<SocketAddr>();
        server
            .spawn(async { axum::serve(tokio::net::TcpListener::from_std(listener).unwrap(), routes).await });
        server
    };
    add();
    let mut server = serve();
    let address = format!("{}/tumen", listener.local_addr().unwrap());
    let mut command = bare();
    command.args(["entity", "watch", "counter", "a", "--json", "--count", "3", "--http", &address]);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(watch.stderr.take().unwrap()).lines();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(notes.next().unwrap().unwrap().contains("watching the events after 1-"));
    // The first failure comes before any event.
    let mut ids = Vec::new();
    for total in 2..=4 {
        drop(server);
        assert_eq!(add(), total);
        server = serve();
        let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
        assert_eq!(line["event"], total);
        ids.push(line["id"].as_str().unwrap().to_owned());
    }
    assert!(watch.wait().unwrap().success());
    assert_eq!(
        entity(&url, &format!("watch counter a --after {} --count 1", ids[1])),
        Ok(format!("{} 4", ids[2]))
    );
    assert!(entity(&url, "watch counter a --after 0 --count 1").unwrap().ends_with(" 1"));
    assert!(entity(&url, "watch counter a --after x").unwrap_err().contains("expected the id of an event"));
    assert!(entity(&url, "watch cart a").unwrap_err().contains("no events over HTTP"));
}
