//! Model of the replication in a small world with delays, losses, freezes, crashes and slow disks. Acknowledged entries
//! are never lost or undone. Each rule that is broken on its own leads to a violation.
//!
//! The world of each broken rule is explored until a violation appears. With the real state machine, this world and
//! some larger ones are explored to a depth that `TUMEN_MODEL_DEPTH` sets. By default all of them together take some
//! seconds, and `.ci/full` explores each for up to two minutes.
//! Storms cover larger worlds (`storm`).

mod calm;
mod check;
mod keeping;
mod mutant;
mod phases;
mod step;
mod storm;
mod world;

use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::replication::AckPolicy;

use mutant::Mutant;
use world::Action::{AcceptLoss, Append, ChangeWanted, Crash, Gone, Kill, Lapse, Learn, Leave, Promote};
use world::Prelude::{Commit, DeliverTo, Do, Forget, Settle};
use world::{
    BEST_CONTINUES, Budget, FLOOR_HOLDS, NONE, NOTHING_DESTROYED, NOTHING_LOST, NOTHING_UNDONE, ONE_ENTRY,
    ONE_PER_EPOCH, SAME_PREFIX, World,
};

#[test]
fn a_replica_that_lost_its_store_does_not_count_in_a_seal() {
    let budget = Budget { appends: 1, promotions: 1, crashes: 2, ..NONE };
    let world = World { candidates: vec![2], ..three(budget) };
    catches(Mutant::KeepsItsStoreIdWithoutItsBytes, &LOST, world);
}

#[test]
fn no_new_epoch_while_the_previous_primary_may_answer() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, ..NONE };
    catches(Mutant::PromotesOverALease, &LOST, three(budget));
}

#[test]
fn the_newest_last_entry_is_adopted_and_not_the_longest_log() {
    // Node 0 wrote two entries that no other node received. Node 1 opens the next epoch with one entry.
    let alone = [Do(Append(0)), Do(Append(0)), Do(Lapse(0)), Do(Promote(1)), Forget];
    let budget = Budget { promotions: 1, lapses: 1, ..NONE };
    let world = World { candidates: vec![0], prelude: alone.into(), ..three(budget) };
    catches(Mutant::AdoptsTheLongest, &LOST, world);
}

#[test]
fn an_adopted_log_is_served_once_w_members_have_it() {
    let half = [Do(Append(0)), DeliverTo(1), Do(Lapse(0)), Do(Promote(1)), Forget];
    let budget = Budget { promotions: 1, lapses: 1, ..NONE };
    let world = World { candidates: vec![2], prelude: half.into(), ..three(budget) };
    catches(Mutant::ServesWhatItAdopted, &LOST, world);
}

#[test]
fn only_members_are_sealed() {
    let swapped = [Do(Append(0)), Settle, Do(ChangeWanted), Do(Lapse(0))];
    let budget = Budget { promotions: 1, ..NONE };
    let wanted_sets = vec![vec![0, 1], vec![2, 3]];
    let world = World { nodes: 4, wanted_sets, candidates: vec![2], prelude: swapped.into(), ..two(budget) };
    catches(Mutant::SealsAmongJoiners, &LOST, world);
}

#[test]
fn no_member_is_swapped_before_the_primary_has_all_acknowledged_entries() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, wanted_sets: 1, ..NONE };
    let world = World { nodes: 4, candidates: vec![1], ..three(budget) };
    catches(Mutant::SwapsBeforeAdoption, &LOST, world);
}

#[test]
fn nobody_is_retired_before_the_others_hold_the_log() {
    // Only one other node has the acknowledged entry, and that node leaves.
    let prelude = vec![Do(Append(0)), DeliverTo(1)];
    let budget = Budget { promotions: 1, lapses: 1, leaves: 1, ..NONE };
    let world = World { candidates: vec![2], prelude, ..three(budget) };
    catches(Mutant::RetiresWhoeverLeaves, &LOST, world);
}

