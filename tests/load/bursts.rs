//! A busy application costs its node no lease. An application that blocks its runtime for good does.
//!
//! The other two nodes are processes of this test binary, which runs as a node if the environment variable is set.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::names::echo::Echo;
use tumen::prelude::*;
use tumen_harness::own_process;

const JOIN: &str = "FACADE_BURSTS_JOIN";
const TAKEN_OVER: &str = "the busy node leads no partition";
const PATIENCE: Duration = Duration::from_secs(90);

fn builder(name: &str) -> tumen::Builder {
    Node::builder("bursts", name)
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(6)
        .min_nodes(3)
        .call_deadline(PATIENCE)
        .echo()
}

fn led_by_busy_node(node: &Node) -> usize {
    let primaries = node.admin().list_partitions().into_iter().filter_map(|partition| partition.primary_node);
    primaries.filter(|primary| primary.as_str() == "busy").count()
}

fn control_threads() -> usize {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|name| name.trim() == "tumen-control").count()
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn run_node(join: &str) {
    // The process exits with its parent.
    std::thread::spawn(|| std::process::exit(std::io::stdin().lines().count() as i32));
    let node = builder(&format!("node-{}", std::process::id())).join([join]).start().await.unwrap();
    until("the busy node leads", || led_by_busy_node(&node) > 0).await;
    until(TAKEN_OVER, || led_by_busy_node(&node) == 0).await;
    eprintln!("{TAKEN_OVER}");
    std::future::pending::<()>().await;
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it reads /proc")]
fn a_busy_node_keeps_its_partitions_and_a_blocked_one_loses_them() {
    own_process::play_role(JOIN, run_node);
    let _alone = crate::alone();
    if !own_process::has_passed() {
        run_test();
    }
}

#[tokio::main(flavor = "current_thread")]
async fn run_test() {
    let node = builder("busy").start().await.unwrap();
    let mut command = own_process::command();
    command.env(JOIN, node.address());
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut others = [command.spawn().unwrap(), command.spawn().unwrap()];
    until("three nodes vote", || node.runtime().voters().len() == 3 && led_by_busy_node(&node) == 2).await;
    let before = node.admin().list_partitions();

    let start = |number| {
        let node = node.clone();
        tokio::spawn(async move {
            node.get_or_start_child::<Echo>(format!("room/{number}"), String::new()).await.unwrap()
        })
    };
    assert!(join_all((0..2000).map(start)).await.iter().all(Result::is_ok));
    // For several leases no task of this runtime runs.
    std::thread::sleep(Duration::from_secs(3));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.admin().list_partitions(), before, "no partition has failed over");

    // This read blocks the runtime until the other nodes have taken over.
    let mut lines = BufReader::new(others[0].stderr.as_mut().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), TAKEN_OVER);
    until("the node has returned", || {
        node.admin().list_partitions() != before && led_by_busy_node(&node) == 2
    })
    .await;

    assert!(control_threads() > 0);
    node.stop().await;
    until("the control threads have ended", || control_threads() == 0).await;
    for mut other in others {
        other.wait().unwrap();
    }
}
