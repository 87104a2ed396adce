//! Tests of the leader's state machine with several nodes: fixed scenarios, and storms of seeded random faults.

mod drains;
mod formats;
mod grace;
mod lagging;
mod late_releases;
mod settings;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::{
    AskError, Config, CreatePolicy, Departure, LossOutcome, RebalancePolicy, UnreadableReplicas,
};
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId, Version};
use world::{World, name};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn cluster_of(nodes: usize, seed: u64) -> World {
    let mut world =
        World::new(seed, 16, 3, Config { min_nodes: nodes, silence_grace: ms(0), ..Config::default() });
    let boots: Vec<_> = (1..=nodes).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(2500));
    world
}

#[test]
fn three_nodes_come_to_serve_everything_once() {
    let world = cluster_of(3, 1);
    assert_eq!(world.snapshot().version, Version(1));
    assert_eq!(world.served().len(), 16);
}

#[test]
fn concurrent_requests_create_the_partitions_once() {
    let config = Config { min_nodes: 2, create: CreatePolicy::Manual, ..Config::default() };
    let mut world = World::new(11, 16, 3, config);
    let first = world.start(1);
    world.pass(ms(10));
    world.lead(&first);
    world.pass(ms(100));
    assert_eq!(world.create(), Err(AskError::TooFewNodes { present: 1, wanted: 2 }));
    world.start(2);
    world.pass(ms(100));
    assert_eq!([world.create(), world.create()], [Ok(true), Ok(false)]);
    world.pass(ms(2500));
    assert_eq!((world.create(), world.snapshot().version), (Ok(false), Version(1)));
    assert_eq!(world.served().len(), 16);
}

#[test]
fn requested_partitions_are_created_although_a_proposal_is_lost() {
    for seed in 0..20 {
        let config = Config { create: CreatePolicy::Manual, ..Config::default() };
        let mut world = World::new(seed, 16, 3, config);
        world.unknown_outcomes = 900;
        let first = world.start(1);
        world.pass(ms(10));
        world.lead(&first);
        world.pass(ms(100));
        assert_eq!(world.create(), Ok(true));
        world.pass(Duration::from_secs(30));
        assert_eq!(world.served().len(), 16, "seed {seed}");
    }
}

#[test]
fn a_living_node_that_was_taken_for_dead_comes_back_by_itself() {
    for seed in 0..20 {
        let mut world = cluster_of(3, seed);
        // Another process rejects connections in place of the node, so the proof of the node's crash is wrong. The node
        // is frozen during that time, because two nodes would serve otherwise.
        let victim = world.boot_of(&name(3)).unwrap();
        world.refusing.insert(name(3));
        world.freeze(&victim, ms(1700));
        world.interrupt(&victim, ms(1800));
        world.pass(ms(200));
        assert_eq!(world.snapshot().member("node-3").unwrap().status, Status::Lost, "seed {seed}");
        world.pass(ms(5000));
        let back = world.snapshot().member("node-3").unwrap().clone();
        assert_eq!((back.id(), back.status), (&victim, Status::Up), "seed {seed}");
        assert_eq!(world.served().len(), 16);
        // The next proof of its end counts as well.
        world.refusing.clear();
        world.kill(&victim);
        world.pass(ms(200));
        assert_eq!(world.snapshot().member("node-3").unwrap().status, Status::Lost, "seed {seed}");
    }
}

#[test]
fn a_burst_of_joins_is_one_change_or_two() {
    let mut world = World::new(2, 16, 3, Config::default());
    let first = world.start(1);
    world.lead(&first);
    world.pass(ms(2500));
    let before = world.snapshot().version;
    for n in 2..=6 {
        world.start(n);
        world.pass(ms(200));
    }
    world.pass(ms(5000));
    let snapshot = world.snapshot();
    assert_eq!(snapshot.members.len(), 6);
    assert!(snapshot.version.0 - before.0 <= 2, "{} snapshots", snapshot.version.0 - before.0);
    assert_eq!(world.served().len(), 16);
}

