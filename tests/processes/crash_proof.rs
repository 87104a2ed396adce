//! Tests the conclusions from a refused connection: a node behind a tunnel keeps running when the tunnel dies.

use std::thread;
use std::time::{Duration, Instant};

use crate::history::Load;
use serde_json::Value as Json;
use tumen_harness::tunnel::Tunnel;
use tumen_harness::{Cluster, Options, PATIENCE, check, state_of, wait_until};

/// The node behind the tunnel. After two nodes lose their session, the one with the smaller name connects first. The names
/// are chosen so that the others connect to this node.
const TUNNELLED: usize = 0;

/// Starts three nodes. The first founds the cluster and is reached through a tunnel. Another node is the leader.
fn start(flags: &[&str]) -> (Cluster, Tunnel) {
    let names = ["tango", "alpha", "bravo"].map(str::to_owned).to_vec();
    let options = Options { names, ..Options::default() }.alone();
    let mut cluster =
        Cluster::prepare(3, options.flags(&["--mode", "sync", "--partitions", "16"]).flags(flags));
    let tunnel = Tunnel::to(&cluster.node(TUNNELLED).listen);
    cluster.node_mut(TUNNELLED).flag(&["--advertise", &tunnel.address]);
    for number in [1, 2] {
        cluster.node_mut(number).flag(&["--join", &tunnel.address]);
    }
    for number in 0..3 {
        cluster.launch(number);
        wait_until("it is ready", PATIENCE, || cluster.try_get(number, "/ready"));
    }
    cluster.wait_until_balanced();
    while cluster.leader(1) == TUNNELLED {
        // The freeze is longer than the election timeout and shorter than the node's lease.
        cluster.freeze(TUNNELLED);
        thread::sleep(Duration::from_millis(600));
        cluster.thaw(TUNNELLED);
        cluster.wait_until_settled();
    }
    (cluster, tunnel)
}

/// The partitions whose primary is the tunnelled node, each with its epoch, as seen by another node.
fn served(cluster: &Cluster) -> Vec<(String, u64)> {
    let shown = cluster.get(1, "/partitions");
    let partitions = shown["partitions"].as_array().unwrap().iter();
    let own = partitions.filter(|one| one["primary_node"] == cluster.node(TUNNELLED).name.as_str());
    own.map(|one| (one["id"].as_str().unwrap().to_owned(), one["epoch"].as_u64().unwrap())).collect()
}

fn load(seed: u64) -> Load {
    let keys = (0..12).map(|number| format!("k{number}")).collect();
    Load { clients: 6, keys, think_max_us: 10_000, staying: (2, TUNNELLED), seed }
}

#[test]
fn a_node_whose_tunnel_died_keeps_its_partitions() {
    let (mut cluster, mut tunnel) = start(&[]);
    let before = served(&cluster);
    assert!(!before.is_empty());
    let (history, summary) = crate::history::record(&mut cluster, &load(1), |cluster| {
        thread::sleep(Duration::from_millis(300));
        tunnel.end();
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(4) {
            let shown = cluster.get(1, "/cluster");
            assert_eq!(state_of(&shown, "tango"), Some("up"), "after {:?}: {shown}", begun.elapsed());
            thread::sleep(Duration::from_millis(5));
        }
        cluster.wait_until_settled();
    });
    eprintln!("{summary}");
    assert_eq!(served(&cluster), before, "it served them all the time");
    crate::history::explain(&history, 1);
}

#[test]
fn a_node_that_was_taken_for_dead_by_mistake_comes_back_by_itself() {
    // The operator declares that a refused connection always proves a crash, although the tunnel makes this wrong.
    let (mut cluster, mut tunnel) = start(&["--crash-proof", "always"]);
    let boot = boot_of(&cluster);
    let before = served(&cluster);
    crate::history::record(&mut cluster, &load(2), |cluster| {
        tunnel.end();
        // The partitions get new epochs. The node itself returns too early to be marked as lost.
        wait_until("it is taken for dead", PATIENCE, || {
            let now = served(cluster);
            check(before.iter().all(|one| !now.contains(one)), || format!("{now:?}"))
        });
        cluster.wait_until_balanced();
    });
    assert_eq!(boot_of(&cluster), boot, "the same process serves again");
}

fn boot_of(cluster: &Cluster) -> Json {
    let shown = cluster.get(1, "/cluster");
    shown["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "tango").unwrap()["boot"].clone()
}