#[test]
fn the_last_of_three_continues_and_the_others_return_without_its_writes() {
    // Two nodes leave as planned. The third one retires them and writes alone, and the next primary needs its answer
    // first.
    let prelude = vec![Do(Append(0)), Settle, Do(Leave(1)), Do(Leave(2)), Do(Learn(0))];
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, changes: 3, ..NONE };
    holds("two of three leave", World { candidates: vec![1], prelude, ..three(budget) });
}

#[test]
fn no_lease_returns_before_the_snapshot_that_deposed_its_holder_is_applied() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, ..NONE };
    catches(Mutant::LeaseReturnsFirst, &LOST, three(budget));
}

#[test]
fn a_new_boot_does_not_serve_under_its_old_epoch() {
    let budget = Budget { appends: 1, crashes: 1, ..NONE };
    catches(Mutant::ServesUnderItsOldEpoch, &[ONE_PER_EPOCH, ONE_ENTRY], three(budget));
}

#[test]
fn a_replica_rejects_fences_older_than_the_one_it_sealed() {
    let budget = Budget { appends: 1, promotions: 1, ..NONE };
    let world = World { leases: false, candidates: vec![1], ..three(budget) };
    catches(Mutant::TakesAnyFence, &LOST, world);
}

#[test]
fn in_strong_an_acknowledgement_waits_for_the_disk() {
    let budget = Budget { promotions: 1, crashes: 1, lapses: 1, ..NONE };
    let prelude = vec![Do(Append(0))];
    let candidates = vec![2];
    let crashing_nodes = vec![1];
    let slow_disks = vec![1];
    let world = World {
        mode: Mode::Strong,
        acks: AckPolicy::AfterDisk,
        candidates,
        crashing_nodes,
        slow_disks,
        prelude,
        ..three(budget)
    };
    catches(Mutant::AnswersBeforeTheDisk, &LOST, world);
}

#[test]
fn both_quorums_count_until_a_change_is_known() {
    let budget = Budget { appends: 1, promotions: 1, changes: 1, ..NONE };
    let wanted_sets = vec![vec![0, 1], vec![0, 2]];
    let world = World {
        wanted_sets,
        candidates: vec![1],
        leases: false,
        prelude: vec![Do(ChangeWanted)],
        ..two(budget)
    };
    catches(Mutant::TakesTheChangeForGranted, &LOST, world);
}

#[test]
fn a_partition_opens_for_the_first_time_on_its_first_primary() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, changes: 2, ..NONE };
    let world =
        World { members: 0, nodes: 2, wanted_sets: vec![vec![0, 1]], candidates: vec![1], ..three(budget) };
    // The first epoch is not open yet, because the default start would open it.
    holds("genesis", World { is_open: false, ..world });
}

#[test]
fn one_of_two_continues_and_the_other_returns_empty() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, changes: 2, ..NONE };
    let prelude = vec![Do(Append(0)), Settle, Do(Crash(1)), Do(Gone(1))];
    let world =
        World { nodes: 2, wanted_sets: vec![vec![0, 1]], candidates: vec![1], prelude, ..two(budget) };
    holds("two of which one is gone", world);
}

/// Two of three members are gone, and only one of them has the last acknowledged entry.
fn stalled(budget: Budget) -> World {
    let prelude = vec![Do(Append(0)), DeliverTo(1), Do(Gone(1)), Do(Gone(2)), Do(Learn(0))];
    World { candidates: vec![0, 2], prelude, ..three(budget) }
}

#[test]
fn a_stalled_partition_loses_nothing_if_its_missing_members_are_given_up() {
    holds("stalled", stalled(Budget { appends: 1, promotions: 1, lapses: 1, losses: 1, changes: 1, ..NONE }));
}

#[test]
fn the_write_quorum_falls_with_the_wanted_replicas_after_members_are_gone() {
    let mut world = stalled(Budget { appends: 1, promotions: 1, lapses: 1, changes: 3, ..NONE });
    world.wanted_sets.push(vec![0]);
    world.prelude.extend([Do(ChangeWanted), Do(Learn(0))]);
    holds("lowered", world);
}

