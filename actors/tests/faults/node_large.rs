//! Whole nodes on virtual time commit, distribute and apply the largest snapshot that can be configured, and reject one
//! that is too large.

use std::time::Duration;

use crate::nodes::{kinds, settings, three_vote, until};
use tumen_actors::calls::Kinds;
use tumen_actors::node::{LeaderRequestError, Runtime, Settings};
use tumen_core::cluster::consensus::requests::ClusterRequest;
use tumen_core::cluster::placement::coordinator::{AskError, CreatePolicy};
use tumen_core::ids::{GroupId, Version};
use tumen_lab::network::{NetworkConditions, SimulatedNetwork};

fn with(mut settings: Settings, partitions: u32, replication: u32) -> Settings {
    let spec = &mut settings.groups[0].1;
    (spec.partitions, spec.replication) = (partitions, replication);
    settings
}

#[tokio::test(start_paused = true)]
#[ignore = "a soak: .ci/full runs it"]
async fn three_nodes_share_65_536_partitions_with_three_replicas_each() {
    crate::nodes::show_logs();
    const PARTITIONS: u32 = 65_536;
    let world = SimulatedNetwork::new(1, NetworkConditions::default());
    let mut running = Vec::new();
    for n in 1..=3 {
        let seeds: &[usize] = if n == 1 { &[] } else { &[1] };
        let settings = with(settings(&world, n, seeds, 3), PARTITIONS, 3);
        running.push(Runtime::start(settings, kinds()).await.unwrap());
    }
    until("all nodes are ready", || running.iter().all(|node| node.ready().is_ok())).await;
    three_vote(&running).await;
    let first = running[0].snapshots().newest().unwrap();
    assert_eq!(first.users().assignments.len(), PARTITIONS as usize);
    assert!(first.users().assignments.iter().all(|assignment| assignment.copies.len() == 3));
    assert_eq!(crate::nodes::call_all(&running[1]).await.len(), 50);

    // A fourth node joins, which isn't a voter and fetches the snapshot. A quarter of all partitions is released and
    // moves to it.
    let settings = with(settings(&world, 4, &[1], 1), PARTITIONS, 3);
    running.push(Runtime::start(settings, kinds()).await.unwrap());
    until("the fourth serves its share", || {
        running.iter().all(|node| node.ready().is_ok())
            && running[3].progress().borrow().running == PARTITIONS as usize / 4
    })
    .await;
    assert_eq!(crate::nodes::call_all(&running[3]).await.len(), 50);

    // A node crashes. Its partitions, a quarter of all, move to the others in one snapshot.
    let victim = running.iter().position(|node| Some(node.id().node.clone()) != node.leader()).unwrap();
    world.crash(running[victim].id());
    let victim = running.remove(victim);
    until("others serve what it served", || {
        running.iter().all(|node| {
            node.ready().is_ok()
                && node.snapshots().newest().is_some_and(|snapshot| {
                    let at = snapshot.member_index(victim.id().node.as_str()).map(|at| at as u32);
                    snapshot.version > first.version
                        && snapshot.users().assignments.iter().all(|a| a.copies.first().copied() != at)
                })
        })
    })
    .await;
    assert_eq!(crate::nodes::call_all(&running[0]).await.len(), 50);
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_too_large_is_rejected_with_its_size() {
    crate::nodes::show_logs();
    let world = SimulatedNetwork::new(2, NetworkConditions::default());
    let mut running = Vec::new();
    for n in 1..=5 {
        let seeds: &[usize] = if n == 1 { &[] } else { &[1] };
        let mut settings = with(settings(&world, n, seeds, 5), 65_536, 5);
        let users = settings.groups[0].1.clone();
        settings.groups.push((GroupId::Names, users));
        settings.coordinator.create = CreatePolicy::Manual;
        running.push(Runtime::start(settings, Kinds::default()).await.unwrap());
    }
    let node = &running[1];
    until("somebody leads", || node.leader().is_some()).await;
    until("all are there", || node.members().live_nodes().len() == 5).await;
    for _ in 0..2 {
        let asked = node.request_leader(ClusterRequest::CreatePartitions, Duration::from_secs(10)).await;
        let Err(LeaderRequestError::Rejected(error @ AskError::PlanTooLong { len, max })) = asked else {
            panic!("{asked:?}")
        };
        assert!(len > max && error.to_string().contains("fewer partitions"), "{error}");
        assert_eq!(node.snapshots().version(), Version::ZERO);
        tokio::time::sleep(Duration::from_secs(6)).await;
    }
}
