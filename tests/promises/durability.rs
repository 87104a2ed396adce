//! Nodes with a data directory keep every acknowledged write when all their processes are killed.

use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, Options, serving_log};

/// Repeatedly kills all nodes during writes and checks that all acknowledged writes exist.
fn kill_all(nodes: usize, mode: &str) {
    let mut cluster =
        Cluster::start(nodes, Options::default().disks().flags(&["--mode", mode, "--partitions", "16"]));
    let mut kept = Vec::new();
    for round in 0..tumen_harness::quick_or_long(1, 3) {
        kept.extend(write_during(&mut cluster, round, |cluster| {
            (0..nodes).for_each(|number| cluster.kill9(number));
        }));
        cluster.start_all();
        cluster.wait_until_settled();
        let gone = missing(&cluster, &kept);
        eprintln!("{mode}, round {round}: {} were acknowledged, {} are gone", kept.len(), gone.len());
        assert_eq!(gone, Vec::<String>::new(), "of {} that were acknowledged", kept.len());
    }
    serving_log::check(&cluster);
}

#[test]
fn after_all_processes_are_killed_sync_keeps_all_acknowledged_writes() {
    kill_all(3, "sync");
}

/// Without other replicas, the workers of several partitions share one write of the journal.
#[test]
fn a_single_node_that_is_killed_keeps_all_acknowledged_writes() {
    kill_all(1, "sync");
    kill_all(1, "async");
}
