//! A handler that blocks its thread, and streams that fill the port, harm no other request.

use std::convert::Infallible;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use futures_util::stream;
use tokio::runtime::Runtime;
use tumen::axum::Router;
use tumen::axum::body::Body;
use tumen::axum::response::sse::{Event, Sse};
use tumen::axum::routing::{any, get};
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::{PATIENCE, ask, read_answer};

/// The handler synchronizes with the test here when it begins, and again before it returns.
static MEETING: Barrier = Barrier::new(2);

#[derive(Default)]
struct Parser;

#[tumen::child("parser")]
impl Parser {
    #[http]
    async fn block(&mut self) {
        // The thread that polls the timers continues this handler, while all others sleep.
        tokio::time::sleep(Duration::from_millis(30)).await;
        MEETING.wait();
        MEETING.wait();
    }

    #[http]
    fn ping(&mut self) {}
}

fn start(routes: Router) -> (Runtime, Node) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(8).enable_all().build().unwrap();
    let builder = Node::builder("web", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .partitions(2);
    let builder =
        builder.set("http_connections", "32").set("lease", "5s").register::<Parser>().routes(routes);
    let node = runtime.block_on(builder.start()).unwrap();
    runtime.block_on(node.ready()).unwrap();
    (runtime, node)
}

fn open(to: SocketAddr, request: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("{request} HTTP/1.1\r\nhost: {to}\r\n\r\n").as_bytes()).unwrap();
    BufReader::new(stream)
}

fn open_stream(to: SocketAddr, request: &str) -> BufReader<TcpStream> {
    let mut stream = open(to, request);
    assert_eq!(read_answer(&mut stream, true).status, 200);
    stream
}

fn wait_for_health(node: &Node, is_full: bool) {
    let begun = Instant::now();
    while node.health().reasons.iter().any(|reason| reason.code() == "http_connections_full") != is_full {
        assert!(begun.elapsed() < PATIENCE, "{:?}", node.health().reasons);
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn others_answer_while_a_handler_blocks_its_thread() {
    if own_process::has_passed() {
        return;
    }
    let (runtime, node) = start(Router::new());
    let http = node.http_address().unwrap();
    for name in ["blocked", "other"] {
        runtime.block_on(node.start_child::<Parser>(name, ())).unwrap();
    }

    let mut waits = Vec::new();
    for _ in 0..9 {
        let mut blocked = open(http, "POST /children/parser/blocked/block");
        MEETING.wait();
        let begun = Instant::now();
        let answers = std::panic::catch_unwind(|| {
            [
                ask(http, "GET", "/ready", "", b"").status,
                ask(http, "POST", "/children/parser/other/ping", "", b"").status,
            ]
        });
        waits.push(begun.elapsed());
        // A runtime with a blocked thread would never end.
        MEETING.wait();
        assert_eq!(answers.unwrap(), [200, 200]);
        read_answer(&mut blocked, false);
    }

    // A busy machine may delay a few rounds.
    waits.sort();
    assert!(waits[6] < Duration::from_millis(500), "{waits:?}");
}

#[test]
fn short_requests_keep_a_reserve_and_health_names_the_limit() {
    if own_process::has_passed() {
        return;
    }
    let routes = Router::new()
        .route("/short", get(async || "hello"))
        .route("/ticks", any(async || Sse::new(stream::pending::<Result<Event, Infallible>>())))
        .route("/lines", get(async || Body::from_stream(stream::pending::<Result<String, Infallible>>())))
        .route("/poll", get(std::future::pending::<()>));
    let (_runtime, node) = start(routes);
    let http = node.http_address().unwrap();
    let mut streams: Vec<_> = (0..28).map(|_| open_stream(http, "GET /ticks")).collect();

    // These requests share a connection, because a closed one frees its slot only a moment later.
    let mut client = open(http, "GET /short");
    assert_eq!(read_answer(&mut client, false).status, 200);
    for (method, accept, code) in [
        ("GET", "*/*", "overloaded"),
        ("POST", "text/event-stream", "overloaded"),
        ("POST", "*/*", "stream_refused"),
    ] {
        write!(client.get_mut(), "{method} /ticks HTTP/1.1\r\nhost: {http}\r\naccept: {accept}\r\n\r\n")
            .unwrap();
        let refusal = read_answer(&mut client, false);
        assert_eq!(refusal.status, 503);
        assert_eq!(refusal.json()["error"]["code"], code);
    }
    wait_for_health(&node, true);

    // Other requests that last get half of the reserve.
    streams.push(open_stream(http, "GET /lines"));
    let mut rest = String::new();
    open_stream(http, "GET /lines").read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "", "a body that is cut has no last chunk");
    assert_eq!(ask(http, "GET", "/poll", "", b"").status, 503);
    assert_eq!(ask(http, "GET", "/short", "", b"").status, 200);
    assert_eq!(ask(http, "GET", "/metrics", "", b"").status, 200);
    assert!(ask(http, "GET", "/health/cluster", "", b"").text().contains("limit of 32 connections"));

    drop(streams);
    wait_for_health(&node, false);
    open_stream(http, "GET /ticks");
}