/// Three nodes in a cluster that rebalances only on request.
fn cluster_with_manual_rebalance(seed: u64, replicated: bool) -> World {
    let config = Config { min_nodes: 3, rebalance: RebalancePolicy::Manual, ..Config::default() };
    let make = if replicated { World::replicated } else { World::new };
    let mut world = make(seed, 16, 2, config);
    let boots: Vec<_> = (1..=3).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(4000));
    world
}

/// Primary, epoch and nodes with replicas, in order, for each partition.
fn placements(world: &World) -> BTreeMap<PartitionId, (NodeBoot, Epoch, Vec<NodeName>)> {
    let snapshot = world.snapshot();
    let placements = snapshot.partitions().map(|(partition, assignment)| {
        let (primary, epoch) = snapshot.primary_of(partition).unwrap();
        let copies = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name().clone());
        (partition, (primary.clone(), epoch, copies.collect()))
    });
    placements.collect()
}

#[test]
fn with_manual_rebalance_a_join_moves_nothing_until_requested() {
    for replicated in [false, true] {
        let mut world = cluster_with_manual_rebalance(12, replicated);
        let before = placements(&world);
        assert_eq!(world.served().len(), 16);
        // One node sorts before all others, and one after them.
        let joined = [world.start(0), world.start(4)];
        world.pass(Duration::from_secs(20));
        assert_eq!(world.snapshot().members.len(), 5, "they are members");
        assert_eq!(placements(&world), before);
        // The next leader does not rebalance either.
        let next = world.boot_of(&name(2)).unwrap();
        world.lead(&next);
        world.pass(Duration::from_secs(20));
        assert_eq!(placements(&world), before);
        assert_eq!(world.served().len(), 16);

        world.rebalance().unwrap();
        world.pass(Duration::from_secs(20));
        assert_eq!((world.served().len(), world.primaries()), (16, (3, 4)));
        for node in &joined {
            assert!(placements(&world).values().any(|(_, _, copies)| copies.contains(&node.node)));
        }
        // The request applied only once.
        let after = placements(&world);
        world.start(5);
        world.pass(Duration::from_secs(20));
        assert_eq!((world.snapshot().members.len(), placements(&world)), (6, after));
        // The replicas of a restarted node become members again, which is no request for a rebalance.
        let victim = world.boot_of(&name(3)).unwrap();
        world.kill(&victim);
        world.start(3);
        world.pass(Duration::from_secs(20));
        assert_eq!((world.served().len(), world.snapshot().members.len()), (16, 6));
        assert!(!placements(&world).values().any(|(_, _, copies)| copies.contains(&name(5))));
    }
}

#[test]
fn with_manual_rebalance_a_lost_primary_is_still_replaced() {
    for replicated in [false, true] {
        let mut world = cluster_with_manual_rebalance(13, replicated);
        world.start(4);
        world.pass(Duration::from_secs(10));
        let before = placements(&world);
        let victim = world.boot_of(&name(2)).unwrap();
        world.kill(&victim);
        world.pass(ms(20));
        assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Lost);
        assert_eq!(world.served().len(), 16);
        for (partition, (primary, epoch, copies)) in placements(&world) {
            let (previous, old, held) = &before[&partition];
            if *previous == victim {
                assert!(held.contains(&primary.node), "{partition} goes to a node with a replica");
                assert_eq!(epoch, old.next());
            } else {
                assert_eq!((&primary, epoch, &copies), (previous, *old, held));
            }
        }
        assert!(before.values().any(|(previous, ..)| *previous == victim));
    }
}

#[test]
fn a_crashed_primary_is_replaced_at_once_and_its_replicas_are_awaited() {
    let mut world = cluster_of(4, 3);
    let victim = world.boot_of(&name(3)).unwrap();
    world.kill(&victim);
    world.pass(ms(20));
    assert_eq!(world.snapshot().member("node-3").unwrap().status, Status::Lost);
    assert_eq!(world.served().len(), 16);
    world.pass(Duration::from_secs(31));
    assert!(world.snapshot().member("node-3").is_none(), "its replicas are rebuilt");
    assert_eq!(world.served().len(), 16);
}

