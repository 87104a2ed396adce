//! The health of a node that is alone.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tumen::health::{Reason, Status};
use tumen::prelude::*;
use tumen_harness::own_process;
use tumen_harness::raw_http::PATIENCE;

/// Kills its process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn start(setup: fn(tumen::Builder) -> tumen::Builder) -> Node {
    let builder = Node::builder("lone", "node-1").memory_only(true).listen("127.0.0.1:0").partitions(4).kv();
    let builder = builder.health_interval(Duration::from_millis(50)).rebuild_after(Duration::from_secs(1));
    let node = setup(builder).start().await.unwrap();
    node.ready().await.unwrap();
    node
}

async fn wait_for(node: &Node, members: usize, status: Status, codes: &[&str]) {
    let is_reached = || {
        let health = node.health();
        health.nodes.len() == members
            && health.status == status
            && health.reasons.iter().map(Reason::code).eq(codes.iter().copied())
    };
    let waiting = async {
        while !is_reached() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, waiting).await.is_ok(), "{:?}", node.health().reasons);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_node_is_healthy_unless_it_was_set_up_for_more_or_has_lost_a_member() {
    if own_process::has_passed() {
        return;
    }
    let setups: [fn(tumen::Builder) -> tumen::Builder; 2] =
        [|node| node.replication(3), |node| node.cookie("the-cookie-of-a-real-cluster")];
    for setup in setups {
        let node = start(setup).await;
        wait_for(&node, 1, Status::Degraded, &["copies_missing"]).await;
        node.stop().await;
    }
    let node = start(|node| node).await;
    wait_for(&node, 1, Status::Healthy, &[]).await;

    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args([
        "node",
        "--cluster",
        "lone",
        "--name",
        "node-2",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "off",
    ]);
    command.args(["--memory-only", "--join", node.address()]).stdout(Stdio::null());
    let second = Process(command.spawn().unwrap());
    wait_for(&node, 2, Status::Degraded, &["copies_missing"]).await;
    drop(second);
    wait_for(&node, 1, Status::Degraded, &["copies_missing", "single_replica"]).await;
    node.stop().await;
}
