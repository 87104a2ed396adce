//! Primaries that release their partitions late, or not at all.

use super::world::{World, name};
use super::{cluster_of, ms};

fn served_by_fourth(world: &World) -> usize {
    world.served().values().filter(|boot| boot.node == name(4)).count()
}

#[test]
fn a_move_is_tried_again_and_makes_no_snapshot_until_it_succeeds() {
    for is_requested in [false, true] {
        let mut world = cluster_of(3, 1);
        world.loses_release_requests = true;
        world.start(4);
        world.pass(ms(4000));
        if is_requested {
            world.rebalance().unwrap();
        }
        world.pass(ms(10_000));
        let version = world.snapshot().version;
        assert_eq!((world.snapshot().members.len(), served_by_fourth(&world)), (4, 0));
        world.pass(ms(30_000));
        assert_eq!((world.snapshot().version, world.served().len()), (version, 16));
        world.loses_release_requests = false;
        world.pass(ms(65_000));
        assert_eq!((served_by_fourth(&world), world.served().len()), (4, 16));
    }
}

#[test]
fn a_partition_moves_when_its_late_release_arrives() {
    let mut world = cluster_of(3, 2);
    world.stop_takes = Some(ms(3000));
    world.start(4);
    world.pass(ms(4500));
    assert_eq!((served_by_fourth(&world), world.served().len()), (4, 16));
    world.pass(ms(15_000));
    let version = world.snapshot().version;
    world.pass(ms(30_000));
    assert_eq!((world.snapshot().version, served_by_fourth(&world)), (version, 4));
}