#[test]
fn a_crashed_leader_is_replaced_without_waiting_for_its_lease() {
    let mut world = cluster_of(3, 4);
    let victim = world.boot_of(&name(1)).unwrap();
    world.kill(&victim);
    world.pass(ms(5));
    world.elect();
    world.pass(ms(30));
    assert!(
        world
            .snapshot()
            .users()
            .assignments
            .iter()
            .all(|a| { world.snapshot().primary(a).is_some_and(|m| m.name() != &name(1)) })
    );
    world.pass(ms(200));
    assert_eq!(world.served().len(), 16);
}

#[test]
fn a_frozen_node_is_replaced_after_its_lease_and_serves_again_after_the_thaw() {
    let mut world = cluster_of(3, 5);
    let sleeper = world.boot_of(&name(2)).unwrap();
    world.freeze(&sleeper, Duration::from_secs(10));
    world.pass(ms(2600));
    assert_eq!(world.served().len(), 16);
    assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Lost);
    world.pass(Duration::from_secs(12));
    assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Up);
    assert!(world.served().values().any(|boot| *boot == sleeper));
}

#[test]
fn a_leader_that_was_cut_off_waits_for_the_members_that_return_late() {
    for seed in 0..20 {
        let mut world = cluster_of(3, seed);
        // The second node returns within one lease after the first.
        for (n, frozen) in [(2, 10_000), (3, 10_400)] {
            let sleeper = world.boot_of(&name(n)).unwrap();
            world.freeze(&sleeper, ms(frozen));
        }
        for _ in 0..150 {
            world.pass(ms(100));
            let statuses: Vec<Status> = world.snapshot().members.iter().map(|m| m.status).collect();
            assert_eq!(statuses, [Status::Up; 3], "seed {seed}");
        }
        assert_eq!(world.served().len(), 16, "seed {seed}");
    }
}

#[test]
fn a_restarted_node_keeps_its_replicas_and_serves_only_under_newer_epochs() {
    let mut world = cluster_of(3, 6);
    let before = world.snapshot().clone();
    let victim = world.boot_of(&name(2)).unwrap();
    world.kill(&victim);
    let back = world.start(2);
    world.pass(ms(5000));
    let snapshot = world.snapshot();
    assert_eq!(snapshot.member("node-2").unwrap().id(), &back);
    for (partition, assignment) in snapshot.partitions() {
        let copies: std::collections::BTreeSet<_> = assignment.copies.iter().collect();
        assert_eq!(copies.len(), 3, "no replica moved");
        if snapshot.primary(assignment).unwrap().id() == &back {
            assert!(assignment.epoch > before.assignment(partition).unwrap().epoch);
        }
    }
    assert!(world.served().values().any(|boot| *boot == back));
}

#[test]
fn a_node_that_stops_hands_over_first_and_keeps_its_place() {
    let mut world = cluster_of(3, 7);
    let goer = world.boot_of(&name(2)).unwrap();
    world.depart(&name(2), Departure::Stop { grace: Duration::from_secs(60) });
    world.pass(ms(100));
    assert!(!world.served().values().any(|boot| *boot == goer), "it serves nothing any more");
    assert_eq!(world.served().len(), 16, "and nothing is unserved");
    world.kill(&goer);
    world.pass(ms(2000));
    assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Away);
    let copies: usize = world.snapshot().users().assignments.iter().map(|a| a.copies.len()).sum();
    assert_eq!(copies, 48, "no replica moved");
    world.start(2);
    world.pass(ms(4000));
    assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Up);
    let copies: usize = world.snapshot().users().assignments.iter().map(|a| a.copies.len()).sum();
    assert_eq!(copies, 48);
}

#[test]
fn a_drained_node_that_leaves_hands_over_its_replicas_and_is_removed() {
    let mut world = cluster_of(4, 8);
    world.depart(&name(4), Departure::Drain { leave: true });
    world.pass(ms(8000));
    assert!(world.snapshot().member("node-4").is_none());
    assert_eq!(world.served().len(), 16);
}

