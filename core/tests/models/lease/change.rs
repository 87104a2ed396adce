//! Model of a lease that changes, and of a new leader's wait from the voters' last contact. No two holders overlap, and
//! each rule that is broken on its own leads to an overlap.
//!
//! Each rule has a scenario that needs it. The real state machines run every variation of it with one inserted or omitted
//! action, and with two from `TUMEN_MODEL_DEPTH=16` on. Random walks cover longer histories. From that depth on, they must
//! also find each broken rule without its scenario.

mod action;
mod mutant;
mod search;
mod step;
mod world;

use std::time::Duration;

use tumen_core::cluster::consensus::lease::{Origin, Setting};

use action::{
    Action, FAILOVER, LONG, MEDIUM, SHORT, begin, complete, elect, grant, heartbeat, renew, restart, wait,
};
use mutant::Mutant;
use search::Search;
use world::World;

const AUTOMATIC: Setting = Setting::new(Origin::Automatic, SHORT);

#[test]
fn the_bound_rises_before_the_length() {
    let scenario = [begin(0, LONG), grant(0, 1), elect(1, 2)];
    catches(Mutant::RaisesLengthFirst, set(SHORT), &scenario);
}

#[test]
fn a_longer_lease_is_granted_only_once_it_is_committed() {
    let proposal = vec![Action::ProposeFirstStep { origin: Origin::Set, target: LONG }];
    let scenario = [heartbeat(0, 1), proposal, elect(1, 2), wait(300), renew(0)];
    catches(Mutant::GrantsBeforeCommit, set(SHORT), &scenario);
}

#[test]
fn a_shortening_takes_two_steps() {
    let scenario = [grant(0, 1), begin(0, SHORT), elect(1, 2)];
    catches(Mutant::ShortensInOneStep, set(LONG), &scenario);
}

#[test]
fn the_second_step_waits_for_the_leaders_own_grants() {
    let scenario = [grant(0, 1), begin(0, SHORT), complete(0), elect(1, 2)];
    catches(Mutant::IgnoresOwnGrants, set(LONG), &scenario);
}

#[test]
fn the_second_step_waits_for_the_grants_of_earlier_leaders() {
    let scenario = [grant(0, 1), begin(0, SHORT), elect(1, 2), complete(1), elect(2, 1)];
    catches(Mutant::IgnoresInheritedGrants, set(LONG), &scenario);
}

#[test]
fn a_change_keeps_the_bound_of_an_interrupted_one() {
    let scenario = [grant(0, 1), begin(0, SHORT), begin(0, MEDIUM), elect(1, 2)];
    catches(Mutant::ForgetsInterruptedChange, set(LONG), &scenario);
}

#[test]
fn a_new_leader_waits_for_the_bound() {
    let scenario = [grant(0, 1), begin(0, SHORT), wait(300), elect(2, 1)];
    catches(Mutant::WaitsForLength, set(LONG), &scenario);
}

#[test]
fn a_new_leader_reads_the_bound_after_its_first_entry() {
    let scenario = [begin(0, LONG), complete(0), grant(0, 1), elect(1, 2)];
    catches(Mutant::ReadsBoundAtElection, set(SHORT), &scenario);
}

#[test]
fn the_wait_grows_with_the_bound_because_a_deposed_leader_may_apply_it() {
    let lengthen = [begin(1, LONG), complete(1)].concat();
    let scenario = [heartbeat(0, 1), elect(1, 2), wait(700), lengthen, vec![Action::Apply(0)], renew(0)];
    catches(Mutant::KeepsWait, set(SHORT), &scenario);
}

#[test]
fn the_shortened_wait_allows_for_drift() {
    let scenario = [grant(0, 1), wait(300), elect(1, 2)];
    catches(Mutant::IgnoresDrift, AUTOMATIC, &scenario);
}

#[test]
fn the_contact_of_each_elector_counts() {
    let scenario = [grant(0, 1), wait(300), elect(2, 1)];
    catches(Mutant::IgnoresElectors, AUTOMATIC, &scenario);
}

