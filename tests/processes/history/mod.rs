//! Records the requests of clients for a few keys during faults, and checks that the history is linearizable.
//!
//! ```text
//! Client × n ── GET, PUT, If-Match, DELETE ──▶ any node       each result: known, no effect, or unknown
//!      │                                          ▲
//!      └──▶ History ──▶ check                     │ kills, freezes, restarts, cuts: `nemesis`, from a seed
//! ```

// Each test file uses only a part of this module.
#![allow(dead_code, unreachable_pub)]

pub mod client;
pub mod nemesis;
pub mod wire;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use tumen_core::MonotonicTime;
use tumen_lab::history::{History, HistorySummary};

use tumen_harness::Cluster;
use tumen_harness::node::boot_time;

/// The recorded operations. Keys are names, and values are numbers that are written only once.
pub type Recorded = History<String, u64>;

/// Maximum effort to check the history of a key, far more than is usually needed.
const EFFORT_MAX: u64 = 4_000_000;

/// The common clock of all clients.
pub fn now() -> MonotonicTime {
    MonotonicTime::from_nanos(boot_time())
}

/// Reads a number from an environment variable.
pub fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} is a number")))
}

/// Options of the clients.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of clients.
    pub clients: usize,
    /// Keys that they use.
    pub keys: Vec<String>,
    /// Maximum pause between two requests in microseconds.
    pub think_max_us: u64,
    /// Number of clients that always use the same node, and the number of this node.
    pub staying: (usize, usize),
    /// Seed of the random numbers.
    pub seed: u64,
}

/// Statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct RequestSummary {
    /// Number of requests by operation and result.
    pub counts: BTreeMap<(&'static str, String), u64>,
    /// Duration of the slowest successful call in milliseconds.
    pub slowest_ms: u64,
}

impl RequestSummary {
    pub fn merge(&mut self, other: Self) {
        for (what, count) in other.counts {
            *self.counts.entry(what).or_default() += count;
        }
        self.slowest_ms = self.slowest_ms.max(other.slowest_ms);
    }
}

impl std::fmt::Display for RequestSummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for ((asked, summary), count) in &self.counts {
            write!(f, "{asked} {summary}: {count}, ")?;
        }
        write!(f, "slowest {} ms", self.slowest_ms)
    }
}

/// Stops the clients when it is dropped. Without this, a failed test would wait for them forever.
pub struct Stops<'a>(pub &'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs clients while `trouble` injects faults, then reads every key at every node. Returns all requests with their results.
/// When `trouble` returns, all nodes must run and serve again.
pub fn record(
    cluster: &mut Cluster,
    load: &Load,
    trouble: impl FnOnce(&mut Cluster),
) -> (Recorded, RequestSummary) {
    let nodes: Vec<String> = (0..cluster.len()).map(|number| cluster.node(number).http.clone()).collect();
    let stop = AtomicBool::new(false);
    let values = AtomicU64::new(1);
    let mut history = Recorded::new();
    let mut summary = RequestSummary::default();
    thread::scope(|scope| {
        let clients: Vec<_> = (0..load.clients)
            .map(|number| {
                let seed = load.seed.wrapping_mul(1_000_003).wrapping_add(number as u64);
                let stays = number < load.staying.0;
                let at = if stays { load.staying.1 } else { number };
                let mut client = client::Client::new(&nodes, at, seed, &values);
                client.stays = stays;
                let stop = &stop;
                let load = &load;
                scope.spawn(move || {
                    client.run(stop, &load.keys, load.think_max_us);
                    client.into_parts()
                })
            })
            .collect();
        let stops = Stops(&stop);
        trouble(cluster);
        drop(stops);
        for client in clients {
            let (recorded, printed) = client.join().expect("a client does not fail");
            history.merge(recorded);
            summary.merge(printed);
        }
    });
    // The final reads show that acknowledged and not overwritten values exist, at every node.
    for at in 0..nodes.len() {
        let mut client = client::Client::new(&nodes, at, load.seed, &values);
        load.keys.iter().for_each(|key| client.read_with_retries(key, at));
        let (recorded, printed) = client.into_parts();
        history.merge(recorded);
        summary.merge(printed);
    }
    (history, summary)
}

/// Checks that the history is linearizable.
///
/// # Panics
/// It is not. The message shows the operations around the violation.
pub fn explain(history: &Recorded, seed: u64) -> HistorySummary {
    history.check(EFFORT_MAX).unwrap_or_else(|violation| {
        let key = violation.key.clone();
        let mut operations: Vec<_> = history.operations(&key).cloned().collect();
        operations.sort_by_key(|operation| operation.called_at);
        let file = std::env::temp_dir().join(format!("tumen-history-{}-{key}.txt", std::process::id()));
        let all: Vec<String> = operations.iter().map(ToString::to_string).collect();
        std::fs::write(&file, all.join("\n")).expect("the operations are kept");
        panic!("seed {seed}: {violation}\nall operations on it: {}", file.display())
    })
}
