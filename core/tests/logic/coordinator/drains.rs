//! Tests of drained and undrained nodes, changed weights, and replaced replicas in clusters that rebalance only on
//! request.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::{Config, Departure, RebalancePolicy};
use tumen_core::cluster::placement::drains::{Progress, Stage};
use tumen_core::ids::{NodeName, PartitionId};

use super::world::{World, name};
use super::{ms, placements, replicated_cluster_of};

/// Wanted number of replicas on each node.
fn replicas_per_node(world: &World) -> BTreeMap<NodeName, usize> {
    let snapshot = world.snapshot();
    let mut copies: BTreeMap<NodeName, usize> =
        snapshot.members.iter().map(|member| (member.name().clone(), 0)).collect();
    for (_, assignment) in snapshot.partitions() {
        for at in &assignment.copies {
            *copies.get_mut(snapshot.members[*at as usize].name()).unwrap() += 1;
        }
    }
    copies
}

fn progress(world: &World, node: usize) -> Progress {
    Progress::of(world.snapshot(), &world.control.configuration, &name(node)).unwrap()
}

#[test]
fn a_drained_node_hands_over_what_others_can_hold_and_later_gets_its_share_again() {
    for (nodes, kept) in [(4, 0), (3, 16)] {
        for seed in 0..4 {
            let mut world = replicated_cluster_of(nodes, seed);
            world.unknown_outcomes = 100;
            let before = replicas_per_node(&world);
            world.drain(2, false);
            world.pass(ms(1000));
            // The next leader continues the drain.
            world.elect();
            world.pass(Duration::from_secs(12));
            let by = world.served().values().filter(|boot| boot.node == name(2)).count();
            assert_eq!((replicas_per_node(&world)[&name(2)], by), (kept, 0), "{nodes} nodes, seed {seed}");
            assert_eq!((progress(&world, 2).stage, world.served().len()), (Stage::Drained, 16));
            assert!(world.snapshot().partitions().all(|(_, assignment)| assignment.copies.len() == 3));
            assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Leaving);
            world.check_replica_sets();

            world.undrain(2);
            world.pass(Duration::from_secs(12));
            assert_eq!(
                (replicas_per_node(&world), world.served().len()),
                (before, 16),
                "{nodes} nodes, seed {seed}"
            );
            assert!(world.served().values().any(|boot| boot.node == name(2)));
            world.check_replica_sets();
        }
    }
}

#[test]
fn a_drained_node_that_was_frozen_is_drained_again() {
    for leave in [false, true] {
        let mut world = replicated_cluster_of(4, 7);
        let sleeper = world.boot_of(&name(3)).unwrap();
        if leave {
            world.freeze(&sleeper, Duration::from_secs(3));
            world.drain(3, true);
        } else {
            world.drain(3, false);
            world.pass(Duration::from_secs(8));
            world.freeze(&sleeper, Duration::from_secs(3));
        }
        world.pass(ms(2800));
        assert_eq!(world.snapshot().member("node-3").unwrap().status, Status::Lost);
        world.pass(Duration::from_secs(12));
        let status = world.snapshot().member("node-3").map(|member| member.status);
        assert_eq!(status, (!leave).then_some(Status::Leaving));
        assert_eq!(
            (replicas_per_node(&world).get(&name(3)).copied().unwrap_or(0), world.served().len()),
            (0, 16)
        );
    }
}

#[test]
fn a_weight_changes_shares_until_the_node_is_started_with_another() {
    let mut world = replicated_cluster_of(4, 3);
    assert_eq!(replicas_per_node(&world)[&name(4)], 12);
    world.weigh(4, 300);
    world.pass(Duration::from_secs(8));
    assert_eq!(replicas_per_node(&world)[&name(4)], 16, "it has a replica of each partition");
    world.weigh(4, 10);
    world.pass(Duration::from_secs(8));
    let few = replicas_per_node(&world)[&name(4)];
    assert!(few < 6, "{few}");
    // Neither another leader nor a restart reverts the weight.
    world.elect();
    let victim = world.boot_of(&name(4)).unwrap();
    world.kill(&victim);
    world.start(4);
    world.pass(Duration::from_secs(12));
    assert_eq!(
        (replicas_per_node(&world)[&name(4)], world.snapshot().member("node-4").unwrap().info.weight),
        (few, 10)
    );
    for weight in [200, 100] {
        let victim = world.boot_of(&name(4)).unwrap();
        world.kill(&victim);
        world.weight = weight;
        world.start(4);
        world.pass(Duration::from_secs(12));
        assert_eq!(world.snapshot().member("node-4").unwrap().info.weight, weight);
        assert!(world.control.configuration.is_empty(), "what was set for the former weight is over");
    }
    world.check_replica_sets();
}

/// A cluster that rebalances only on request.
fn with_manual_rebalance(nodes: usize, replicated: bool) -> World {
    let config = Config { min_nodes: nodes, rebalance: RebalancePolicy::Manual, ..Config::default() };
    let mut world =
        if replicated { World::replicated(21, 16, 3, config) } else { World::new(21, 16, 3, config) };
    let boots: Vec<_> = (1..=nodes).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(4000));
    world
}

/// Checks that the replicas of each partition stayed on their nodes.
fn unmoved(world: &World, before: &BTreeMap<PartitionId, Vec<NodeName>>, gone: &NodeName) {
    for (partition, (.., now)) in placements(world) {
        let mut kept = before[&partition].iter().filter(|node| *node != gone);
        assert!(kept.all(|node| now.contains(node)), "{partition}: {:?} {now:?}", before[&partition]);
        assert_eq!(now.len(), 3, "{partition}");
    }
}

