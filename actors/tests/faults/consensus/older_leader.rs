//! A node that was rolled back below 0.1.6, and is elected by a voter that has missed a change of the lease.

use std::time::Duration;

use tumen_core::cluster::consensus::control::CommandOutcome;
use tumen_core::cluster::consensus::lease::{AUTOMATIC_MIN, FORMER_DEFAULT, Origin, Setting};
use tumen_core::cluster::membership::member::{Member, NodeInfo, Status};
use tumen_core::ids::{Boot, NodeBoot, NodeName, Version};

use super::world::{World, eventually, next_snapshot_with};

const ALL: [&str; 3] = ["n1", "n2", "n3"];
const LONG: Duration = Duration::from_secs(6);

#[tokio::test(start_paused = true)]
async fn with_the_previous_lease_it_commits_nothing_and_is_replaced() {
    for (previous, present) in [(FORMER_DEFAULT, LONG), (LONG, FORMER_DEFAULT)] {
        let world = elect_older_node(previous, Setting::new(Origin::Set, present), previous).await;
        tokio::time::sleep(2 * LONG).await;
        assert!(!world.handle("n2").leadership().borrow().first_entry_applied, "from {previous:?}");

        world.heal();
        assert_eq!(world.publish(&["n1", "n3"]).await, Version(3));
    }
}

#[tokio::test(start_paused = true)]
async fn with_a_lease_that_fits_it_leads() {
    for present in [Setting::new(Origin::Set, FORMER_DEFAULT), Setting::new(Origin::Automatic, AUTOMATIC_MIN)]
    {
        let world = elect_older_node(LONG, present, FORMER_DEFAULT).await;
        assert_eq!(world.publish(&["n2"]).await, Version(3));
    }
}

/// Changes the lease while n3 is isolated. Then n2 gets its `own` lease, and n1 is isolated instead.
async fn elect_older_node(previous: Duration, present: Setting, own: Duration) -> World {
    let mut world = World::simulated();
    world.found(&ALL).await;
    commit(&world, Setting::new(Origin::Set, previous)).await;
    world.wait_for_version(&ALL, Version(1)).await;

    world.cut_off("n3");
    commit(&world, present).await;

    world.roll_back("n2", own);
    world.heal();
    world.cut_off("n1");
    eventually("the older node is elected", || world.handle("n2").leadership().borrow().is_leader).await;
    world
}

async fn commit(world: &World, setting: Setting) {
    let info = NodeInfo {
        id: NodeBoot::new(NodeName::new("n1").unwrap(), Boot(1)),
        address: "n1:7100".into(),
        http: None,
        zone: None,
        weight: 100,
        services: Vec::new(),
        protocol: 1,
    };
    let mut members = vec![Member { info, status: Status::Up }];
    setting.record_in(&mut members);

    let leader = world.handle(&world.leader_among(&["n1"]).await);
    let outcome = leader.commit(next_snapshot_with(&leader, members), world.deadline()).await;
    assert!(matches!(outcome, Ok(CommandOutcome::Published { .. })), "{outcome:?}");
}