#[test]
fn the_contact_of_the_candidate_counts() {
    let scenario = [grant(0, 1), elect(1, 2)];
    catches(Mutant::IgnoresOwnContact, AUTOMATIC, &scenario);
}

#[test]
fn a_leader_has_contact_with_itself() {
    let scenario = [grant(0, 1), elect(2, 0)];
    catches(Mutant::OmitsOwnConfirmation, AUTOMATIC, &scenario);
}

#[test]
fn a_contact_is_recorded_before_the_confirmation() {
    let scenario = [grant(0, 1), elect(2, 1)];
    catches(Mutant::RecordsContactLate, AUTOMATIC, &scenario);
}

#[test]
fn a_silence_counts_back_from_the_arrival_of_the_vote() {
    let mut candidacy = elect(2, 1);
    let victory = candidacy.split_off(1);
    let scenario = [candidacy, wait(300), grant(0, 1), victory];
    catches(Mutant::CountsFromCandidacy, AUTOMATIC, &scenario);
}

#[test]
fn a_restart_counts_as_a_contact() {
    let scenario = [grant(0, 1), restart(1), wait(1700), elect(2, 1)];
    catches(Mutant::ForgetsContactAtRestart, set(LONG), &scenario);
}

#[test]
fn a_restarted_coordinator_waits_in_full() {
    let scenario = [grant(0, 1), vec![Action::RestartCoordinator]];
    catches(Mutant::ReusesContact, AUTOMATIC, &scenario);
}

#[test]
fn a_vote_without_a_report_means_the_full_wait() {
    let mut election = elect(2, 1);
    election.insert(2, Action::OmitReport(2));
    let scenario = [grant(0, 1), wait(300), election];
    catches(Mutant::SkipsMissingReport, AUTOMATIC, &scenario);
}

#[test]
fn an_election_adds_nothing_to_the_time_of_a_failover() {
    let mut world = World::new(Mutant::None, AUTOMATIC);
    let confirmed_at = world.voters[2].now;
    for action in [grant(0, 1), wait(350), elect(2, 1), FAILOVER.to_vec()].concat() {
        world.step(action).unwrap();
    }
    assert_eq!(world.voters[2].now.since(confirmed_at), SHORT + SHORT / 10);
}

#[test]
fn random_walks_find_no_overlap() {
    let mut search = Search::new();
    let mut shortened = 0;
    let mut lengthened = 0;
    for seed in crate::storms::seeds(750) {
        let world = search
            .walk(Mutant::None, seed)
            .unwrap_or_else(|found| panic!("seed {seed}: overlap after {found:?}"));
        for pair in world.log.windows(2) {
            shortened += u64::from(pair[1].contents.setting.bound < pair[0].contents.setting.bound);
            lengthened += u64::from(pair[1].contents.setting.length > pair[0].contents.setting.length);
        }
    }
    eprintln!("{} walks, {shortened} shortenings, {lengthened} lengthenings", search.runs);
    assert!(shortened.min(lengthened) >= search.runs / 20, "too few changes are completed");
}

const fn set(length: Duration) -> Setting {
    Setting::new(Origin::Set, length)
}

/// A failover after the scenario must lead to an overlap with the broken rule, and in no variation without it.
fn catches(mutant: Mutant, setting: Setting, scenario: &[Vec<Action>]) {
    let scenario = [scenario.concat(), FAILOVER.to_vec()].concat();
    let edits = crate::depth() / 8;
    let mut world = World::new(Mutant::None, setting);
    let mut search = Search::new();
    if let Err(found) = search.vary(world.clone(), &scenario, edits) {
        panic!("overlap after {found:?}");
    }
    eprintln!("{mutant:?}: {} variations without the mutant", search.runs);
    assert!(!world.overlaps_during(&scenario));
    assert_eq!(world.newest().primary(), 1, "the failover didn't happen");
    assert!(World::new(mutant, setting).overlaps_during(&scenario), "{mutant:?} was not caught");
    if edits > 1 {
        let seed = (0..100_000).find(|seed| search.walk(mutant, *seed).is_err());
        eprintln!("{mutant:?}: caught by walk {}", seed.expect("no walk has caught the mutant"));
    }
}
