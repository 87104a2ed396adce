//! Two nodes in two processes: a worker's handover hook runs before its partition moves, and the replicas are compared.
//!
//! The second node is a process of this test binary, which runs as a node if the environment variable is set.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use tumen::admin::replica_check::Verdict;
use tumen::prelude::*;
use tumen_harness::own_process;

/// Environment variable that makes this process run as a node, with the address to join.
const JOIN: &str = "FACADE_HANDOVER_JOIN";
/// Timeout of every step on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(40);

/// The events in a partition.
#[derive(Default, Serialize, Deserialize)]
struct Diary(Vec<String>);

#[derive(Serialize, Deserialize)]
struct Write(String);

impl Message for Write {
    type Reply = usize;
}

#[derive(Serialize, Deserialize)]
struct Read;

impl Message for Read {
    type Reply = Vec<String>;
    const IDEMPOTENT: bool = true;
}

impl Worker for Diary {
    const KIND: &'static str = "diary";
}

impl Replicated for Diary {
    type Change = String;

    fn apply(&mut self, line: String) {
        self.0.push(line);
    }

    async fn on_handover(&mut self, cx: &mut Context<Self>) {
        let line = format!("{} handed over {} in epoch {}", cx.node(), cx.partition_name(), cx.epoch());
        cx.commit(self, line).unwrap();
    }
}

impl Handle<Write> for Diary {
    async fn handle(&mut self, Write(line): Write, cx: &mut Context<Self>) -> Result<usize> {
        cx.commit(self, line)?;
        Ok(self.0.len())
    }
}

impl Handle<Read> for Diary {
    async fn handle(&mut self, _: Read, _: &mut Context<Self>) -> Result<Vec<String>> {
        Ok(self.0.clone())
    }
}

async fn start(name: &str, join: Option<String>, min_nodes: u32) -> Node {
    let builder = Node::builder("diaries", name)
        .memory_only(true)
        .set("lease", tumen_harness::LEASE)
        .listen("127.0.0.1:0")
        .partitions(8)
        .replication(2);
    builder
        .mode(Mode::Sync)
        .min_nodes(min_nodes)
        .join(join)
        .replicated::<Diary>(|w| w.handles::<Write>().handles::<Read>())
        .start()
        .await
        .unwrap()
}

fn run_node(join: &str) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime
        .block_on(async { start("node-2", Some(join.to_owned()), 1).await.run_until_signal().await })
        .unwrap();
}

/// Another process, which terminates with the test.
struct Process(Child);

impl Process {
    fn start(join: &str) -> Self {
        let mut command = own_process::command();
        command.stdout(Stdio::null()).stderr(Stdio::inherit());
        Self(command.env(JOIN, join).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_handover_runs_and_replicas_are_compared() {
    own_process::play_role(JOIN, run_node);
    if own_process::has_passed() {
        return;
    }
    let node = start("node-1", None, 2).await;
    let _other = Process::start(node.address());
    tokio::time::timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    let led_by = |name: &str| -> Vec<tumen::partitions::Partition> {
        let leads =
            |p: &tumen::partitions::Partition| p.primary_node.as_ref().is_some_and(|n| n.as_str() == name);
        node.admin().list_partitions().into_iter().filter(leads).collect()
    };
    for partition in node.admin().list_partitions() {
        assert_eq!(node.call_partition(partition.id, Write("begun".into())).await.unwrap(), 1);
    }
    // Primaries move to a node only after all replicas there are valid.
    let begun = Instant::now();
    while node.not_ready().is_some() || led_by("node-2").len() < 4 {
        assert!(begun.elapsed() < PATIENCE, "{:?}", node.not_ready());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The other node compares only the partitions that it has opened, and may learn of the move later than this one.
    for partition in led_by("node-2") {
        node.call_partition(partition.id, Read).await.unwrap();
    }

    let found = tokio::time::timeout(PATIENCE, node.admin().full_sync_everywhere()).await.unwrap().unwrap();
    assert!(found.is_equal(), "{found:?}");
    assert_eq!(found.report.partitions.len(), 8);
    let own = node.admin().full_sync().await.unwrap();
    assert_eq!(own.partitions.len(), led_by("node-1").len(), "what this node leads");
    let moving = led_by("node-2");
    let pushed = node.admin().push_partition(moving[0].id).await.unwrap();
    let copies: Vec<_> =
        pushed.report.partitions[0].copies.iter().map(|c| (c.node.as_str(), c.verdict)).collect();
    assert_eq!(copies, [("node-1", Verdict::Equal)]);
    assert!(matches!(
        node.admin().push_partition(tumen::partitions::PartitionId::user(8)).await,
        Err(Error::NotFound(_))
    ));
    assert_eq!(node.admin().moves().await, (vec![], vec![]));

    node.admin().drain_node("node-2".parse().unwrap(), false).await.unwrap();
    for before in moving {
        let lines = node.call_partition(before.id, Read).await.unwrap();
        let printed = format!("node-2 handed over {} in epoch {}", before.name, before.epoch);
        assert_eq!(lines, ["begun".to_owned(), printed]);
    }
    node.stop().await;
}