#[test]
fn the_next_leader_knows_the_announced_departures() {
    for seed in 0..3 {
        let mut world = cluster_of(4, seed);
        world.unknown_outcomes = 200;
        // One node is gone for good, one is away temporarily, and one is drained, each while the leader changes.
        let gone = world.boot_of(&name(2)).unwrap();
        world.depart(&name(2), Departure::Stop { grace: Duration::ZERO });
        world.depart(&name(3), Departure::Stop { grace: Duration::from_secs(20) });
        world.depart(&name(4), Departure::Drain { leave: true });
        world.pass(ms(2000));
        world.kill(&gone);
        let away = world.boot_of(&name(3)).unwrap();
        world.kill(&away);
        let next = world.boot_of(&name(4)).unwrap();
        world.lead(&next);
        world.pass(ms(5000));
        assert!(world.snapshot().member("node-2").is_none(), "seed {seed}: it is not expected back");
        assert_eq!(world.snapshot().member("node-3").unwrap().status, Status::Away, "seed {seed}");
        let first = world.boot_of(&name(1)).unwrap();
        world.lead(&first);
        world.pass(ms(8000));
        assert!(world.snapshot().member("node-4").is_none(), "seed {seed}: it is to leave, whoever leads");
        // The node still runs, and no leader makes it a member again.
        world.lead(&first);
        world.pass(Duration::from_secs(12));
        assert!(world.snapshot().member("node-4").is_none(), "seed {seed}: it left");
        assert_eq!(world.served().len(), 16, "seed {seed}");
        let leaver = world.boot_of(&name(4)).unwrap();
        world.kill(&leaver);
        world.start(4);
        world.pass(Duration::from_secs(55));
        assert_eq!(
            world.snapshot().member("node-4").unwrap().status,
            Status::Up,
            "seed {seed}: it is another boot"
        );
        let left = world.control.configuration.under("").count();
        assert_eq!(left, 0, "seed {seed}: nobody needs the departures any more");
    }
}

#[test]
fn storms_never_make_two_primaries_and_always_clear() {
    for seed in crate::storms::seeds(5) {
        storm(seed);
    }
}

/// Every second seed has a grace, which some of the storms' freezes outlast.
fn config_of(seed: u64) -> Config {
    Config { silence_grace: ms(if seed.is_multiple_of(2) { 2000 } else { 0 }), ..Config::default() }
}

fn storm(seed: u64) {
    let mut world = World::new(seed, 12, 2, Config { min_nodes: 3, ..config_of(seed) });
    world.unknown_outcomes = 100;
    for n in 1..=5 {
        world.start(n);
    }
    world.pass(ms(10));
    world.elect();
    world.pass(ms(2000));
    let mut going = std::collections::BTreeSet::new();
    for _ in 0..40 {
        let n = 1 + world.chance(5) as usize;
        let running = world.boot_of(&name(n));
        match (world.chance(10), running) {
            (0 | 1, Some(boot)) if world.running().len() > 1 => world.kill(&boot),
            (2 | 3, Some(boot)) if world.running().len() > 1 => {
                let lasts = ms(u64::from(world.chance(6000)));
                world.freeze(&boot, lasts);
            }
            (4, Some(boot)) => {
                world.depart(&name(n), Departure::Stop { grace: ms(20_000) });
                going.insert(boot);
            }
            (5, Some(_)) => world.elect(),
            (_, None) => {
                world.start(n);
            }
            _ => {}
        }
        let pause = u64::from(world.chance(1500));
        world.pass(ms(pause / 2));
        if world.leader.is_none() {
            world.elect();
        }
        world.pass(ms(pause / 2));
    }
    // The faults end. All nodes that are gone or had to leave are restarted, and all partitions are served.
    for n in 1..=5 {
        // Nodes that announced a stop do stop.
        if let Some(boot) = world.boot_of(&name(n)).filter(|boot| going.contains(boot)) {
            world.kill(&boot);
        }
        if world.boot_of(&name(n)).is_none() {
            world.start(n);
        }
    }
    world.pass(Duration::from_secs(8));
    world.elect();
    world.pass(Duration::from_secs(40));
    assert_eq!(world.served().len(), 12, "seed {seed}: unserved after the storm: {:#?}", world.snapshot());
    let members = &world.snapshot().members;
    assert!(members.iter().all(|m| m.status != Status::Lost), "seed {seed}: {members:#?}");
}

