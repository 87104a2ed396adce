//! `bench route`: looks up partition, primary and epoch of a 16-byte key in the routing table of a node.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::{ArcSwap, Cache};
use serde::Serialize;
use tumen_core::UnixMillis;
use tumen_core::cluster::membership::member::{Member, NodeInfo, Status, WEIGHT_DEFAULT};
use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
use tumen_core::ids::{
    Boot, ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, NodeName, Revision, Term, Version,
};
use tumen_core::partitioner::Partitioner;
use tumen_core::partitions::routing::RoutingTable;

use super::measuring::median;

/// Number of different keys, large enough that the branch predictor cannot learn them.
const KEYS: usize = 4096;
/// Lookups per run.
const LOOKUPS: usize = 2_000_000;
/// Number of runs. The median is reported.
const RUNS: usize = 9;

/// Results.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figures {
    /// Number of partitions in the table.
    pub(crate) partitions: u32,
    /// Length of a key in bytes.
    pub(crate) key_len: usize,
    /// Median time of a lookup in nanoseconds.
    pub(crate) ns_per_lookup: f64,
    /// Time of a lookup in the fastest run.
    pub(crate) ns_best: f64,
    /// Time of a lookup in the slowest run.
    pub(crate) ns_worst: f64,
    /// Number of allocations in all runs together.
    pub(crate) allocations: u64,
    /// Median time to build the table for a snapshot with 1,024 partitions and swap it in, in milliseconds.
    pub(crate) publish_ms_1024: f64,
}

/// Runs the benchmark on this thread. `allocations` returns the number of allocations that the thread has made.
pub(crate) fn measure(allocations: fn() -> u64) -> Figures {
    let partitions = 1024;
    let table = Arc::new(ArcSwap::from_pointee(RoutingTable::new(&plan(partitions, 3))));
    let keys: Vec<[u8; 16]> =
        (0..KEYS).map(|n| *format!("user:{n:011}").as_bytes().first_chunk().expect("16 bytes")).collect();
    let mut cache = Cache::new(Arc::clone(&table));

    let mut runs: Vec<f64> = Vec::with_capacity(RUNS);
    let before = allocations();
    for _ in 0..RUNS {
        let start = Instant::now();
        for turn in 0..LOOKUPS {
            let table: &Arc<RoutingTable> = cache.load();
            let located = table.locate(black_box(&keys[turn % KEYS])).expect("every key has a primary");
            black_box((located.partition, located.epoch, located.primary));
        }
        runs.push(start.elapsed().as_secs_f64() * 1e9 / LOOKUPS as f64);
    }
    let allocations = allocations() - before;
    runs.sort_by(f64::total_cmp);

    let next = plan(1024, 3);
    // The first builds also pay for memory that the process has never touched.
    let publish_ms_1024 = median((0..RUNS).map(|_| {
        let start = Instant::now();
        table.store(Arc::new(RoutingTable::new(&next)));
        start.elapsed().as_secs_f64() * 1e3
    }));

    Figures {
        partitions,
        key_len: 16,
        ns_per_lookup: runs[RUNS / 2],
        ns_best: runs[0],
        ns_worst: runs[RUNS - 1],
        allocations,
        publish_ms_1024,
    }
}

/// A snapshot in which every partition has a primary.
pub(crate) fn plan(partitions: u32, nodes: u32) -> Snapshot {
    let name = |n: u32| NodeName::new(&format!("node-{n}")).expect("a valid name");
    let member = |n: u32| Member {
        info: NodeInfo {
            id: NodeBoot::new(name(n), Boot(u64::from(n))),
            address: format!("127.0.0.1:{}", 7000 + n),
            http: None,
            zone: None,
            weight: WEIGHT_DEFAULT,
            services: Vec::new(),
            protocol: tumen_core::wire::PROTOCOL,
        },
        status: Status::Up,
    };

    let assignment = |p: u32| Assignment {
        epoch: Epoch(1),
        revision: Revision::ZERO,
        copies: vec![p % nodes, (p + 1) % nodes],
        ..Assignment::default()
    };
    let spec = GroupSpec {
        partitions,
        replication: 2,
        strategy: "rotation".to_owned(),
        mode: Mode::Async,
        partitioner: Partitioner::Hash,
        replicated: false,
    };
    let users =
        GroupPlan { id: GroupId::Users, spec, assignments: (0..partitions).map(assignment).collect() };

    Snapshot {
        cluster: ClusterId(1),
        name: ClusterName::new("bench").expect("a valid name"),
        generation: Generation::ZERO,
        version: Version(1),
        term: Term(1),
        leader: name(0),
        members: (0..nodes).map(member).collect(),
        groups: vec![users],
        steps: 0,
        computed_at: UnixMillis(0),
        hash: 0,
    }
    .sealed()
}