#[test]
fn members_that_leave_or_are_gone_do_not_lower_the_floor() {
    let budget = Budget { appends: 1, changes: 2, ..NONE };
    let prelude = vec![Do(Leave(1)), Do(Leave(2))];
    catches(Mutant::HasNoFloor, &[FLOOR_HOLDS], World { floor: 2, prelude, ..three(budget) });
    let prelude = vec![Do(Gone(1)), Do(Gone(2)), Do(ChangeWanted)];
    let wanted_sets = vec![vec![0, 1, 2], vec![0]];
    let budget = Budget { changes: 3, ..budget };
    catches(Mutant::HasNoFloor, &[FLOOR_HOLDS], World { floor: 2, prelude, wanted_sets, ..three(budget) });
}

/// The only member is gone. Node 1 is neither a member nor wanted, and has an entry that it does not know to be committed.
fn lost_beside_an_uncounted_replica() -> World {
    let mut prelude = vec![Do(Append(0)), DeliverTo(1), Do(ChangeWanted), Do(Learn(0)), Commit];
    prelude.extend([Do(Lapse(0)), Do(Gone(0)), Do(Promote(2)), Forget]);
    World {
        mode: Mode::Strong,
        acks: AckPolicy::AfterDisk,
        wanted_sets: vec![vec![0, 1], vec![0]],
        prelude,
        ..two(Budget { losses: 1, changes: 1, ..NONE })
    }
}

#[test]
fn an_accepted_loss_continues_from_a_replica_that_is_no_member() {
    catches(Mutant::IgnoresUncounted, &[BEST_CONTINUES], lost_beside_an_uncounted_replica());
}

#[test]
fn a_replica_that_is_no_member_keeps_its_log_when_it_is_sealed() {
    catches(Mutant::CutsWhenSealed, &[NOTHING_DESTROYED], lost_beside_an_uncounted_replica());
}

#[test]
fn a_replica_that_returns_with_given_up_entries_is_set_aside() {
    let mut prelude =
        vec![Do(Append(0)), DeliverTo(1), Do(Lapse(0)), Do(Gone(0)), Do(Gone(1)), Do(Promote(2))];
    prelude.extend([Do(Learn(2)), Do(AcceptLoss(2)), Forget]);
    let budget = Budget { appends: 1, snapshots: 1, ..NONE };
    let world = World { mode: Mode::Strong, acks: AckPolicy::AfterDisk, prelude, ..three(budget) };
    catches(Mutant::SetsNothingAside, &[NOTHING_DESTROYED], world);
}

#[test]
fn three_epochs_one_after_the_other() {
    let budget = Budget { promotions: 2, lapses: 2, ..NONE };
    let prelude = vec![Do(Append(0)), DeliverTo(1), Do(Append(0))];
    holds("three epochs", World { prelude, ..three(budget) });
}

#[test]
fn a_move_is_interrupted() {
    let budget = Budget { appends: 1, promotions: 1, releases: 1, lapses: 1, changes: 2, ..NONE };
    let prelude = vec![Do(Append(0)), Settle, Do(ChangeWanted)];
    let world =
        World { wanted_sets: vec![vec![0, 1], vec![2, 1]], candidates: vec![2], prelude, ..two(budget) };
    holds("interrupted move", world);
}

#[test]
fn a_replica_may_promise_before_its_disk_write_if_a_crash_ends_its_store_id() {
    let budget = Budget { appends: 1, promotions: 2, crashes: 1, lapses: 1, ..NONE };
    let world =
        World { acks: AckPolicy::BeforeDisk, slow_disks: vec![1], crashing_nodes: vec![1], ..three(budget) };
    let prelude = vec![Do(Append(0)), Settle];
    holds("promises before the disk", World { prelude, ..world });
}

