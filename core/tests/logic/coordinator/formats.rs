//! Tests that a cluster keeps the record of its data format.

use tumen_core::cluster::deploys::format::Format;
use tumen_core::cluster::placement::coordinator::Config;

use super::ms;
use super::world::{World, name};

#[test]
fn the_format_outlasts_members_that_all_expire_before_their_new_boots_join() {
    let config = Config { min_nodes: 4, rebuild_after: ms(0), ..Config::default() };
    let mut world = World::replicated(3, 8, 3, config);
    for n in 1..=4 {
        world.start(n);
    }
    world.pass(ms(10));
    world.lead(&world.boot_of(&name(1)).unwrap());
    world.pass(ms(3000));
    assert_eq!(world.snapshot().format(), Format::Tables);

    for n in 1..=4 {
        world.kill(&world.boot_of(&name(n)).unwrap());
        world.start(n);
    }
    world.elect();
    world.pass(ms(8000));
    assert!(world.running().iter().all(|boot| world.snapshot().names(boot)));
    assert_eq!(world.snapshot().format(), Format::Tables);
}
