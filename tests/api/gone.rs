//! A node that another node's program declares gone although it is alive, and one that is killed during a call.
//!
//! The node is a process of this test binary, which runs as a node if the environment variable is set.

use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tumen::cluster::NodeName;
use tumen::kv::{Get, Put, Value};
use tumen::prelude::*;
use tumen_harness::own_process;

/// Environment variable with the cluster address that the other process joins.
const JOIN: &str = "FACADE_GONE_JOIN";
/// Timeout of every step on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A worker whose replies take longer than the test.
#[derive(Default)]
struct Slow;

/// Names a file, which the handler creates when it begins.
#[derive(Serialize, Deserialize)]
struct Wait(PathBuf);

impl Message for Wait {
    type Reply = ();
}

impl Worker for Slow {
    const KIND: &'static str = "slow";
}

impl Handle<Wait> for Slow {
    async fn handle(&mut self, Wait(sign): Wait, _: &mut Context<Self>) -> Result<()> {
        std::fs::write(sign, "").unwrap();
        tokio::time::sleep(2 * PATIENCE).await;
        Ok(())
    }
}

fn builder(name: &str) -> tumen::Builder {
    Node::builder("gone", name)
        .memory_only(true)
        .set("lease", tumen_harness::LEASE)
        .listen("127.0.0.1:0")
        .partitions(8)
        .kv()
        .worker::<Slow>(|w| w.handles::<Wait>())
}

fn run_node(join: &str) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let _node = builder("node-2").join([join]).start().await.unwrap();
        std::future::pending::<()>().await;
    });
}

struct Other(Child);

impl Other {
    fn join(node: &Node) -> Self {
        let mut command = own_process::command();
        command.env(JOIN, node.address());
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Other {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Waits until `node` sees exactly these other nodes. Returns `false` after a timeout.
async fn sees(node: &Node, others: &[&str], within: Duration) -> bool {
    let looking = async {
        loop {
            let live = node.live_nodes();
            if live.iter().map(NodeName::as_str).filter(|name| *name != "node-1").eq(others.iter().copied()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(within, looking).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_living_node_that_was_marked_as_down_returns_by_command_and_by_itself() {
    own_process::play_role(JOIN, run_node);
    if own_process::has_passed() {
        return;
    }
    let node = builder("node-1").start().await.unwrap();
    let _other = Other::join(&node);
    assert!(sees(&node, &["node-2"], PATIENCE).await);
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let address = loop {
        let snapshot = node.snapshot().unwrap();
        if let Some(member) = snapshot.member("node-2") {
            break member.info.address.clone();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    // A client reads and writes during the whole test.
    let asking = {
        let node = node.clone();
        tokio::spawn(async move {
            for number in 0_u64.. {
                let key = format!("key-{}", number % 32);
                let value = Value { bytes: number.to_string().into(), content_type: "text/plain".into() };
                node.call(&key, Put { key: key.clone().into(), value: value.clone() }).await.unwrap();
                let read = node.call(&key, Get { key: key.clone().into() }).await.unwrap();
                assert_eq!(read.unwrap().value, value);
            }
        })
    };

    node.admin().node_down(&NodeName::new("node-2").unwrap());
    assert!(sees(&node, &[], PATIENCE).await, "it is missing at once");
    node.admin().node_up(&address);
    assert!(
        sees(&node, &["node-2"], Duration::from_millis(1500)).await,
        "whoever knows better brings it back"
    );

    node.admin().node_down(&NodeName::new("node-2").unwrap());
    assert!(sees(&node, &[], PATIENCE).await);
    assert!(sees(&node, &["node-2"], PATIENCE).await, "it lives, and comes back by itself");
    assert!(!asking.is_finished(), "every call was answered");
    asking.abort();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_in_flight_on_a_killed_node_fails_at_once_and_names_the_cause() {
    own_process::play_role(JOIN, run_node);
    if own_process::has_passed() {
        return;
    }
    let node = builder("node-1").start().await.unwrap();
    let other = Other::join(&node);
    assert!(sees(&node, &["node-2"], PATIENCE).await);
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let partition = loop {
        let served_there = |one: &tumen::partitions::Partition| {
            one.primary_node.as_ref().is_some_and(|name| name.as_str() == "node-2")
        };
        if let Some(one) = node.admin().list_partitions().into_iter().find(served_there) {
            break one.id;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let dir = tempfile::tempdir().unwrap();
    let sign = dir.path().join("begun");
    let call = tokio::spawn({
        let node = node.clone();
        let wait = Wait(sign.clone());
        async move { node.call_partition(partition, wait).await }
    });
    while !sign.exists() && !call.is_finished() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!call.is_finished(), "the handler runs");
    drop(other);
    let killed = Instant::now();
    let failed = call.await.unwrap().unwrap_err();
    assert!(killed.elapsed() < Duration::from_secs(3), "after {:?}: {failed}", killed.elapsed());
    assert_eq!(failed.changed(), None, "{failed}");
    assert!(
        failed.to_string().contains("the receiving node is gone; the call may have been carried out"),
        "{failed}"
    );
    node.stop().await;
}
