//! Nodes of a cluster with `consistency = "available"`.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_actors::clock::Clock;
use tumen_actors::node::Runtime;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::ids::NodeName;
use tumen_lab::network::SimulatedNetwork;

use super::counting_child::named;
use super::{all_ready, kinds, until};

/// Starts a node with `consistency = "available"`.
async fn start(
    world: &SimulatedNetwork,
    clock: Clock,
    n: usize,
    seeds: &[usize],
    min_nodes: usize,
) -> Runtime {
    let mut settings = named(world, n, seeds, min_nodes);
    settings.clock = clock;
    settings.consistency = SplitPolicy::Available;
    Runtime::start(settings, kinds()).await.unwrap()
}

pub async fn cluster(world: &SimulatedNetwork, n: usize) -> Vec<Runtime> {
    super::show_logs();
    // The wall clock decides conflicts, so it has to follow virtual time.
    let clock = Clock::simulated();
    let mut nodes = vec![start(world, clock, 1, &[], n).await];
    for at in 2..=n {
        nodes.push(start(world, clock, at, &[1], 1).await);
    }
    all_ready(&nodes).await;
    nodes
}

pub fn names_of(nodes: &[Runtime]) -> Vec<NodeName> {
    nodes.iter().map(|node| node.id().node.clone()).collect()
}

/// Returns whether these nodes are exactly the members of one cluster, and all of them serve.
pub fn have_merged(nodes: &[Runtime]) -> bool {
    let snapshots: Vec<_> = nodes.iter().filter_map(|node| node.snapshots().newest()).collect();
    let same =
        snapshots.iter().map(|snapshot| (snapshot.cluster, snapshot.version)).collect::<BTreeSet<_>>().len()
            == 1;
    let serving = |snapshot: &tumen_core::cluster::placement::snapshot::Snapshot| {
        snapshot.members.iter().filter(|member| member.status.may_serve()).count()
    };
    snapshots.len() == nodes.len()
        && same
        && snapshots.iter().all(|snapshot| serving(snapshot) == nodes.len())
        && nodes.iter().all(|node| node.ready().is_ok())
}

pub async fn wait_until_merged(nodes: &[Runtime]) {
    let one = async { until("they are one cluster", || have_merged(nodes)).await };
    if tokio::time::timeout(Duration::from_secs(50), one).await.is_err() {
        nodes.iter().for_each(show);
        panic!("they are not one cluster");
    }
}

/// Prints a node's state, to find the cause of a failed test.
#[expect(clippy::print_stderr, reason = "what is shown where a test fails")]
pub fn show(node: &Runtime) {
    let snapshot = node.snapshots().newest();
    let members = snapshot.as_ref().map(|snapshot| {
        let member =
            |it: &tumen_core::cluster::membership::member::Member| format!("{} {:?}", it.name(), it.status);
        (snapshot.cluster, snapshot.version, snapshot.members.iter().map(member).collect::<Vec<_>>())
    });
    let leader = (node.leader(), node.term());
    let leaves = node.lease_guard().is_leaving();
    eprintln!(
        "{} {members:?} {:?} {leader:?} {:?} {leaves}",
        node.id(),
        node.ready(),
        node.lost_partitions()
    );
}
