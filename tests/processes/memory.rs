//! Nodes under a limit of memory reject what they can't hold, and keep running.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, setrlimit};
use tumen::CallOptions;
use tumen::prelude::*;
use tumen_harness::hosts::Disk;

use crate::line_nodes::{LineNodes, serve};

#[derive(Default, Serialize, Deserialize)]
struct Blobs(Vec<Bytes>);

#[tumen::worker("blobs", replicated)]
impl Blobs {
    fn set(&mut self, cx: &mut Context<Self>, blob: Bytes) -> Result<()> {
        cx.commit(self, (false, blob))
    }

    fn measure(&self, blob: Bytes) -> usize {
        blob.len()
    }

    fn push(&mut self, cx: &mut Context<Self>, blob: Bytes) -> Result<()> {
        cx.commit(self, (true, blob))
    }

    fn count(&self) -> usize {
        self.0.len()
    }

    fn apply(&mut self, (keeps, blob): (bool, Bytes)) {
        if keeps {
            self.0.push(blob);
        }
    }
}

#[derive(Default)]
struct Busy;

#[tumen::child("busy")]
impl Busy {
    async fn sleep(&mut self) {
        tokio::time::sleep(Duration::from_secs(10)).await;
    }

    fn take(&mut self, bytes: Vec<u8>) {
        drop(bytes);
    }
}

/// Bytes that don't compress.
fn noise(len: usize) -> Bytes {
    let mut state = 1_u64;
    let words = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()
    });
    words.take(len / 8).flatten().collect()
}

/// Counts the outcomes of calls by their codes.
fn tally(outcomes: impl IntoIterator<Item = Result<()>>) -> String {
    let mut counts = std::collections::BTreeMap::<String, u32>::new();
    for outcome in outcomes {
        *counts.entry(outcome.map_or_else(|err| err.code().to_owned(), |()| "ok".to_owned())).or_default() +=
            1;
    }
    format!("{counts:?}")
}

async fn write_for_25_seconds(node: Node, caller: usize, blob: Bytes) -> Vec<Result<()>> {
    let until = Instant::now() + Duration::from_secs(25);
    let options = CallOptions { within: Duration::from_millis(300), ..CallOptions::default() };
    let mut outcomes = Vec::new();
    while Instant::now() < until {
        let worker = node.worker::<Blobs>(format!("{caller}-{}", outcomes.len()));
        outcomes.push(worker.with_options(options).set(blob.clone()).await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    outcomes
}

async fn respond(node: &Node, words: &[&str]) -> Result<String> {
    let count: usize = words.get(1).map_or(0, |count| count.parse().unwrap());
    match words[0] {
        "write" => {
            let blob = noise(1 << 20);
            let callers = (0..count)
                .map(|caller| tokio::spawn(write_for_25_seconds(node.clone(), caller, blob.clone())));
            Ok(tally(join_all(callers).await.into_iter().flat_map(|outcomes| outcomes.unwrap())))
        }
        "call" => {
            let blob = noise(4 << 20);
            let workers: Vec<_> = (0..count).map(|key| node.worker::<Blobs>(key.to_string())).collect();
            let outcomes = join_all(workers.iter().map(|worker| worker.measure(blob.clone()))).await;
            Ok(tally(outcomes.into_iter().map(|outcome| outcome.map(drop))))
        }
        "cast" => {
            let mut children = Vec::new();
            for number in 0..96 {
                let child = node.spawn_child::<Busy>(format!("busy-{number}"), ()).await?;
                child.cast().sleep()?;
                children.push(child);
            }
            let mut outcomes = Vec::new();
            for child in children.iter().cycle().take(count) {
                let mut bytes = Vec::with_capacity(256 << 10);
                bytes.extend([7; 40]);
                outcomes.push(child.cast().take(bytes));
            }
            Ok(tally(outcomes))
        }
        "fill" => {
            let blob = noise(1 << 20);
            let worker = node.worker::<Blobs>("large");
            while !matches!(worker.push(blob.clone()).await, Err(Error::NodeFull { .. })) {}
            Ok(worker.count().await?.to_string())
        }
        _ => Ok(node.worker::<Blobs>("large").count().await?.to_string()),
    }
}

/// The version is the limit in MiB.
fn run_node(limit: &str) {
    setrlimit(Resource::Data, Rlimit { current: Some(limit.parse::<u64>().unwrap() << 20), maximum: None })
        .unwrap();
    serve(|node| node.register::<Blobs>().register::<Busy>(), respond);
}

/// Runs a command on the first node, and checks that all nodes serve afterwards.
fn survive(nodes: &LineNodes, command: &str) -> String {
    let begun = Instant::now();
    let outcomes = nodes.ask(0, command).expect("the node keeps running");
    eprintln!("  {command}: {outcomes} in {:.1?}", begun.elapsed());
    outcomes
}

fn assert_serving(nodes: &LineNodes) {
    for at in 0..3 {
        nodes.wait_until("a node serves", at, "call 1", |outcomes| outcomes == r#"{"ok": 1}"#);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: RLIMIT_DATA")]
fn large_calls_and_casts_with_spare_capacity_end_no_node() {
    let nodes = LineNodes::start("512", run_node);
    for command in ["call 300", "call 3000"] {
        let outcomes = survive(&nodes, command);
        assert!(outcomes.contains("\"ok\""), "{outcomes}");
        assert!(outcomes.contains("overloaded"), "{outcomes}");
    }
    assert!(survive(&nodes, "cast 96000").contains("\"ok\""));
    assert_serving(&nodes);
}

#[test]
#[ignore = "long: .ci/full runs it"]
fn ten_times_as_many_casts_end_no_node() {
    let nodes = LineNodes::start("512", run_node);
    assert!(survive(&nodes, "cast 960000").contains("\"ok\""));
    assert_serving(&nodes);
}

#[test]
#[ignore = "long: .ci/full runs it"]
fn writes_to_stalled_disks_end_no_node() {
    let nodes = LineNodes::start("512", run_node);
    let disks = [1, 2].map(|at| {
        let (disk, variables) = Disk::for_directory(nodes.dir.path().join(&nodes.places[at].name));
        nodes.stop(at);
        nodes.launch_with(at, "512", &variables);
        nodes.wait_until_ready(at);
        disk
    });

    for command in ["write 40", "write 400"] {
        nodes.wait_until("the cluster is healthy", 0, "health", |health| health == "[]");
        disks.iter().for_each(Disk::hang);
        assert!(survive(&nodes, command).contains("overloaded"));
        disks.iter().for_each(Disk::resume);
        assert_serving(&nodes);
    }
}

#[test]
#[ignore = "long: .ci/full runs it"]
fn a_state_that_fills_its_nodes_reaches_an_empty_replica_and_survives_a_failover() {
    let nodes = LineNodes::start("1024", run_node);
    let count = survive(&nodes, "fill");
    assert!(count.parse::<u32>().unwrap() >= 64, "{count} MiB");

    for at in 0..3 {
        nodes.stop(at);
        std::fs::remove_dir_all(nodes.dir.path().join(&nodes.places[at].name)).unwrap();
        nodes.launch(at, "1024");
        nodes.wait_until_ready(at);
        nodes.wait_until("all replicas are complete", at, "health", |health| !health.contains("copies_"));
        nodes.wait_until("the state is whole", at, "count", |found| found == count);
    }
    assert_serving(&nodes);
}
