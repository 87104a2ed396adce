//! With default settings, no acknowledged write or save is lost, and a graceful restart of one node stalls nothing.
//!
//! Each seed runs clusters of one, two, three and five nodes through kills, power cuts, restarts and shrinking, while an
//! entity, a replicated worker and a singleton count up.

use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::tasks::TaskContext;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::kinds::{Kind, add, register};

const KINDS: [Kind; 2] = [Kind::Credits, Kind::Wallet];
const KEYS: u64 = 6;
const STEPS: usize = 8;

#[test]
fn nothing_that_was_acknowledged_is_lost() {
    let mut failures = Vec::new();
    for seed in tumen_harness::storm_seeds(0, 40) {
        for (nodes, has_disks) in
            [(1, true), (2, true), (3, true), (5, true), (2, false), (3, false), (5, false)]
        {
            let outcome = catch_unwind(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
                runtime.block_on(Box::pin(run(seed, nodes, has_disks)));
            });
            if let Err(panic) = outcome {
                let text = panic.downcast_ref::<String>().map_or("see its output", String::as_str);
                failures.push(format!("seed {seed}, {nodes} nodes, disks {has_disks}: {text}"));
            }
        }
    }
    assert!(failures.is_empty(), "{} runs failed:\n{}", failures.len(), failures.join("\n"));
}

/// What the singleton has seen.
#[derive(Default)]
struct Tickets {
    /// The highest ticket whose save was acknowledged.
    saved: AtomicU64,
    /// The number of instances that started with a lower ticket.
    setbacks: AtomicU64,
}

async fn issue_tickets(cx: TaskContext, tickets: Arc<Tickets>) -> Result<()> {
    let mut ticket: u64 = cx.saved()?.unwrap_or(0);
    if ticket < tickets.saved.load(Ordering::SeqCst) {
        tickets.setbacks.fetch_add(1, Ordering::SeqCst);
    }
    while !cx.is_stopping() {
        ticket += 1;
        cx.save(&ticket).await?;
        tickets.saved.fetch_max(ticket, Ordering::SeqCst);
        sleep(SECOND / 20).await;
    }
    Ok(())
}

/// One key, and the highest sum that the cluster has acknowledged for it.
struct Counter {
    kind: Kind,
    key: u64,
    acknowledged: AtomicU64,
}

impl Counter {
    async fn count_up(&self, node: &Node) -> Result<()> {
        let before = self.acknowledged.load(Ordering::SeqCst);
        let sum = add(node, self.kind, self.key, 1).await?;
        assert!(sum > before, "{:?} {} went from {before} to {sum}", self.kind, self.key);
        self.acknowledged.fetch_max(sum, Ordering::SeqCst);
        Ok(())
    }

    /// Calls may fail during a fault.
    async fn keep_counting(&self, cluster: &TestCluster) {
        loop {
            let nodes = cluster.ready_nodes();
            if let Some(node) = nodes.get(self.key as usize % nodes.len().max(1)) {
                drop(timeout(SECOND, self.count_up(node)).await);
            }
            sleep(SECOND / 20).await;
        }
    }
}

async fn run(seed: u64, nodes: usize, has_disks: bool) {
    let tickets = Arc::new(Tickets::default());
    let seen = Arc::clone(&tickets);
    let program = move |node: tumen::Builder| {
        let tickets = Arc::clone(&seen);
        // The test kit asks for no more replicas than it starts nodes, whereas a real node asks for three.
        register(node.replication(3), &KINDS)
            .singleton_task("tickets", move |cx| issue_tickets(cx, Arc::clone(&tickets)))
    };
    let options = if has_disks { TestCluster::new(nodes).disks() } else { TestCluster::new(nodes) };
    let cluster = options.seed(seed).start(program).await;

    let counter = |kind| (0..KEYS).map(move |key| Counter { kind, key, acknowledged: AtomicU64::new(0) });
    let counters: Vec<Counter> = KINDS.into_iter().flat_map(counter).collect();
    let steps = async {
        for _ in 0..STEPS {
            sleep(SECOND / 2).await;
            take_step(&cluster, has_disks, &counters).await;
            cluster.restart_all().await;
            assert_all_write(&cluster, &counters).await;
        }
    };
    tokio::select! {
        biased;
        () = steps => {}
        _ = join_all(counters.iter().map(|counter| counter.keep_counting(&cluster))) => unreachable!("they never end"),
    }

    let last = tickets.saved.load(Ordering::SeqCst);
    sleep(30 * SECOND).await;
    assert!(tickets.saved.load(Ordering::SeqCst) > last, "the singleton stopped at {last}");
    assert_eq!(tickets.setbacks.load(Ordering::SeqCst), 0, "a save was lost");
    cluster.assert_invariants();
}

/// Causes one fault that a cluster of this size survives.
async fn take_step(cluster: &TestCluster, has_disks: bool, counters: &[Counter]) {
    let numbers = cluster.numbers();
    let one = numbers[cluster.random(numbers.len())];
    let survives_crash = has_disks || numbers.len() >= 3;

    match cluster.random(8) {
        0 if survives_crash => {
            cluster.kill(one).await;
            sleep(3 * SECOND).await;
        }
        1 if survives_crash => {
            // The others get ahead of the isolated node, or the reverse, before it loses power.
            cluster.split(&[one]);
            sleep(SECOND / 4).await;
            cluster.crash(one).await;
            cluster.heal();
            sleep(3 * SECOND).await;
        }
        2 if has_disks => cluster.kill_all().await,
        3 if has_disks => cluster.crash_all().await,
        4 if has_disks => {
            for number in numbers {
                cluster.stop(number).await;
            }
        }
        5 if numbers.len() > 1 => cluster.remove_node(one).await,
        _ if numbers.len() > 1 => {
            cluster.stop(one).await;
            assert_all_write(cluster, counters).await;
        }
        _ if has_disks => cluster.stop(one).await,
        // The only node has no disk, so nothing survives its stop.
        _ => {}
    }
}

async fn assert_all_write(cluster: &TestCluster, counters: &[Counter]) {
    let node = cluster.any_node();
    let writes = join_all(counters.iter().map(|counter| counter.count_up(&node)));
    for outcome in timeout(3 * SECOND, writes).await.expect("no partition is stalled") {
        outcome.unwrap();
    }
}
