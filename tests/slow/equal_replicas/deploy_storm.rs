//! Deploys and rollbacks change a worker's state and its `apply`, under writes and faults. After each one, all replicas are
//! equal, and no failover changes a value.

use std::panic::catch_unwind;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::testing::{Operation, TestCluster};

use crate::SECOND;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const DEPLOYS: usize = 4;
/// Length of a change in bytes. A replica writes a state snapshot after every 4 MiB.
const PADDING_LEN: usize = 64 << 10;

/// Defines a version of the worker, with its fields and what `apply` adds to them.
macro_rules! version {
    ($name:ident { $($field:ident += $step:expr),* }) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            $(#[serde(default)] $field: u64,)*
        }

        #[tumen::worker("tally", replicated)]
        impl $name {
            fn apply(&mut self, _padding: Bytes) {
                $(self.$field += $step;)*
            }

            fn add(&mut self, cx: &mut Context<Self>, len: usize) -> Result<()> {
                cx.commit(self, vec![0; len].into())
            }

            fn values(&self) -> Vec<u64> {
                vec![$(self.$field),*]
            }
        }
    };
}

version!(First { total += 1 });
version!(WithCounter { total += 1, counter += 1 });
version!(OtherSteps { total += 3, counter += 2, third += 1 });

const VERSIONS: [fn(tumen::Builder) -> tumen::Builder; 3] = [
    |node| node.partitions(4).register::<First>(),
    |node| node.partitions(4).register::<WithCounter>().removed("tally.third"),
    |node| node.partitions(4).register::<OtherSteps>(),
];

#[test]
fn after_a_deploy_replicas_are_equal_and_no_failover_changes_a_value() {
    let mut failures = Vec::new();
    for seed in tumen_harness::storm_seeds(0, 40) {
        let outcome = catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(Box::pin(run(seed)));
        });
        if let Err(panic) = outcome {
            let text = panic.downcast_ref::<String>().map_or("see its output", String::as_str);
            failures.push(format!("seed {seed}: {text}"));
        }
    }
    assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
}

async fn run(seed: u64) {
    let options = if seed % 4 == 3 { TestCluster::new(3) } else { TestCluster::new(3).disks() };
    let cluster = options.seed(seed).start(VERSIONS[0]).await;

    let mut version = 0;
    for _ in 0..DEPLOYS {
        version = (version + 1 + cluster.random(VERSIONS.len() - 1)) % VERSIONS.len();
        tokio::select! {
            biased;
            () = deploy(&cluster, version) => {}
            _ = join_all(KEYS.map(|key| keep_writing(&cluster, key))) => unreachable!("they never end"),
        }
        assert_failovers_change_nothing(&cluster).await;

        let comparison = cluster.any_node().admin().full_sync_everywhere().await.unwrap();
        assert!(comparison.is_equal(), "the replicas differ");
    }
    cluster.assert_invariants();
}

async fn deploy(cluster: &TestCluster, version: usize) {
    sleep(2 * SECOND).await;
    cluster.deploy(VERSIONS[version]);
    if cluster.random(3) == 0 {
        // A node that returns from this fault may be the first one with the new version.
        cluster.random_fault().await;
        return cluster.operate(Operation::SurgeDeploy).await;
    }

    for number in cluster.numbers() {
        cluster.restart(number).await;
        cluster.settle().await;
        if cluster.random(3) == 0 {
            cluster.random_fault().await;
        }
    }
}

/// Calls may fail during a fault.
async fn keep_writing(cluster: &TestCluster, key: &str) {
    loop {
        if let Some(node) = cluster.ready_nodes().first() {
            drop(timeout(SECOND, node.worker::<First>(key).add(PADDING_LEN)).await);
        }
        sleep(SECOND / 10).await;
    }
}

async fn assert_failovers_change_nothing(cluster: &TestCluster) {
    // Writes that were in flight may still take effect.
    sleep(SECOND / 10).await;
    let before = read_all(cluster).await;
    for number in cluster.numbers() {
        cluster.crash(number).await;
        assert_eq!(read_all(cluster).await, before, "a failover changed a value");
        cluster.restart_all().await;
        assert_eq!(read_all(cluster).await, before, "a node's return changed a value");
    }
}

async fn read_all(cluster: &TestCluster) -> Vec<Vec<u64>> {
    let mut all = Vec::new();
    for key in KEYS {
        all.push(cluster.any_node().worker::<First>(key).within(30 * SECOND).values().await.unwrap());
    }
    all
}
