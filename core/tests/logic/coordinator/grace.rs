//! Members that are only silent, and the partitions that move after a failover.

use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::{Config, certify_change};
use tumen_core::ids::{GroupId, NodeBoot};

use super::{World, ms, name};

fn start(mut world: World, nodes: usize) -> (World, NodeBoot) {
    let boots: Vec<_> = (1..=nodes).map(|n| world.start(n)).collect();
    world.pass(ms(10));
    world.lead(&boots[0]);
    world.pass(ms(6000));
    (world, boots[1].clone())
}

fn state(world: &World) -> (Status, bool) {
    let snapshot = world.snapshot();
    let member = snapshot.member(name(2).as_str()).unwrap();
    (member.status, snapshot.is_silent(member))
}

#[test]
fn replicated_partitions_leave_a_silent_member_before_it_is_lost() {
    let (mut world, sleeper) = start(World::replicated(1, 16, 3, Config::default()), 3);
    world.freeze(&sleeper, ms(10_000));
    world.pass(ms(2600));
    assert_eq!((state(&world), world.served().len()), ((Status::Up, true), 16));

    world.pass(ms(1600));
    assert_eq!(state(&world), (Status::Lost, false));
}

#[test]
fn the_grace_begins_after_the_wait_for_a_stalled_control_lane() {
    let (mut world, member) = start(World::new(1, 16, 3, Config::default()), 3);
    world.freeze(&member, ms(20_000));
    let mut stall_for = |heartbeats: u32| {
        for _ in 0..heartbeats {
            world.report_stalled(&member);
            world.pass(ms(250));
        }
        state(&world)
    };

    assert_eq!(stall_for(20), (Status::Up, true));
    assert_eq!(stall_for(10), (Status::Lost, false), "a lane that is never replaced keeps no member");
}

#[test]
fn only_the_partitions_of_a_failed_member_move_to_it_or_to_its_replacement() {
    for (nodes, replication) in [(3, 1), (3, 3), (4, 3), (5, 2), (5, 3), (7, 3)] {
        for heir in [2, 9] {
            let config = Config { rebuild_after: ms(3000), ..Config::default() };
            let (mut world, victim) = start(World::new(1, 64, replication, config), nodes);
            let before = world.snapshot().clone();
            world.kill(&victim);
            world.pass(ms(500));
            let heir = world.start(heir);
            world.pass(ms(4000));

            let after = world.snapshot();
            for (id, _) in before.partitions() {
                if before.primary_of(id).unwrap().0 != &victim {
                    assert_eq!(after.primary_of(id), before.primary_of(id), "{nodes}, {replication}, {heir}");
                }
            }
            let share = world.served().values().filter(|boot| **boot == heir).count();
            assert!((64 / nodes..=64_usize.div_ceil(nodes)).contains(&share), "{share} for one of {nodes}");
        }
    }
}

#[test]
fn the_layout_after_a_failover_is_balanced_and_no_rebalance_changes_it() {
    for seed in crate::storms::seeds(6) {
        let create = if seed.is_multiple_of(2) { World::new } else { World::replicated };
        let replication = if seed.is_multiple_of(2) { 1 + seed % 3 } else { 3 };
        let config = Config { rebuild_after: ms(4000), ..Config::default() };
        let mut world = create(seed, 5 + (seed * 7 % 31) as u32, replication as u32, config);
        world.zones = world.chance(4) as usize;
        let nodes = 3 + world.chance(4) as usize;
        let (mut world, victim) = start(world, nodes);

        world.kill(&victim);
        let absence = ms(u64::from(500 + world.chance(6000)));
        world.pass(absence);
        world.weight = [50, 100, 100, 300][world.chance(4) as usize];
        let heir = [2, 8, 9][world.chance(3) as usize];
        world.start(heir);
        world.pass(ms(10_000));

        // Health measures the balance in the same way.
        let after = world.snapshot().clone();
        let cost = certify_change(Some(&after), &after, GroupId::Users).unwrap();
        assert_eq!((cost.lower_bound, cost.primary_bound, cost.zone_violations), (0, 0, 0), "seed {seed}");
        assert_eq!(after.validate(), Ok(()), "seed {seed}");

        world.rebalance().unwrap();
        world.pass(ms(1000));
        assert_eq!(world.snapshot().version, after.version, "seed {seed}");
    }
}