fn replicated_cluster_of(nodes: usize, seed: u64) -> World {
    let mut world = World::replicated(seed, 16, 3, Config { min_nodes: nodes, ..config_of(seed) });
    let boots: Vec<_> = (1..=nodes).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(4000));
    world
}

#[test]
fn state_moves_before_primaries_do() {
    for seed in 0..20 {
        let mut world = replicated_cluster_of(3, seed);
        assert_eq!(world.snapshot().version, Version(1));
        world.check_replica_sets();
        world.start(4);
        world.pass(ms(6000));
        // One snapshot for the replicas, and one or two for the primaries that follow them.
        assert!((3..=4).contains(&world.snapshot().version.0), "{}", world.snapshot().version);
        world.check_replica_sets();
        assert_eq!((world.served().len(), world.primaries()), (16, (4, 4)));
    }
}

#[test]
fn an_in_sync_replica_takes_over_and_a_draining_node_waits_for_one() {
    let mut world = replicated_cluster_of(4, 3);
    let victim = world.boot_of(&name(3)).unwrap();
    world.kill(&victim);
    world.pass(ms(20));
    assert_eq!(world.served().len(), 16);
    world.pass(Duration::from_secs(36));
    world.check_replica_sets();
    world.depart(&name(2), Departure::Drain { leave: true });
    world.pass(ms(8000));
    assert!(world.snapshot().member("node-2").is_none(), "it has nothing that counts any more");
    assert_eq!(world.served().len(), 16);
    world.check_replica_sets();
}

#[test]
fn an_unreadable_replica_is_primary_only_if_no_other_can_be() {
    let mut world = replicated_cluster_of(3, 23);
    let of = |world: &World, nodes: &[usize]| -> UnreadableReplicas {
        let partitions = world.snapshot().partitions().map(|(partition, _)| partition);
        partitions.flat_map(|partition| nodes.iter().map(move |n| (partition, name(*n)))).collect()
    };
    let by = |world: &World, n: usize| world.served().values().filter(|id| id.node == name(n)).count();
    assert!(by(&world, 1) > 0);
    for nodes in [&[1][..], &[1, 3]] {
        let unreadable = of(&world, nodes);
        world.report_unreadable(&unreadable);
        // Rebalancing does not return the primaries to these nodes.
        world.pass(Duration::from_secs(8));
        assert_eq!(world.served().len(), 16);
        assert!(nodes.iter().all(|n| by(&world, *n) == 0), "{nodes:?}");
        assert!(
            world.snapshot().partitions().all(|(_, assignment)| assignment.members.len() == 3),
            "all of them count"
        );
    }
    let before = placements(&world);
    let unreadable = of(&world, &[1, 2, 3]);
    world.report_unreadable(&unreadable);
    world.pass(Duration::from_secs(8));
    assert_eq!(placements(&world), before, "nobody else could read them either");
}

#[test]
fn a_single_replica_moves_only_with_its_state() {
    let config = Config { min_nodes: 2, ..Config::default() };
    let mut world = World::replicated(9, 16, 1, config);
    let boots: Vec<_> = (1..=2).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(3000));
    world.start(3);
    world.pass(ms(6000));
    world.check_replica_sets();
    assert_eq!(world.served().len(), 16);
    world.depart(&name(2), Departure::Drain { leave: true });
    world.pass(ms(6000));
    assert!(world.snapshot().member("node-2").is_none());
    world.check_replica_sets();
    assert_eq!(world.served().len(), 16);
}

#[test]
fn storms_over_replicated_partitions_end_with_in_sync_replicas() {
    // Few storms lose a partition. That with seed 8 does.
    let lost: usize = crate::storms::seeds(2).chain([8]).map(storm_of_replicated_partitions).sum();
    assert!(lost > 0, "nothing was ever lost");
}

/// In this storm the replica sets change while a snapshot waits for releases.
#[test]
fn replica_sets_may_change_while_a_snapshot_waits_for_releases() {
    storm_of_replicated_partitions(671);
}

