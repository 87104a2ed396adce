//! Kills a node after each of its durable writes, while it receives a Raft snapshot and a replica's state, purges its Raft log,
//! and writes state snapshots. After each restart it has to serve, and to trim its log again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::backup_client::Operator;

/// A replica writes its state after 4 MiB of changes.
const CHANGE_LEN: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[tumen::worker("counter", replicated)]
impl Counter {
    fn add(&mut self, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, vec![0; CHANGE_LEN].into())?;
        Ok(self.0)
    }

    fn total(&self) -> u64 {
        self.0
    }

    fn apply(&mut self, _padding: Bytes) {
        self.0 += 1;
    }
}

/// Adds until this many calls are acknowledged, and returns the last total.
async fn add(cluster: &TestCluster, count: u32) -> u64 {
    let mut total = 0;
    for _ in 0..count {
        total = loop {
            if let Ok(total) = cluster.node(0).worker::<Counter>("c").add().await {
                break total;
            }
            sleep(SECOND / 10).await;
        };
    }
    total
}

/// Returns `false` if the scenario has fewer durable writes.
async fn survives_kill_after(writes: u64) -> bool {
    let cluster =
        TestCluster::new(3).seed(1).disks().start(|node| node.partitions(1).register::<Counter>()).await;
    cluster.kill(2).await;
    for number in 0..170 {
        while cluster.node(0).cluster_config().set("n", number).await.is_err() {}
    }
    add(&cluster, 6).await;

    // A delay lets the writes of different tasks overtake each other, as on a real disk.
    cluster.slow_disk(2, Duration::from_millis(1));
    cluster.restart(2).await;
    let scenario = async {
        sleep(2 * SECOND).await;
        add(&cluster, 5).await;
        sleep(SECOND).await;
    };
    tokio::select! {
        biased;
        () = cluster.fail_after_writes(2, writes) => {}
        () = scenario => return false,
    }

    cluster.kill(2).await;
    cluster.restart(2).await;
    cluster.settle().await;
    let total = add(&cluster, 12).await;
    sleep(2 * SECOND).await;

    let node = cluster.node(2);
    assert_eq!(node.cluster_config().get("n").unwrap(), Some(169));
    assert_eq!(node.worker::<Counter>("c").total().await.unwrap(), total);
    let storage = Operator::at(&cluster, 2).json("GET /cluster/storage", "").await;
    let log_len = storage["nodes"][node.name().as_str()]["log_bytes"].as_u64().unwrap();
    assert!(log_len < 10 * CHANGE_LEN as u64, "the log has {log_len} bytes");
    true
}

#[test]
fn a_node_restarts_from_a_kill_after_any_durable_write() {
    let mut failed = Vec::new();
    let mut points = 0;
    for writes in (1..).step_by(tumen_harness::shallow_or_deep(4, 1)) {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let run = async { timeout(600 * SECOND, survives_kill_after(writes)).await.unwrap() };
        match runtime.block_on(std::panic::AssertUnwindSafe(run).catch_unwind()) {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => failed.push(writes),
        }
        points += 1;
        assert!(failed.len() < 200, "it fails after these writes: {failed:?}");
    }

    eprintln!("{} of {points} points failed", failed.len());
    assert!(failed.is_empty(), "it fails after these writes: {failed:?}");
    assert!(points >= 5, "the scenario has only {points} points");
}
