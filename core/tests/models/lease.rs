//! Model of leases in a small world with delays, losses, freezes, clock drift, elections and restarts. Two nodes never
//! answer for one partition, and every partition can be served again. Each rule that is broken on its own leads to a
//! violation.
//!
//! Each world is explored completely, with the real state machine and with the broken rule. A storm of random walks
//! covers larger worlds. `LEASE_MODEL_WIDER=n` allows `n` more of every action, and storms that are `n` times as long.

mod calm;
mod change;
mod mutant;
mod small_snapshot;
mod step;
mod storm;
mod workers;
mod world;

use stateright::{Checker, HasDiscoveries, Model};

use mutant::Mutant;
use world::{Budget, FRESH_READS, HEALS, ONE_PRIMARY, World};

#[test]
fn a_grant_counts_from_when_its_request_was_sent() {
    let budget = Budget { ticks: 5, lease_requests: 1, grants: 1, proposals: 1, ..NONE };
    catches(Mutant::CountsFromReceipt, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_grant_to_an_earlier_boot_is_nothing_to_the_next_one() {
    let budget = Budget { lease_requests: 1, crashes: 1, proposals: 2, ..NONE };
    catches(Mutant::TakesRepliesToOtherBoots, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_grant_is_shorter_by_the_age_of_the_acknowledgement() {
    let budget = Budget { ticks: 4, lease_requests: 1, grants: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::GrantsFullLength, ONE_PRIMARY, small_world(budget));
}

#[test]
fn an_acknowledgement_counts_from_before_its_request() {
    let budget =
        Budget { ticks: 4, lease_requests: 1, grants: 1, acks: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::StampsAfterTheFreeze, ONE_PRIMARY, World { slow_acks: true, ..small_world(budget) });
}

#[test]
fn a_leader_grants_nothing_before_its_own_first_entry() {
    let budget =
        Budget { ticks: 4, lease_requests: 1, grants: 1, acks: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::GrantsBeforeItsFirstEntry, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_new_leader_waits_for_the_leases_of_earlier_leaders() {
    let budget = Budget { ticks: 5, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::DoesNotWaitAsNewLeader, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_new_leader_waits_for_slow_clocks_too() {
    let budget = Budget { ticks: 5, drifts: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::IgnoresDriftAsNewLeader, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_leader_adds_the_clock_drift() {
    let budget = Budget { ticks: 5, drifts: 1, lease_requests: 1, grants: 1, proposals: 1, ..NONE };
    catches(Mutant::IgnoresDrift, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_grant_counts_only_once_its_snapshot_was_applied() {
    let budget =
        Budget { ticks: 4, lease_requests: 1, grants: 1, acks: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::IgnoresNewest, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_node_with_an_expired_lease_waits_for_the_proposals_outcome() {
    let budget = Budget { ticks: 5, lease_requests: 1, grants: 1, acks: 1, proposals: 1, ..NONE };
    catches(Mutant::GrantsBeforeTheOutcome, ONE_PRIMARY, World { slow_applies: true, ..small_world(budget) });
}

#[test]
fn a_new_boot_does_not_serve_under_an_old_epoch() {
    let budget = Budget { ticks: 1, lease_requests: 1, grants: 1, crashes: 1, proposals: 1, ..NONE };
    catches(Mutant::RestartsUnderTheSameBoot, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_release_of_an_old_epoch_is_ignored() {
    let budget = Budget { lease_requests: 1, grants: 2, releases: 1, proposals: 2, ..NONE };
    catches(Mutant::TakesReleasesOfOldEpochs, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_release_is_final_whatever_comes_of_it() {
    let budget =
        Budget { ticks: 2, lease_requests: 1, grants: 1, releases: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::TakesReleasesBack, ONE_PRIMARY, small_world(budget));
}

#[test]
fn moved_away_and_back_counts_as_moved() {
    let budget = Budget { ticks: 4, lease_requests: 1, grants: 1, acks: 1, proposals: 2, ..NONE };
    catches(Mutant::MissesMovesAwayAndBack, ONE_PRIMARY, small_world(budget));
}

#[test]
fn a_read_takes_the_value_first_and_checks_the_lease_after() {
    let budget = Budget { ticks: 5, reads: 1, proposals: 1, ..NONE };
    catches(Mutant::ChecksBeforeItReads, FRESH_READS, small_world(budget));
}

#[test]
fn releases_are_repeated_until_they_are_answered() {
    let budget =
        Budget { ticks: 1, lease_requests: 1, grants: 1, releases: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::SendsReleasesOnce, HEALS, World { heals: true, ..small_world(budget) });
}

#[test]
fn every_release_is_answered_with_a_newer_epoch() {
    let budget = Budget { ticks: 1, releases: 1, elections: 1, proposals: 1, ..NONE };
    catches(Mutant::LeavesReleasesUnanswered, HEALS, World { heals: true, ..small_world(budget) });
}

#[test]
fn random_walks_keep_all_rules() {
    let seeds = crate::storms::seeds(125 * (1 + u64::from(wider())));
    let walks = seeds.end - seeds.start;
    let storm = storm::run(&storm::world(Mutant::None), seeds, 300);
    eprintln!("{walks} walks, {} steps", storm.steps);
    assert_eq!(storm.broken, None);
}

const NONE: Budget = Budget {
    ticks: 0,
    drifts: 0,
    lease_requests: 0,
    grants: 0,
    acks: 0,
    elections: 0,
    proposals: 0,
    releases: 0,
    crashes: 0,
    stops: 0,
    reads: 0,
};

/// Two nodes and one partition, with the actions in the budget.
fn small_world(budget: Budget) -> World {
    World {
        nodes: 2,
        partitions: 1,
        requesters: &[1],
        budget: budget.wider(wider()),
        slow_acks: false,
        slow_applies: false,
        heals: false,
        mutant: Mutant::None,
    }
}

fn wider() -> u8 {
    std::env::var("LEASE_MODEL_WIDER").map_or(0, |n| n.parse().expect("LEASE_MODEL_WIDER is a small number"))
}

/// Explores the whole world. The broken rule must violate `property`, and the real state machine must violate none.
fn catches(mutant: Mutant, property: &str, world: World) {
    let broken = World { mutant, ..world };
    let broken = broken.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let found = broken.discoveries();
    let checked = world.checker().spawn_bfs().join();
    let states = checked.unique_state_count();
    let steps = checked.state_count();
    let depth = checked.max_depth();
    eprintln!(
        "{mutant:?}: {} states until caught; without the mutant: {states} states, {steps} steps, depth {depth}",
        broken.unique_state_count()
    );
    checked.assert_properties();
    assert!(
        found.contains_key(property),
        "{mutant:?} was not caught by {property:?}, but by {:?}",
        found.keys()
    );
}
