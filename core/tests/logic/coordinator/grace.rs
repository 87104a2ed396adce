//! Members that are only silent, and the partitions that move after a failover.

use tumen_core::cluster::coordinator::Config;
use tumen_core::cluster::member::Status;
use tumen_core::ids::NodeBoot;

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
fn there_is_no_grace_beside_an_older_member() {
    let (mut world, sleeper) = start(World::new(1, 16, 3, Config::default()), 3);
    world.start_older(4);
    world.pass(ms(3000));

    world.freeze(&sleeper, ms(10_000));
    world.pass(ms(2600));
    assert_eq!(state(&world), (Status::Lost, false));
}

#[test]
fn only_the_partitions_of_a_failed_member_move_to_it_or_to_its_replacement() {
    for (nodes, replication) in [(3, 1), (3, 3), (4, 3), (5, 2), (5, 3), (7, 3)] {
        for heir in [2, 9] {
            let (mut world, victim) = start(World::new(1, 64, replication, Config::default()), nodes);
            let before = world.snapshot().clone();
            world.kill(&victim);
            world.pass(ms(2000));
            let heir = world.start(heir);
            world.pass(ms(35_000));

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
