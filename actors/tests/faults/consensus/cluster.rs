//! Consensus of several nodes in one process, on tokio's paused clock: its promises hold through cuts and restarts.

use std::time::Duration;

use super::world::{World, eventually, founding, next_snapshot, not_leader};
use tumen_actors::cluster::consensus::{CommitError, VoterNotReady};
use tumen_actors::store::Store;
use tumen_core::cluster::consensus::control::{Command, CommandOutcome};
use tumen_core::ids::{NodeName, Version};

const MS: Duration = Duration::from_millis(1);

fn name(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_lone_voter_bootstraps_and_commits_at_once() {
    let mut world = World::simulated();
    let before = world.clock.now();
    world.found(&["n1"]).await;
    let handle = world.handle("n1");
    assert_eq!(
        handle.commit(next_snapshot(&handle), world.deadline()).await,
        Ok(CommandOutcome::Published { version: Version(1) })
    );
    assert!(world.clock.now().since(before) < 50 * MS, "nobody had to be waited for");
    let led = handle.leadership().borrow().clone();
    assert!(led.is_leader && led.first_entry_applied && led.leader == Some(name("n1")));
    assert!(handle.acks().borrow().is_some_and(|ack| ack.term == led.term));
    let again = handle
        .bootstrap_cluster(founding(), &Default::default(), &Default::default(), world.deadline())
        .await;
    assert_eq!(again, Ok(CommandOutcome::AlreadyBootstrapped { id: founding().id }));
    assert_eq!(handle.state().borrow().state.version(), Version(1));
}

#[tokio::test(start_paused = true)]
async fn three_voters_apply_the_same_commands() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let leader = world.leader_among(&all).await;
    assert_eq!(leader, "n1", "the founder stands first");
    for version in 1..=5 {
        assert_eq!(world.publish(&all).await, Version(version));
    }
    world.wait_for_version(&all, Version(5)).await;
    for follower in ["n2", "n3"] {
        let handle = world.handle(follower);
        let rejected = handle.commit(next_snapshot(&handle), world.deadline()).await;
        assert_eq!(rejected, Err(CommitError::NotLeader { hint: Some(name("n1")) }));
        assert_eq!(handle.state().borrow().state.bootstrap, Some(founding()));
        assert_eq!(handle.metrics().borrow().voters, world.voters_of(&all));
        assert_eq!(handle.metrics().borrow().elections, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_commits_nothing_and_is_replaced() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    world.publish(&all).await;
    let old = world.handle("n1");
    world.cut_off("n1");
    let cut = world.clock.now();
    // At first the leader doesn't know that it is isolated, and begins a commit that it can't finish. Later it doesn't
    // even begin.
    let first = old.commit(next_snapshot(&old), cut + 200 * MS).await;
    assert_eq!(first, Err(CommitError::Timeout { maybe_applied: true }));
    assert_eq!(old.quorum_ack(cut + 2000 * MS).await, Err(CommitError::Timeout { maybe_applied: false }));
    let second = old.commit(next_snapshot(&old), cut + 4000 * MS).await;
    assert_eq!(second, Err(CommitError::Timeout { maybe_applied: false }));
    let acked = *old.acks().borrow();
    assert!(acked.is_none_or(|ack| ack.at <= cut), "a majority that cannot be asked does not answer");
    let leader = world.leader_among(&["n2", "n3"]).await;
    assert_eq!(world.publish(&["n2", "n3"]).await, Version(2));
    assert_eq!(old.state().borrow().state.version(), Version(1));
    world.heal();
    world.wait_for_version(&all, Version(2)).await;
    eventually("the old leader follows", || old.leadership().borrow().leader == Some(name(&leader))).await;
    assert_eq!(*old.acks().borrow(), None);
    assert!(not_leader(&old.commit(next_snapshot(&old), world.deadline()).await));
    assert_eq!(world.publish(&all).await, Version(3));
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_cut_off_comes_back_without_disturbing_anybody() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    world.cut_off("n3");
    let version = world.publish(&["n1", "n2"]).await;
    tokio::time::sleep(5000 * MS).await;
    world.heal();
    world.wait_for_version(&all, version).await;
    tokio::time::sleep(2000 * MS).await;
    for node in all {
        let metrics = world.handle(node).metrics().borrow().clone();
        assert_eq!((metrics.elections, metrics.candidacies), (1, 0), "{node}");
    }
}

#[tokio::test(start_paused = true)]
async fn round_trips_of_several_heartbeats_cost_no_lease_and_no_election() {
    for round_trip in [60 * MS, 160 * MS, 280 * MS] {
        let mut world = World::simulated();
        let all = ["n1", "n2", "n3"];
        world.found(&all).await;
        let leader = world.handle(&world.leader_among(&all).await);
        world.set_round_trip(round_trip);
        for version in (1..=20).map(Version) {
            let in_time = || world.clock.now() + 2 * round_trip + 20 * MS;
            assert!(leader.quorum_ack(in_time()).await.is_ok(), "no confirmation with {round_trip:?}");
            let outcome = leader.commit(next_snapshot(&leader), in_time()).await;
            assert_eq!(outcome, Ok(CommandOutcome::Published { version }), "with {round_trip:?}");
        }
        tokio::time::sleep(5000 * MS).await;
        for node in all {
            let metrics = world.handle(node).metrics().borrow().clone();
            assert_eq!((metrics.elections, metrics.candidacies), (1, 0), "{node} with {round_trip:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_replaced_although_round_trips_take_several_heartbeats() {
    for round_trip in [60 * MS, 160 * MS, 280 * MS] {
        let mut world = World::simulated();
        let all = ["n1", "n2", "n3", "n4", "n5"];
        world.found(&all).await;
        world.publish(&all).await;
        world.set_round_trip(round_trip);
        world.cut_off("n1");
        let cut = world.clock.now();
        assert_eq!(world.publish(&all[1..]).await, Version(2));
        let took = world.clock.now().since(cut);
        assert!(took < 1000 * MS + 20 * round_trip, "{took:?} with {round_trip:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_continue_while_the_leader_waits_for_lost_replies() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let leader = world.handle(&world.leader_among(&all).await);
    for version in (1..=20).map(Version) {
        tokio::time::sleep(7 * MS * version.0 as u32).await;
        world.cut_off("n1");
        let (outcome, ()) = tokio::join!(leader.commit(next_snapshot(&leader), world.deadline()), async {
            tokio::time::sleep(120 * MS).await;
            world.heal();
        });
        assert_eq!(outcome, Ok(CommandOutcome::Published { version }));
    }
    assert!(all.iter().all(|node| world.handle(node).metrics().borrow().candidacies == 0));
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_followed_within_four_hundred_milliseconds() {
    for round in 0..20 {
        let mut world = World::simulated();
        let all = ["n1", "n2", "n3", "n4", "n5"];
        world.found(&all).await;
        world.publish(&all).await;
        // The network partition starts at various times between two heartbeats.
        tokio::time::sleep(MS * (500 + 7 * round)).await;
        world.cut_off("n1");
        let cut = world.clock.now();
        world.leader_among(&all[1..]).await;
        let took = world.clock.now().since(cut);
        assert!(took <= 400 * MS, "round {round}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_proven_crash_of_the_leader_is_followed_in_a_few_round_trips() {
    for round in 0..20 {
        let mut world = World::simulated();
        let all = ["n1", "n2", "n3", "n4", "n5"];
        world.found(&all).await;
        world.publish(&all).await;
        tokio::time::sleep(MS * (500 + 7 * round)).await;
        world.stop("n1", false).await;
        let crashed = world.clock.now();
        for node in &all[1..] {
            world.handle(node).leader_crashed(&name("n1"));
        }
        world.leader_among(&all[1..]).await;
        let took = world.clock.now().since(crashed);
        assert!(took <= 100 * MS, "round {round}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_false_alarm_costs_an_election_and_no_promise() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let version = world.publish(&all).await;
    world.handle("n2").leader_crashed(&name("n1"));
    eventually("there was an election", || world.handle("n1").metrics().borrow().term.0 > 1).await;
    assert_eq!(world.publish(&all).await, version.next());
    world.handle("n3").leader_crashed(&name("somebody"));
    world.wait_for_version(&all, version.next()).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_lost_its_store_is_a_new_voter_and_never_the_old_one() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let version = world.publish(&all).await;
    let old = world.handle("n3").store_id();
    world.stop("n3", true).await;
    let handle = world.start("n3").await;
    let new = handle.store_id();
    assert_ne!(old, new);
    assert_eq!(world.handle("n1").store_id_of(&name("n3"), world.deadline()).await, Ok(new));
    // Its previous store id counts as a dead voter. With one more voter isolated, two of three are missing, and nothing
    // can be committed.
    world.cut_off("n2");
    let soon = world.clock.now() + 3000 * MS;
    let alone = world.handle("n1").commit(next_snapshot(&world.handle("n1")), soon).await;
    assert!(matches!(alone, Err(CommitError::Timeout { .. } | CommitError::NotLeader { .. })), "{alone:?}");
    assert!(!handle.metrics().borrow().running, "nobody calls the new life yet");
    world.heal();
    let leader = world.leader_among(&["n1", "n2"]).await;
    let next = world.voters_of(&all);
    assert_eq!(world.handle(&leader).set_voters(&next, world.deadline()).await, Ok(()));
    world.wait_for_version(&["n3"], version).await;
    // Now it counts: with n2 isolated, n1 and the new store of n3 form a majority.
    world.cut_off("n2");
    assert_eq!(world.publish(&["n1", "n3"]).await, version.next().next());
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_in_one_change() {
    let mut world = World::simulated();
    world.found(&["n1", "n2", "n3"]).await;
    world.publish(&["n1", "n2", "n3"]).await;
    world.start("n4").await;
    world.stop("n3", false).await;
    let leader = world.handle("n1");
    let missing = [(world.handle("n4").store_id(), name("n5"))].into();
    let mut bad = world.voters_of(&["n1", "n2"]);
    bad.extend::<tumen_core::cluster::consensus::voters::Voters>(missing);
    let rejected = leader.set_voters(&bad, world.clock.now() + 500 * MS).await;
    assert!(
        matches!(rejected, Err(CommitError::NotReady { reason: VoterNotReady::Silent, .. })),
        "{rejected:?}"
    );
    assert_eq!(
        leader.set_voters(&world.voters_of(&["n1", "n2"]), world.deadline()).await,
        Err(CommitError::EvenVoterCount(2))
    );
    let next = world.voters_of(&["n1", "n2", "n4"]);
    assert_eq!(leader.set_voters(&next, world.deadline()).await, Ok(()));
    assert_eq!(leader.set_voters(&next, world.deadline()).await, Ok(()), "nothing to do");
    assert_eq!(leader.metrics().borrow().voters, next);
    world.stop("n2", false).await;
    let version = world.publish(&["n1", "n4"]).await;
    world.wait_for_version(&["n1", "n4"], version).await;
}

#[tokio::test(start_paused = true)]
async fn voters_grow_to_five_and_shrink_to_one() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3", "n4", "n5"];
    world.found(&["n1"]).await;
    world.start_all(&all[1..]).await;
    let leader = world.handle("n1");
    for count in [1, 3, 5, 3, 1] {
        let voters = world.voters_of(&all[..count]);
        assert_eq!(leader.set_voters(&voters, world.deadline()).await, Ok(()), "{count}");
        let version = world.publish(&all[..count]).await;
        world.wait_for_version(&all[..count], version).await;
        assert_eq!(leader.metrics().borrow().voters, voters);
    }
    let retired = world.handle("n2");
    retired.retire(world.deadline()).await.unwrap();
    assert!(!retired.metrics().borrow().running);
    assert_eq!(
        leader.set_voters(&world.voters_of(&all[..3]), world.deadline()).await,
        Ok(()),
        "it is called back"
    );
    assert_eq!(leader.metrics().borrow().elections, 1);
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred_to_the_chosen_voter() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let mut version = world.publish(&all).await;
    for (from, to) in [("n1", "n3"), ("n3", "n2"), ("n2", "n1")] {
        let before = world.clock.now();
        assert_eq!(world.handle(from).transfer_leadership(&name(to), world.deadline()).await, Ok(()));
        assert!(world.clock.now().since(before) < 450 * MS);
        assert_eq!(world.leader_among(&all).await, to);
        assert!(not_leader(
            &world.handle(from).commit(next_snapshot(&world.handle(from)), world.deadline()).await
        ));
        version = version.next();
        assert_eq!(world.publish(&all).await, version);
    }
    let rejected = world.handle("n1").transfer_leadership(&name("n9"), world.deadline()).await;
    assert!(matches!(rejected, Err(CommitError::NotReady { reason: VoterNotReady::NotVoter, .. })));
    // A silent node can't take over, so the leader continues.
    world.cut_off("n3");
    let rejected = world.handle("n1").transfer_leadership(&name("n3"), world.clock.now() + 200 * MS).await;
    assert!(matches!(rejected, Err(CommitError::NotReady { .. })), "{rejected:?}");
    assert_eq!(world.publish(&["n1", "n2"]).await, version.next());
}

#[tokio::test(start_paused = true)]
async fn a_change_of_voters_that_was_left_in_the_middle_is_finished() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3", "n4", "n5"];
    world.found(&all[..3]).await;
    world.start_all(&all[3..]).await;
    let leader = world.handle("n1");
    let next = world.voters_of(&["n1", "n4", "n5"]);
    let change = {
        let leader = leader.clone();
        let next = next.clone();
        let soon = world.deadline();
        tokio::spawn(async move { leader.set_voters(&next, soon).await })
    };
    // The leader stops as soon as its log has the joint configuration.
    let mut metrics = leader.metrics();
    metrics.wait_for(|metrics| metrics.joint).await.unwrap();
    world.stop("n1", false).await;
    assert!(change.await.unwrap().is_err());
    let rest = &all[1..];
    let leader = world.leader_among(rest).await;
    let version = world.publish(rest).await;
    let metrics = world.handle(&leader).metrics();
    eventually("no joint change is left", || !metrics.borrow().joint).await;
    let voters = metrics.borrow().voters.clone();
    assert!(voters == next || voters.len() == 3, "{voters:?}");
    let names: Vec<&str> =
        rest.iter().copied().filter(|node| voters.values().any(|v| v.as_str() == *node)).collect();
    world.wait_for_version(&names, version).await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_far_behind_gets_a_snapshot_in_chunks() {
    let mut world = World::simulated();
    world.settings.snapshot_after = 8;
    world.found(&["n1"]).await;
    let leader = world.handle("n1");
    for _ in 0..100 {
        leader.commit(next_snapshot(&leader), world.deadline()).await.unwrap();
    }
    eventually("a snapshot was made", || leader.metrics().borrow().snapshot.is_some()).await;
    world.start_all(&["n2", "n3"]).await;
    let next = world.voters_of(&["n1", "n2", "n3"]);
    assert_eq!(leader.set_voters(&next, world.deadline()).await, Ok(()));
    world.wait_for_version(&["n2", "n3"], Version(100)).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_messages_and_commands_are_dropped_or_rejected() {
    let mut world = World::simulated();
    world.found(&["n1", "n2", "n3"]).await;
    let handle = world.handle("n2");
    for byte in 0..=255_u8 {
        handle.deliver(&name("n1"), &vec![byte; byte as usize]);
    }
    handle.deliver(&name("n1"), &vec![0; 2 << 20]);
    let Command::Bootstrap(mut huge) = Command::Bootstrap(founding()) else { unreachable!() };
    huge.groups[0].1.strategy = "x".repeat(2 << 20);
    let rejected = world.handle("n1").commit(Command::Bootstrap(huge), world.deadline()).await;
    assert!(matches!(rejected, Err(CommitError::TooLong { .. })), "{rejected:?}");
    let past = world.handle("n1").commit(next_snapshot(&handle), tumen_core::MonotonicTime::ZERO).await;
    assert_eq!(past, Err(CommitError::Timeout { maybe_applied: false }));
    world.publish(&["n1", "n2", "n3"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_actor_continues_with_the_same_store_id() {
    let mut world = World::simulated();
    let all = ["n1", "n2", "n3"];
    world.found(&all).await;
    let version = world.publish(&all).await;
    for node in ["n2", "n1"] {
        let store: Store = world.nodes[node].store.clone();
        world.stop(node, false).await;
        world.start_with(store).await;
        world.publish(&all).await;
    }
    world.wait_for_version(&all, version.next().next()).await;
    assert_eq!(world.handle("n1").metrics().borrow().voters, world.voters_of(&all));
}
