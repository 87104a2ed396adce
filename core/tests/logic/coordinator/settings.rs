//! Tests of settings that change while the cluster runs.

use std::time::Duration;

use tumen_core::cluster::configuration::settings::ClusterSetting::{
    self, Mode as SetMode, Replication, Strategy,
};
use tumen_core::cluster::placement::coordinator::{AskError, Config, Departure, RebalancePolicy};
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};
use tumen_core::ids::{Epoch, Version};

use super::world::{World, name};
use super::{ms, placements, replicated_cluster_of};

fn epochs(snapshot: &Snapshot) -> Vec<Epoch> {
    snapshot.partitions().map(|(_, assignment)| assignment.epoch).collect()
}

/// Requests a setting, and waits until it is in force.
fn set(world: &mut World, setting: ClusterSetting) {
    let wanted = setting.to_string();
    world.set(setting).unwrap();
    world.pass(ms(3000));
    assert_eq!(world.take_setting_result(), (false, None), "{wanted} holds");
}

#[test]
fn another_mode_begins_with_another_epoch_of_every_partition_on_the_same_primaries() {
    for with_manual_rebalance in [false, true] {
        let mut world = replicated_cluster_of(3, 1);
        if with_manual_rebalance {
            let rebalance = RebalancePolicy::Manual;
            world = World::replicated(1, 16, 3, Config { min_nodes: 3, rebalance, ..Config::default() });
            let boots: Vec<_> = (1..=3).map(|n| world.start(n)).collect();
            world.lead(&boots[0]);
            world.pass(ms(4000));
        }
        let before = placements(&world);
        set(&mut world, SetMode(Mode::Sync));
        assert_eq!(world.snapshot().users().spec.mode, Mode::Sync);
        let committed =
            world.snapshots.iter().find(|snapshot| snapshot.users().spec.mode == Mode::Sync).unwrap();
        let previous = &world.snapshots[committed.version.0 as usize - 2];
        let changed =
            epochs(previous).iter().zip(epochs(committed)).all(|(before, now)| before.next() == now);
        assert!(changed, "no partition goes on in the former mode");
        let unmoved = placements(&world).into_iter().zip(before);
        assert!(unmoved.into_iter().all(|((_, now), (_, before))| (now.0, now.2) == (before.0, before.2)));
        assert_eq!(world.served().len(), 16);
    }
}

#[test]
fn strong_is_confirmed_after_an_epoch_that_started_when_every_member_knew_it() {
    let mut world = replicated_cluster_of(3, 2);
    let before = world.snapshot().version;
    set(&mut world, SetMode(Mode::Strong));
    assert_eq!(world.snapshot().version, Version(before.0 + 2));
    let epochs: Vec<_> =
        world.snapshots[before.0 as usize - 1..].iter().map(|snapshot| epochs(snapshot)).collect();
    assert!(epochs.windows(2).all(|pair| pair[0].iter().zip(&pair[1]).all(|(a, b)| a.next() == *b)));
    // A repeated request changes nothing.
    set(&mut world, SetMode(Mode::Strong));
    assert_eq!(world.snapshot().version, Version(before.0 + 2));
}

#[test]
fn a_node_that_joins_while_a_mode_changes_gets_its_share_all_the_same() {
    for seed in 0..6 {
        let mut world = replicated_cluster_of(3, 10 + seed);
        world.start(4);
        world.pass(ms(100 + 250 * seed));
        set(&mut world, SetMode(Mode::Sync));
        world.pass(ms(8000));
        world.check_replica_sets();
        assert_eq!((world.served().len(), world.primaries()), (16, (4, 4)), "seed {seed}");
    }
}

#[test]
fn replicas_are_added_and_removed_with_the_replication() {
    let mut world = replicated_cluster_of(4, 3);
    for copies in [4, 2, 1, 3] {
        set(&mut world, Replication(copies));
        world.pass(ms(8000));
        world.check_replica_sets();
        let snapshot = world.snapshot();
        assert!(snapshot.partitions().all(|(_, assignment)| assignment.copies.len() == copies as usize));
        assert_eq!(world.served().len(), 16);
    }
    set(&mut world, Strategy("rendezvous".into()));
    assert_eq!(world.snapshot().users().spec.strategy, "rendezvous");
}

#[test]
fn an_invalid_setting_is_rejected() {
    let mut world = replicated_cluster_of(3, 4);
    let before = world.snapshot().clone();
    assert!(matches!(world.set(Strategy("wishful".into())), Err(AskError::Strategy { .. })));
    assert!(matches!(world.set(Replication(0)), Err(AskError::Setting(_))));
    world.set(SetMode(Mode::Sync)).unwrap();
    assert_eq!(world.set(SetMode(Mode::Strong)), Err(AskError::SettingChanging));
    world.pass(ms(3000));
    assert_eq!(world.snapshot().users().spec.strategy, before.users().spec.strategy);
    assert_eq!(world.snapshot().users().spec.mode, Mode::Sync);
}

/// Nodes fail, freeze and leave while settings change. No node serves in a previous mode, and in the end the latest
/// accepted setting is in force.
#[test]
fn storms_of_settings_end_with_the_last_requested_one() {
    for seed in crate::storms::seeds(1) {
        let mut world = replicated_cluster_of(5, 100 + seed);
        world.unknown_outcomes = 100;
        for _ in 0..10 {
            let node = name(1 + world.chance(5) as usize);
            match (world.chance(6), world.boot_of(&node)) {
                (0, Some(boot)) => world.kill(&boot),
                (1, Some(boot)) => {
                    let lasts = ms(u64::from(world.chance(4000)));
                    world.freeze(&boot, lasts);
                }
                (2, _) => world.elect(),
                (3, Some(_)) => world.depart(&node, Departure::Drain { leave: false }),
                _ => {}
            }
            if world.boot_of(&node).is_none() {
                world.start(node.as_str()[5..].parse().unwrap());
            }
            if world.leader.is_none() {
                world.elect();
            }
            let mode = [Mode::Async, Mode::Sync, Mode::Strong][world.chance(3) as usize];
            let setting = match world.chance(2) {
                0 => SetMode(mode),
                _ => Replication(2 + world.chance(3)),
            };
            // The request is rejected if there is no leader, or another one is in progress.
            drop(world.set(setting));
            let pause = ms(u64::from(world.chance(3000)));
            world.pass(pause);
        }
        world.unknown_outcomes = 0;
        world.pass(ms(8000));
        world.elect();
        world.pass(Duration::from_secs(60));
        for pair in world.snapshots.windows(2) {
            let before = &pair[0];
            let now = &pair[1];
            if before.users().spec.mode != now.users().spec.mode {
                for (partition, assignment) in now.partitions() {
                    let goes_on = before.epoch_of(partition) == Some(assignment.epoch);
                    assert!(!goes_on || now.primary(assignment).is_none(), "seed {seed}: {partition}");
                }
            }
        }
        for setting in [SetMode(Mode::Strong), Replication(3)] {
            set(&mut world, setting);
        }
        world.pass(Duration::from_secs(40));
        let spec = &world.snapshot().users().spec;
        assert_eq!((spec.mode, spec.replication), (Mode::Strong, 3), "seed {seed}");
        if world.lost().is_empty() {
            assert_eq!(world.served().len(), 16, "seed {seed}");
            world.check_replica_sets();
        }
    }
}