/// Nodes fail, freeze, leave and return. In the end all partitions are served, and the replica sets are exactly as
/// wanted.
///
/// Returns the number of partitions whose loss was accepted.
fn storm_of_replicated_partitions(seed: u64) -> usize {
    eprintln!("seed {seed}");
    let mut world = replicated_cluster_of(5, seed);
    world.unknown_outcomes = 100;
    for _ in 0..8 {
        let node = name(1 + world.chance(5) as usize);
        match (world.chance(6), world.boot_of(&node)) {
            (0 | 1, Some(boot)) => world.kill(&boot),
            (2, Some(boot)) => {
                let lasts = ms(u64::from(world.chance(6000)));
                world.freeze(&boot, lasts);
            }
            (3, _) => world.elect(),
            (4, Some(_)) => world.depart(&node, Departure::Drain { leave: false }),
            _ => {}
        }
        if world.boot_of(&node).is_none() {
            world.start(node.as_str()[5..].parse().unwrap());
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
    for (partition, assignment) in world.snapshot().partitions() {
        assert!(!assignment.members.is_empty(), "seed {seed}: {partition}");
    }
    // Lost partitions stay so until an operator accepts the loss. They then continue with the remaining data, or start
    // empty.
    let lost = world.lost();
    let mut left = lost.clone();
    for _ in 0..=lost.len() {
        for partition in &left {
            world.accept_loss(*partition).unwrap();
        }
        world.pass(ms(8000));
        let outcomes = world.take_losses();
        assert_eq!(outcomes.len(), left.len(), "seed {seed}: {outcomes:?}");
        // Each loss needs a snapshot of its own. A request that was overtaken by another snapshot is repeated.
        left = (outcomes.into_iter())
            .filter_map(|(partition, outcome)| match outcome {
                LossOutcome::Accepted(_) => None,
                LossOutcome::Rejected(AskError::Overtaken(_)) => Some(partition),
                other => panic!("seed {seed}: {partition}: {other:?}"),
            })
            .collect();
    }
    assert_eq!(left, [], "seed {seed}");
    world.pass(Duration::from_secs(20));
    assert_eq!((world.served().len(), world.lost()), (16, vec![]), "seed {seed}");
    world.check_replica_sets();
    lost.len()
}

#[test]
fn a_loss_is_accepted_only_if_fewer_than_s_replicas_can_answer() {
    let mut world = replicated_cluster_of(3, 5);
    let partition = PartitionId::user(0);
    let rejection = |world: &mut World| {
        world.accept_loss(partition).unwrap();
        world.pass(ms(200));
        match world.take_losses().as_slice() {
            [(_, LossOutcome::Rejected(reason))] => reason.to_string(),
            other => panic!("{other:?}"),
        }
    };
    assert!(rejection(&mut world).contains("not lost"));
    assert_eq!(
        world.accept_loss(PartitionId::user(99)),
        Err(AskError::NoSuchPartition(PartitionId::user(99)))
    );

    // Two of three nodes lose all data.
    for node in [2, 3] {
        let boot = world.boot_of(&name(node)).unwrap();
        world.kill(&boot);
    }
    let lead = world.boot_of(&name(1)).unwrap();
    world.lead(&lead);
    world.pass(ms(100));
    for node in [2, 3] {
        world.start(node);
    }
    world.pass(ms(5000));
    assert_eq!(world.lost().len(), 16);
    let before = world.snapshot().assignment(partition).unwrap().clone();
    world.accept_loss(partition).unwrap();
    world.accept_loss(partition).expect("saying it twice is the same as once");
    world.pass(ms(5000));
    let losses = world.take_losses();
    let [(_, LossOutcome::Accepted(accepted))] = losses.as_slice() else { panic!("{losses:?}") };
    assert_eq!((accepted.partition, accepted.epoch), (partition, before.epoch.next()));
    assert_eq!((accepted.survivors.len(), accepted.given_up.len()), (1, 2));
    assert_eq!(accepted.survivors[0].0.node, name(1));
    assert!(rejection(&mut world).contains("not lost"), "it continues and has three replicas again");
    assert_eq!(world.snapshot().assignment(partition).unwrap().members.len(), 3);
    assert_eq!(world.lost().len(), 15, "nobody else's loss was accepted");
}
