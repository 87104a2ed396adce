//! Which patterns of failed calls count for health.

use tumen_core::cluster::health::outcomes::{Outcomes, Receiver, Tally};

/// Returns the rounds, of 60, after which failures are reported. `tally` gets the round and one of three receivers.
fn reported(tally: impl Fn(u32, u32) -> Tally) -> Vec<u32> {
    let mut outcomes = Outcomes::default();
    let receiver = |number: u32| Receiver { node: None, role: "entity", kind: number.to_string() };
    let tallies = |round| (0..3).map(|number| (receiver(number), tally(round, number))).collect();
    (0..60).filter(|round| outcomes.handle_round(tallies(*round)).failures.is_some()).collect()
}

fn calls(answered: u32, failed: u32) -> Tally {
    Tally { answered, failed, ..Tally::default() }
}

#[test]
fn neither_earlier_answers_nor_busy_receivers_hide_a_share() {
    let rounds = reported(|round, receiver| match (round, receiver) {
        (20..40, 0) => calls(9, 1),
        (40.., 0) => calls(0, 0),
        _ => calls(1_000_000, 0),
    });
    assert_eq!(rounds, Vec::from_iter(26..49));
}

#[test]
fn a_small_share_does_not_count() {
    assert!(reported(|_, _| calls(99, 1)).is_empty());
}

#[test]
fn a_short_outage_does_not_count() {
    assert!(
        reported(|round, _| if (20..25).contains(&round) { calls(0, 100) } else { calls(100, 0) }).is_empty()
    );
}

#[test]
fn one_timeout_does_not_count() {
    let rounds = reported(|round, receiver| match (round, receiver) {
        (8 | 9, 0) => Tally { late: 1, ..calls(0, 0) },
        (10, 0) => Tally { waited_rounds: 10, ..calls(0, 1) },
        _ => calls(0, 0),
    });
    assert!(rounds.is_empty(), "{rounds:?}");
}

#[test]
fn one_timeout_after_the_other_counts_without_a_gap() {
    let rounds = reported(|round, receiver| match round % 10 {
        9 if round / 10 % 3 == receiver => Tally { waited_rounds: 10, ..calls(0, 1) },
        _ => calls(0, 0),
    });
    assert_eq!(rounds, Vec::from_iter(19..60));
}

#[test]
fn late_calls_count_only_until_one_is_answered() {
    assert_eq!(reported(|round, _| Tally { late: 5, has_late_answer: round > 0, ..calls(5, 0) }), [0]);
}

#[test]
fn answers_from_before_a_fault_are_gone_when_it_is_reported() {
    let mut outcomes = Outcomes::default();
    let receiver = Receiver { node: None, role: "entity", kind: "cart".into() };
    let mut listed_after = |tally| outcomes.handle_round(vec![(receiver.clone(), tally)]).receivers.len();
    assert_eq!(listed_after(calls(100, 0)), 1);

    let listed = [calls(0, 0); 6].map(listed_after);
    assert_eq!(listed, [1, 1, 1, 1, 1, 0]);
}