#[test]
fn after_all_processes_are_killed_no_promise_is_broken() {
    let budget = Budget { appends: 1, promotions: 1, crashes: 1, lapses: 1, ..NONE };
    let slow_disks = vec![0, 1, 2];
    let crashing_nodes = vec![0, 1, 2];
    let world = World { acks: AckPolicy::BeforeDisk, slow_disks, crashing_nodes, ..three(budget) };
    let prelude =
        vec![Do(Append(0)), DeliverTo(1), Do(Kill(0)), Do(Kill(1)), Do(Kill(2)), Do(Promote(2)), Forget];
    holds("all are killed", World { prelude, ..world });
}

#[test]
fn a_state_snapshot_replaces_entries_that_were_cut_off() {
    let budget = Budget { appends: 1, promotions: 1, lapses: 1, snapshots: 2, changes: 1, ..NONE };
    let prelude = vec![Do(Append(0)), Do(Append(0)), DeliverTo(1), Do(Crash(2)), Forget];
    holds("snapshots", World { prelude, candidates: vec![1], ..three(budget) });
}

#[test]
#[should_panic(expected = "before depth 1000")]
fn a_world_that_runs_out_of_time_fails() {
    let budget = Budget { appends: 9, promotions: 9, lapses: 9, ..NONE };
    explored(three(budget), 1000, Duration::from_millis(100));
}

/// Time limit for the exploration of a world. It only stops a runaway, so it allows for a busy machine.
const TIME_MAX: Duration = Duration::from_secs(1800);

const LOST: [&str; 3] = [NOTHING_LOST, NOTHING_UNDONE, SAME_PREFIX];

/// Three members, the first of which is the primary.
fn three(budget: Budget) -> World {
    World {
        nodes: 3,
        members: 3,
        wanted_sets: vec![vec![0, 1, 2]],
        mode: Mode::Sync,
        floor: 1,
        acks: AckPolicy::WithoutDisk,
        budget,
        candidates: vec![1, 2],
        crashing_nodes: vec![0, 1],
        is_open: true,
        leases: true,
        slow_disks: Vec::new(),
        prelude: Vec::new(),
        sends_commit_updates: false,
        survivors: true,
        mutant: Mutant::None,
    }
}

/// Two members, the first of which is the primary.
fn two(budget: Budget) -> World {
    World { members: 2, ..three(budget) }
}

/// Explores the whole world up to the depth.
fn holds(what: &str, world: World) {
    let checked = explored(world, crate::depth(), TIME_MAX);
    let states = checked.unique_state_count();
    let steps = checked.state_count();
    let depth = checked.max_depth();
    eprintln!("{what}: {states} states, {steps} steps, depth {depth}");
    checked.assert_properties();
}

/// The checker stops silently at its time limit, with a part of the states unchecked. That is a failure here.
fn explored(world: World, depth: usize, within: Duration) -> impl Checker<World> {
    let begun = Instant::now();
    let checked = world.checker().threads(2).timeout(within).target_max_depth(depth).spawn_bfs().join();
    assert!(
        begun.elapsed() < within,
        "the limit of {within:?} ended the exploration at depth {}, before depth {depth}; lower TUMEN_MODEL_DEPTH",
        checked.max_depth()
    );
    checked
}

/// Explores the world. The broken rule must violate one of `properties`, and the real state machine must violate none.
fn catches(mutant: Mutant, properties: &[&str], world: World) {
    let broken = World { mutant, survivors: false, ..world.clone() };
    let broken = broken
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .timeout(TIME_MAX)
        .threads(2)
        .spawn_bfs()
        .join();
    let found = broken.discoveries();
    let checked = explored(world, crate::depth(), TIME_MAX);
    let states = checked.unique_state_count();
    let steps = checked.state_count();
    let depth = checked.max_depth();
    eprintln!(
        "{mutant:?}: {} states until caught; without the mutant: {states} states, {steps} steps, depth {depth}",
        broken.unique_state_count()
    );
    checked.assert_properties();
    assert!(
        properties.iter().any(|property| found.contains_key(property)),
        "{mutant:?} was not caught by {properties:?}, but by {:?}",
        found.keys()
    );
}