#[test]
fn with_manual_rebalance_lost_replicas_are_replaced_and_nothing_else_moves() {
    for replicated in [false, true] {
        let mut world = with_manual_rebalance(4, replicated);
        let before: BTreeMap<_, _> =
            placements(&world).into_iter().map(|(partition, (.., copies))| (partition, copies)).collect();
        let victim = world.boot_of(&name(3)).unwrap();
        world.kill(&victim);
        world.pass(Duration::from_secs(45));
        assert_eq!((world.snapshot().members.len(), world.served().len()), (3, 16));
        unmoved(&world, &before, &name(3));
        if replicated {
            world.check_replica_sets();
        }
        // Three nodes have all replicas now. Missing ones are created once another node joins.
        let victim = world.boot_of(&name(4)).unwrap();
        world.kill(&victim);
        world.pass(Duration::from_secs(45));
        assert!(world.snapshot().partitions().all(|(_, assignment)| assignment.copies.len() == 2));
        world.start(5);
        world.pass(Duration::from_secs(12));
        if replicated {
            assert_eq!(replicas_per_node(&world)[&name(5)], 16);
            world.check_replica_sets();
        }
        assert_eq!(world.served().len(), 16);
    }
}

#[test]
fn with_manual_rebalance_a_drain_moves_only_the_nodes_replicas() {
    for leave in [false, true] {
        let mut world = with_manual_rebalance(4, true);
        let before: BTreeMap<_, _> =
            placements(&world).into_iter().map(|(partition, (.., copies))| (partition, copies)).collect();
        world.drain(2, leave);
        world.pass(Duration::from_secs(12));
        unmoved(&world, &before, &name(2));
        assert_eq!(world.snapshot().member("node-2").is_none(), leave);
        assert!(!placements(&world).values().any(|(.., copies)| copies.contains(&name(2))));
        assert_eq!(world.served().len(), 16);
        world.check_replica_sets();
        if !leave {
            world.undrain(2);
            world.pass(Duration::from_secs(8));
            assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Up);
            assert_eq!(replicas_per_node(&world)[&name(2)], 0, "nobody asked for balance");
        }
    }
}

#[test]
fn with_manual_rebalance_a_rolling_restart_without_disks_keeps_all_replicas() {
    let mut world = with_manual_rebalance(3, true);
    for node in 1..=3 {
        let boot = world.boot_of(&name(node)).unwrap();
        world.depart(&name(node), Departure::Stop { grace: Duration::ZERO });
        world.pass(ms(3000));
        world.kill(&boot);
        world.pass(ms(500));
        if world.leader.is_none() {
            world.elect();
        }
        world.start(node);
        world.pass(Duration::from_secs(10));
        assert_eq!(replicas_per_node(&world).into_values().collect::<Vec<_>>(), [16; 3], "after node-{node}");
        world.check_replica_sets();
    }
}

/// Nodes fail, freeze and return while they are drained, undrained and given other weights. In the end all partitions
/// are served and have their replicas, and each node matches its latest request.
#[test]
fn storms_of_drains_and_weights_end_as_requested() {
    for seed in crate::storms::seeds(1) {
        let mut world =
            if seed % 2 == 0 { replicated_cluster_of(5, 500 + seed) } else { with_manual_rebalance(5, true) };
        world.unknown_outcomes = 100;
        for _ in 0..12 {
            let n = 1 + world.chance(5) as usize;
            match (world.chance(8), world.boot_of(&name(n))) {
                (0, Some(boot)) => world.kill(&boot),
                (1, Some(boot)) => {
                    let lasts = ms(u64::from(world.chance(4000)));
                    world.freeze(&boot, lasts);
                }
                (2, _) => world.elect(),
                (3 | 4, Some(_)) => world.drain(n, false),
                (5, _) => world.undrain(n),
                (6, Some(_)) => {
                    let weight = 1 + world.chance(300);
                    world.weigh(n, weight);
                }
                _ => {}
            }
            if world.boot_of(&name(n)).is_none() {
                world.start(n);
            }
            if world.leader.is_none() {
                world.elect();
            }
            let pause = ms(u64::from(world.chance(3000)));
            world.pass(pause);
        }
        world.unknown_outcomes = 0;
        world.pass(ms(8000));
        world.elect();
        world.pass(Duration::from_secs(60));
        if !world.lost().is_empty() {
            continue;
        }
        assert_eq!(world.served().len(), 16, "seed {seed}");
        world.check_replica_sets();
        // If every node is drained, no node can take a replica over, and an additional one stays where it is.
        let all_drained = world.snapshot().members.iter().all(|member| member.status == Status::Leaving);
        for (partition, assignment) in world.snapshot().partitions() {
            let count = assignment.copies.len();
            assert!(
                count == 3 || (all_drained && count > 3),
                "seed {seed}: {partition} has {count} replicas"
            );
        }
        for n in 1..=5 {
            let progress = progress(&world, n);
            assert!(progress.is_done(), "seed {seed}: node-{n} is {progress:?}");
        }
        (1..=5).for_each(|n| world.undrain(n));
        world.rebalance().unwrap();
        world.pass(Duration::from_secs(20));
        let members = &world.snapshot().members;
        assert!(members.iter().all(|member| member.status == Status::Up), "seed {seed}: {members:#?}");
        assert_eq!(world.served().len(), 16, "seed {seed}");
        world.check_replica_sets();
        for (partition, assignment) in world.snapshot().partitions() {
            assert_eq!(assignment.copies.len(), 3, "seed {seed}: {partition}");
        }
    }
}
