//! The health of a cluster, as each node sees it: on the simulated network and tokio's paused clock.

use std::sync::Arc;
use std::time::Duration;

use crate::nodes::{adder, all_ready, replicate, settings, show_logs, start_replicated, until};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::TryRecvError;
use tumen_actors::node::{Event, Runtime};
use tumen_core::cluster::health::{Assessment, Change, Reason, Standing, Status};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::GroupId;
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

fn seen(node: &Runtime) -> Arc<Assessment> {
    node.health().last().map(|(assessment, _)| assessment).unwrap_or_default()
}

fn codes(node: &Runtime) -> Vec<&'static str> {
    seen(node).reasons.iter().map(Reason::code).collect()
}

async fn wait_for_health(nodes: &[&Runtime], status: Status, expected: &[&str]) {
    let so = |node: &&Runtime| {
        let looked = node.health().last().is_some();
        looked && seen(node).status == status && codes(node) == expected
    };
    for _ in 0..24_000 {
        if nodes.iter().all(so) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let all: Vec<_> = nodes.iter().map(|node| (node.id().to_string(), codes(node))).collect();
    panic!("not {status} for {expected:?}: {all:?}");
}

/// Clears the warning that a failover causes, because one kind of these nodes has the mode `async`.
async fn acknowledge_loss(node: &Runtime) {
    until("the failover is reported", || codes(node).contains(&"writes_maybe_lost")).await;
    node.acknowledge_power_cut(Duration::from_secs(5)).await.unwrap();
}

/// The events about the cluster's health, as statuses and codes.
fn health_changes(
    events: &mut broadcast::Receiver<Event>,
) -> Vec<(Status, Vec<&'static str>, Vec<&'static str>)> {
    let mut changes = Vec::new();
    loop {
        match events.try_recv() {
            Ok(Event::HealthChanged { change: Change::Cluster { to, raised, cleared, .. } }) => {
                let codes = |reasons: &[Reason]| reasons.iter().map(Reason::code).collect();
                changes.push((to, codes(&raised), codes(&cleared)));
            }
            Ok(_) => {}
            Err(TryRecvError::Empty | TryRecvError::Closed) => return changes,
            Err(TryRecvError::Lagged(count)) => panic!("{count} events were missed"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_loses_a_node_is_degraded_until_it_is_back() {
    let world = SimulatedNetwork::new(81, NetworkConditions::default());
    let mut nodes = crate::nodes::replicated(&world, 3, Mode::Sync).await;
    wait_for_health(&nodes.iter().collect::<Vec<_>>(), Status::Healthy, &[]).await;
    for node in &nodes {
        let seen = seen(node);
        assert_eq!(seen.tally(GroupId::Users), [16, 0, 0], "{seen:?}");
        assert_eq!(seen.replicas(GroupId::Users), (48, 48));
        assert!(seen.nodes.iter().all(|node| node.status == Status::Healthy), "{seen:?}");
    }
    let leader = nodes[0].leader().unwrap();
    let victim = nodes.iter().position(|node| node.id().node != leader).unwrap();
    let gone = nodes.remove(victim);
    let mut events: Vec<_> = nodes.iter().map(Runtime::events).collect();
    world.crash(gone.id());
    let survivors: Vec<&Runtime> = nodes.iter().collect();
    acknowledge_loss(survivors[0]).await;
    wait_for_health(&survivors, Status::Degraded, &["copies_missing", "node_lost"]).await;
    for node in &survivors {
        let seen = seen(node);
        let lost = seen.nodes.iter().find(|node| node.id.node == gone.id().node).unwrap();
        assert_eq!((lost.status, lost.reasons.len()), (Status::Critical, 1), "{seen:?}");
        assert_eq!(seen.replicas(GroupId::Users), (32, 48));
    }
    // The node returns as another boot without its data.
    let number = gone.id().node.as_str().strip_prefix("node-").unwrap().parse().unwrap();
    let others: Vec<usize> = (1..=3).filter(|n| *n != number).collect();
    let back = start_replicated(&world, number, &others, 1, Mode::Sync).await;
    nodes.push(back);
    all_ready(&nodes).await;
    wait_for_health(&nodes.iter().collect::<Vec<_>>(), Status::Healthy, &[]).await;
    for events in &mut events {
        let changes = health_changes(events);
        let first = changes.first().unwrap();
        let last = changes.last().unwrap();
        assert_eq!((first.0, last.0), (Status::Degraded, Status::Healthy), "{changes:?}");
        let mut known = Vec::new();
        for (_, raised, cleared) in &changes {
            known.retain(|code| !cleared.contains(code));
            assert!(raised.iter().all(|code| !known.contains(code)), "told twice: {changes:?}");
            known.extend(raised);
        }
        assert!(known.is_empty(), "{changes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_partition_is_critical_on_every_node_and_healed_is_healthy() {
    let world = SimulatedNetwork::new(82, NetworkConditions::default());
    show_logs();
    let mut nodes = Vec::new();
    for at in 1..=5 {
        let (seeds, min_nodes) = if at == 1 { (&[][..], 5) } else { (&[1][..], 1) };
        let mut settings = settings(&world, at, seeds, min_nodes);
        replicate(&mut settings, Mode::Sync);
        // No node creates replacement replicas in the meantime.
        settings.coordinator.rebuild_after = Duration::from_secs(3_600);
        nodes.push(Runtime::start(settings, adder::kinds()).await.unwrap());
    }
    all_ready(&nodes).await;
    until("all vote", || nodes.iter().all(|node| node.voters().len() == 5)).await;
    wait_for_health(&nodes.iter().collect::<Vec<_>>(), Status::Healthy, &[]).await;
    // Two of the three replicas of a partition are isolated. Neither of their nodes is the leader.
    let leader = nodes[0].leader().unwrap();
    let snapshot = nodes[0].snapshots().newest().unwrap();
    let (partition, gone) = snapshot
        .partitions()
        .find_map(|(partition, assignment)| {
            let copies = assignment.copies.iter().map(|at| snapshot.members[*at as usize].id().clone());
            let others: Vec<_> = copies.filter(|id| id.node != leader).take(2).collect();
            let primary = snapshot.primary_of(partition)?.0;
            (others.len() == 2 && others.contains(primary)).then_some((partition, others))
        })
        .unwrap();
    let name = |node: &Runtime| node.id().node.clone();
    let (away, rest): (Vec<&Runtime>, Vec<&Runtime>) =
        nodes.iter().partition(|node| gone.contains(node.id()));
    let named = |nodes: &[&Runtime]| nodes.iter().map(|node| name(node)).collect::<Vec<_>>();
    world.cut(&named(&away), &named(&rest));
    let survivors: Vec<&Runtime> = nodes.iter().filter(|node| !gone.contains(node.id())).collect();
    let critical = |node: &&Runtime| {
        let seen = seen(node);
        let at = seen.partitions.iter().find(|one| one.id == partition);
        seen.status == Status::Critical
            && codes(node).contains(&"partitions_lost")
            && at.is_some_and(|one| one.standing == Standing::Lost && one.status() == Status::Critical)
    };
    until("it is critical", || survivors.iter().all(critical)).await;
    // The isolated nodes report it too.
    let cut_off = nodes.iter().find(|node| gone.contains(node.id())).unwrap();
    until("it has no lease", || codes(cut_off).contains(&"no_lease")).await;
    assert_eq!(seen(cut_off).status, Status::Critical);
    world.heal_all();
    wait_for_health(&nodes.iter().collect::<Vec<_>>(), Status::Degraded, &["writes_maybe_lost"]).await;
    acknowledge_loss(survivors[0]).await;
    wait_for_health(&nodes.iter().collect::<Vec<_>>(), Status::Healthy, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_node_lacks_replicas_and_a_waiting_node_has_no_snapshot() {
    let world = SimulatedNetwork::new(83, NetworkConditions::default());
    let alone = start_replicated(&world, 1, &[], 1, Mode::Sync).await;
    wait_for_health(&[&alone], Status::Degraded, &["copies_missing"]).await;
    assert_eq!(seen(&alone).replicas(GroupId::Users), (16, 48));
    let waits = start_replicated(&world, 2, &[3], 1, Mode::Sync).await;
    wait_for_health(&[&waits], Status::Critical, &["no_plan"]).await;
}
