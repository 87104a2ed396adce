//! HTTP clients that vanish, read slowly or read nothing, with the default limits.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::stream;
use tumen::Node;
use tumen::axum::Router;
use tumen::axum::extract::Path;
use tumen::axum::extract::ws::{Message, WebSocketUpgrade};
use tumen::axum::response::IntoResponse;
use tumen::axum::response::sse::{Event, Sse};
use tumen::axum::routing::get;
use tumen_harness::{PATIENCE, hosts};

/// The clients whose handlers run.
static ROOM: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

struct Guest {
    name: String,
    entered: Instant,
}

impl Guest {
    fn enter(name: String) -> Self {
        ROOM.lock().unwrap().insert(name.clone());
        Self { name, entered: Instant::now() }
    }

    /// The name says how often there is a text.
    async fn next_text(&self) -> String {
        if self.name.contains("idle") {
            std::future::pending::<()>().await;
        }
        if self.name.contains("ticks") {
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        "x".repeat(4000)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        eprintln!("{} left after {:.0?}", self.name, self.entered.elapsed());
        ROOM.lock().unwrap().remove(&self.name);
    }
}

async fn events(Path(name): Path<String>) -> impl IntoResponse {
    Sse::new(stream::unfold(Guest::enter(format!("events/{name}")), |guest| async {
        Some((Ok::<_, Infallible>(Event::default().data(guest.next_text().await)), guest))
    }))
}

async fn web_socket(Path(name): Path<String>, upgrade: WebSocketUpgrade) -> impl IntoResponse {
    let guest = Guest::enter(format!("socket/{name}"));
    upgrade.on_upgrade(move |mut socket| async move {
        loop {
            let text = tokio::select! {
                _ = socket.recv() => return,
                text = guest.next_text() => text,
            };
            if socket.send(Message::text(text)).await.is_err() {
                return;
            }
        }
    })
}

fn connect(to: SocketAddr, route: &str, name: &str) -> TcpStream {
    let upgrade =
        "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: a\r\n";
    let headers = if route == "socket" { upgrade } else { "" };
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(stream, "GET /room/{route}/{name} HTTP/1.1\r\nhost: {to}\r\n{headers}\r\n").unwrap();
    stream.read_exact(&mut [0]).unwrap();
    assert!(ROOM.lock().unwrap().contains(&format!("{route}/{name}")));
    stream
}

fn run(program: &str, arguments: &str) {
    assert!(Command::new(program).args(arguments.split(' ')).status().unwrap().success());
}

#[test]
#[ignore = "needs namespaces and a minute: .ci/full hosts runs it"]
fn only_clients_that_vanish_or_read_nothing_are_closed() {
    if hosts::has_passed() {
        return;
    }
    run("ip", "link set lo up");
    run("nft", "add table ip cut { chain input { type filter hook input priority 0; }; }");
    let routes =
        Router::new().route("/room/events/{name}", get(events)).route("/room/socket/{name}", get(web_socket));
    let builder = Node::builder("web", "node-1")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .http("127.0.0.1:0")
        .set("http_open", "true")
        .routes(routes);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(builder.start()).unwrap();
    let http = node.http_address().unwrap();

    // Each client reads this many bytes at once, and then this many each second.
    let cases = [
        ("stays-after-a-burst", 20 << 20, 16_000),
        ("stays-slow", 0, 16_000),
        ("stays-slower", 0, 4000),
        ("stays-idle", 0, 0),
        ("reads-nothing", 0, 0),
        ("vanishes-busy", 1 << 20, 0),
        ("vanishes-idle", 0, 0),
        ("vanishes-ticks", 0, 0),
    ];
    let mut clients = Vec::new();
    for (name, burst, rate) in cases {
        for route in ["events", "socket"] {
            let mut stream = connect(http, route, name);
            stream.read_exact(&mut vec![0; burst]).unwrap();
            if name.contains("vanishes") {
                run(
                    "nft",
                    &format!("add rule ip cut input tcp dport {} drop", stream.local_addr().unwrap().port()),
                );
            }
            clients.push((stream, rate));
        }
    }

    let mut expected = ROOM.lock().unwrap().clone();
    expected.retain(|name| name.contains("stays"));
    assert_eq!(expected.len(), 8);
    for _ in 0..60 {
        for (stream, rate) in &mut clients {
            stream.read_exact(&mut vec![0; *rate]).unwrap();
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    let present = ROOM.lock().unwrap().clone();
    assert_eq!(present, expected);
}
