//! The application's own `ractor::pg` groups across two processes. A long queue of their messages delays no lease.
//!
//! The other node is a process of this test binary, which runs as a node if the environment variable is set.

use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::ractor::{Actor, ActorProcessingErr, ActorRef, pg};
use tumen_harness::own_process;

const JOIN: &str = "FACADE_PROCESS_GROUPS_JOIN";
const PATIENCE: Duration = Duration::from_secs(120);
const MEMBERS: u64 = 50;
/// Number of messages to each member. Together they take seconds to arrive.
const BURST: u64 = 4000;

static RECEIVED: AtomicU64 = AtomicU64::new(0);

struct Counter;

impl Actor for Counter {
    type Msg = u64;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<u64>, (): ()) -> Result<u64, ActorProcessingErr> {
        pg::join("counters".into(), vec![myself.get_cell()]);
        Ok(0)
    }

    async fn handle(&self, _: ActorRef<u64>, number: u64, next: &mut u64) -> Result<(), ActorProcessingErr> {
        assert_eq!(std::mem::replace(next, number + 1), number);
        RECEIVED.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn builder(name: &str) -> tumen::Builder {
    Node::builder("groups", name).memory_only(true).listen("127.0.0.1:0").partitions(4).min_nodes(2)
}

/// Sends the burst. Its requests for leases follow on the same session.
#[tokio::main(flavor = "current_thread")]
async fn run_node(join: &str) {
    // The process exits with its parent.
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    let node = builder("node-2").join([join]).start().await.unwrap();
    node.ready().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    std::thread::spawn(|| {
        let members = pg::get_members(&"counters".to_owned());
        for number in 0..BURST {
            members.iter().for_each(|member| member.send_message(number).unwrap());
        }
    });
    std::future::pending::<()>().await;
}

#[test]
fn a_burst_to_remote_actors_arrives_in_order_and_costs_no_lease() {
    own_process::play_role(JOIN, run_node);
    let _alone = crate::alone();
    if !own_process::has_passed() {
        run_test();
    }
}

#[tokio::main(flavor = "current_thread")]
async fn run_test() {
    let node = builder("node-1").start().await.unwrap();
    for _ in 0..MEMBERS {
        Actor::spawn(None, Counter, ()).await.unwrap();
    }
    let mut command = own_process::command();
    command.env(JOIN, node.address());
    let mut other = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let received = async |count| {
        while RECEIVED.load(Ordering::Relaxed) < count {
            sleep(Duration::from_millis(10)).await;
        }
        node.admin().list_partitions()
    };
    let before = timeout(PATIENCE, received(1)).await.unwrap();
    assert!(before.iter().any(|partition| partition.primary_node.as_ref() != Some(node.name())));
    assert_eq!(
        timeout(PATIENCE, received(MEMBERS * BURST)).await.unwrap(),
        before,
        "no partition has failed over"
    );
    other.wait().unwrap();
}
