//! Streamed replies over real sockets.

#[allow(dead_code, reason = "the program `applications` uses the rest")]
#[path = "../applications/streams/application.rs"]
mod application;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Child;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tumen::Builder;
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::PATIENCE;

use self::application::{Feed, Room, Then};

/// Variable with the address that the second process joins.
const JOINS: &str = "STREAMS_TEST_JOINS";

/// Kills its process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn builder(name: &str) -> Builder {
    let node = Node::builder("streams", name)
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(2)
        .set("lease", "5s");
    node.register::<Room>().register::<Feed>()
}

fn wait_until(mut is_reached: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_reached() {
        assert!(begun.elapsed() < PATIENCE);
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the lines of a response, once its stream is open.
fn post(node: &Node, path: &str, body: &str) -> impl Iterator<Item = String> + use<> {
    let mut socket = TcpStream::connect(node.http_address().unwrap()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    write!(socket, "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "HTTP/1.1 200 OK");
    lines
}

/// Reads a whole stream, and then stays in the room until it is killed.
fn run_reader(seed: &str) {
    Runtime::new().unwrap().block_on(async {
        let node = builder("reader").join([seed]).caller(true).start().await.unwrap();
        node.ready().await.unwrap();
        let room = node.entity::<Room>("a");
        let (len, end) = application::read(room.count(30_000, Then::Finish).await.unwrap()).await;
        end.unwrap();
        assert_eq!(len, 30_000);

        let _member = room.join().await.unwrap();
        tokio::time::sleep(PATIENCE).await;
    });
}

#[test]
fn lost_readers_leave_their_room_and_a_stalled_one_delays_no_stop() {
    own_process::play_role(JOINS, run_reader);
    if own_process::has_passed() {
        return;
    }
    let runtime = Runtime::new().unwrap();
    let node = runtime
        .block_on(
            builder("sender")
                .http("127.0.0.1:0")
                .set("http_open", "true")
                .set("stop_deadline", "60s")
                .start(),
        )
        .unwrap();
    runtime.block_on(node.ready()).unwrap();
    let members = || runtime.block_on(async { node.entity::<Room>("a").say("hello".into()).await.ok() });

    let reader = Process(own_process::command().env(JOINS, node.address()).spawn().unwrap());
    wait_until(|| members() == Some(1));
    let _stalled = post(&node, "/workers/feed/a/flood", r#"{"len":100000}"#);
    let mut staying = post(&node, "/entities/room/a/join", "{}");
    let leaving = post(&node, "/entities/room/a/join", "{}");
    assert_eq!(members(), Some(3));
    assert!(staying.any(|line| line == r#"data: "hello""#));

    drop(leaving);
    drop(reader);
    wait_until(|| members() == Some(1));

    let begun = Instant::now();
    runtime.block_on(node.stop());
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
    assert_eq!(staying.find(|line| line.starts_with("event:")).unwrap(), "event: failed");
}
