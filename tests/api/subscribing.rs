//! No call or reply overtakes a subscription or an entry of presence, on a real connection and with several threads.
//!
//! The other node is a process of this test binary, which runs as a node if the environment variable is set.

use std::process::Stdio;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tumen::TopicEvent;
use tumen::prelude::*;
use tumen::topics::Tracked;
use tumen_harness::own_process;

const JOIN: &str = "FACADE_SUBSCRIBING_JOIN";
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Host(Vec<Tracked<()>>);

#[tumen::child("host")]
impl Host {
    /// Publishes the number of entries in a room, and enters it.
    async fn greet(&mut self, cx: &mut ChildContext<Self>, name: String) -> Result<()> {
        let node = cx.node_handle();
        let room = node.presence(&name)?;
        node.topic(&name)?.publish(&room.count()).await?;
        self.0.push(room.track("host", ())?);
        Ok(())
    }
}

fn builder(name: &str) -> tumen::Builder {
    Node::builder("subscribing", name)
        .memory_only(true)
        .set("lease", tumen_harness::LEASE)
        .listen("127.0.0.1:0")
        .partitions(1)
}

#[tokio::main]
async fn run_node(join: &str) {
    // The process exits with its parent.
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    let node = builder("node-2").join([join]).register::<Host>().singleton::<Host>("host", ());
    let _node = node.start().await.unwrap();
    std::future::pending::<()>().await;
}

#[test]
fn calls_and_replies_follow_the_announcements_of_their_node() {
    own_process::play_role(JOIN, run_node);
    if !own_process::has_passed() {
        run_test();
    }
}

#[tokio::main]
async fn run_test() {
    let node = builder("node-1").start().await.unwrap();
    let mut command = own_process::command();
    command.env(JOIN, node.address());
    let mut other = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();

    let guests: JoinSet<()> = (0..8).map(|guest| visit_rooms(node.clone(), guest)).collect();
    timeout(PATIENCE, guests.join_all()).await.expect("each message arrives");
    other.kill().unwrap();
    other.wait().unwrap();
}

async fn visit_rooms(node: Node, guest: u32) {
    while node.lookup("host").ok().flatten().is_none() {
        sleep(Duration::from_millis(10)).await;
    }

    for round in 0..100 {
        let name = format!("room/{guest}/{round}");
        let room = node.presence(&name).unwrap();
        let _me = room.track("guest", ()).unwrap();
        let mut counts = node.topic::<usize>(&name).unwrap().subscribe();

        node.child::<Host>("host").greet(name).await.unwrap();
        assert_eq!(room.count(), 2);
        let event = counts.next().await;
        assert!(matches!(event, Some(TopicEvent::Said { value: 1, .. })), "{event:?}");
    }
}
