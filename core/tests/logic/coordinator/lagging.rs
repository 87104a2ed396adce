//! Tests of counted replicas that are still missing data.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::ids::PartitionId;

use super::world::{World, name};
use super::{ms, replicated_cluster_of};

/// Every running node reports. The replicas of these partitions lag on these nodes.
fn report(world: &mut World, nodes: &[usize], partitions: impl Iterator<Item = u32>) {
    let lagging: BTreeSet<PartitionId> = partitions.map(PartitionId::user).collect();
    let reports = world.running().into_iter().map(|boot| {
        let lags = nodes.iter().any(|node| name(*node) == boot.node);
        (boot, if lags { lagging.clone() } else { BTreeSet::new() })
    });
    let reports = reports.collect();
    world.report_lagging(&reports);
    world.pass(ms(3000));
}

fn led_by(world: &World, node: usize) -> Vec<u32> {
    let served = world.served();
    assert_eq!(served.len(), 16);
    served.iter().filter(|(_, boot)| boot.node == name(node)).map(|(partition, _)| partition.index).collect()
}

#[test]
fn a_node_that_returns_leads_only_partitions_that_have_caught_up() {
    let mut world = replicated_cluster_of(3, 1);
    report(&mut world, &[], 0..0);
    let previous = world.boot_of(&name(2)).unwrap();
    world.depart(&name(2), Departure::Stop { grace: Duration::from_secs(60) });
    world.pass(ms(100));
    world.kill(&previous);
    world.pass(ms(2000));
    world.start(2);
    world.pass(ms(4000));
    assert_eq!(world.snapshot().member("node-2").unwrap().status, Status::Up);
    assert!(world.snapshot().partitions().all(|(_, assignment)| assignment.is_in_sync(&name(2))));
    assert!(led_by(&world, 2).is_empty(), "the report of its former boot does not count");
    report(&mut world, &[2], 0..16);
    assert!(led_by(&world, 2).is_empty());
    report(&mut world, &[2], 2..16);
    assert_eq!(led_by(&world, 2), [0, 1]);
    report(&mut world, &[], 0..0);
    assert_eq!(world.primaries(), (5, 6));
}

#[test]
fn a_failover_promotes_a_replica_that_lags_only_if_no_other_is_left() {
    for lagging in [&[2][..], &[1, 2]] {
        let mut world = replicated_cluster_of(3, 2);
        let before = led_by(&world, 2);
        report(&mut world, lagging, 0..16);
        assert_eq!(led_by(&world, 2), before, "a primary does not lag");
        let victim = world.boot_of(&name(3)).unwrap();
        world.kill(&victim);
        world.pass(ms(3000));
        assert_eq!(led_by(&world, 2) == before, lagging == [2]);
    }
}
