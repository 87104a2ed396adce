//! Tests of the switch of formats among nodes of different versions.

use tumen_core::cluster::deploys::format::{Format, SwitchStage};
use tumen_core::cluster::placement::coordinator::{AskError, Config};

use super::ms;
use super::world::{World, name};

/// Returns a cluster of four nodes whose last founder is an older one.
fn mixed(seed: u64, mut config: Config) -> World {
    config.min_nodes = 4;
    let mut world = World::replicated(seed, 8, 3, config);
    for n in 1..=3 {
        world.start(n);
    }
    world.start_older(4);
    world.pass(ms(10));
    world.lead(&world.boot_of(&name(1)).unwrap());
    world.pass(ms(3000));
    assert_eq!(world.snapshot().format(), Format::Positional);
    world
}

/// Stops a node and starts this version in its place.
fn replace(world: &mut World, n: usize) {
    world.kill(&world.boot_of(&name(n)).unwrap());
    world.start(n);
}

fn upgraded_nodes(seed: u64, config: Config) -> World {
    let mut world = mixed(seed, config);
    replace(&mut world, 4);
    world.pass(ms(5000));
    assert_eq!(world.snapshot().format(), Format::Named);
    world
}

#[test]
fn an_older_member_prevents_the_switch_even_if_it_is_stopped() {
    let mut world = mixed(1, Config::default());
    assert_eq!(world.upgrade(), Err(AskError::OlderNodes(vec![name(4)])));
    world.kill(&world.boot_of(&name(4)).unwrap());
    world.pass(ms(3000));
    assert_eq!(world.upgrade(), Err(AskError::OlderNodes(vec![name(4)])));
    world.start(4);
    world.pass(ms(5000));
    assert!(!world.snapshot().has_tables(), "a refused request has no later effect");
    world.upgrade().unwrap();
    world.pass(ms(3000));
    assert_eq!((world.upgrade_outcome(), world.snapshot().format()), (Some(Ok(())), Format::Tables));
}

#[test]
fn of_a_switch_and_the_join_of_an_older_node_exactly_one_succeeds() {
    let mut switched = 0;
    for delay in [0, 1, 2, 5, 50, 100, 101, 102, 103, 105, 200, 600, 1000] {
        let mut world = upgraded_nodes(delay, Config::default());
        world.start_older(5);
        world.pass(ms(delay));
        let asked = world.upgrade();
        world.pass(ms(6000));
        let outcome = asked.and_then(|()| world.upgrade_outcome().unwrap());
        let is_member = world.snapshot().member(name(5).as_str()).is_some();
        let expected = if is_member { Err(AskError::OlderNodes(vec![name(5)])) } else { Ok(()) };
        assert_eq!((outcome, world.snapshot().has_tables()), (expected, !is_member), "after {delay} ms");
        switched += usize::from(!is_member);
    }
    assert!((1..13).contains(&switched), "{switched}");
}

#[test]
fn an_older_program_does_not_return_under_the_name_of_a_member() {
    let mut world = upgraded_nodes(2, Config::default());
    world.upgrade().unwrap();
    world.pass(ms(100));
    assert_eq!(world.snapshot().switch_stage(), SwitchStage::Closed);
    world.kill(&world.boot_of(&name(2)).unwrap());
    let older = world.start_older(2);
    world.pass(ms(6000));
    assert!(world.snapshot().has_tables() && !world.snapshot().names(&older));
}

#[test]
fn the_format_outlasts_members_that_all_expire_before_their_new_boots_join() {
    let mut world = upgraded_nodes(3, Config { rebuild_after: ms(0), ..Config::default() });
    world.upgrade().unwrap();
    world.pass(ms(3000));
    (1..=4).for_each(|n| replace(&mut world, n));
    world.elect();
    world.pass(ms(8000));
    assert!(world.running().iter().all(|boot| world.snapshot().names(boot)));
    assert!(world.snapshot().has_tables());
}
