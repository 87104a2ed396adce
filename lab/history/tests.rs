use proptest::prelude::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::order::{Finding, explain};
use super::*;

type Op = Operation<u32>;

const EFFORT_MAX: u64 = 1_000_000;

fn ms(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

fn op(from: u64, to: u64, call: Call<u32>, reply: Reply<u32>) -> Op {
    Operation::new(ms(from), call).with_reply(ms(to), reply).unwrap()
}

fn write(from: u64, to: u64, value: u32) -> Op {
    op(from, to, Call::Write(value), Reply::Done)
}

fn read(from: u64, to: u64, value: Option<u32>) -> Op {
    op(from, to, Call::Read, Reply::Value(value))
}

fn swap(from: u64, to: u64, old: u32, new: u32, swapped: bool) -> Op {
    op(from, to, Call::Swap { from: Some(old), to: Some(new) }, Reply::Swapped(swapped))
}

fn delete(from: u64, to: u64) -> Op {
    op(from, to, Call::Delete, Reply::Done)
}

fn is_explained(operations: &[Op]) -> bool {
    match explain(None, operations, EFFORT_MAX) {
        Ok(_) => true,
        Err(Finding::Contradiction { .. }) => false,
        Err(hard @ Finding::LimitReached { .. }) => panic!("{hard}"),
    }
}

#[test]
fn concurrent_operations_may_take_either_order() {
    let two = [write(1, 5, 1), write(1, 5, 2)];
    for last in [1, 2] {
        assert!(is_explained(&[two[0].clone(), two[1].clone(), read(6, 7, Some(last))]));
    }
    assert!(!is_explained(&[write(1, 2, 1), write(3, 4, 2), read(5, 6, Some(1))]));
    // Operations that end and begin at the same moment are concurrent, because clocks have a limited resolution.
    assert!(is_explained(&[write(1, 3, 1), write(3, 4, 2), read(5, 6, Some(1))]));
}

#[test]
fn a_stale_read_is_found() {
    assert!(!is_explained(&[write(1, 2, 1), read(3, 4, None)]));
    assert!(!is_explained(&[write(1, 2, 1), write(3, 9, 2), read(4, 5, Some(2)), read(6, 7, Some(1))]));
}

#[test]
fn a_lost_update_is_found() {
    let lost = [
        write(1, 2, 1),
        op(3, 4, Call::Swap { from: Some(1), to: Some(2) }, Reply::Swapped(true)),
        read(5, 6, Some(1)),
    ];
    assert!(!is_explained(&lost));
}

#[test]
fn a_compare_and_set_that_succeeds_twice_is_found() {
    assert!(!is_explained(&[write(1, 2, 1), swap(3, 9, 1, 2, true), swap(4, 8, 1, 3, true)]));
    assert!(is_explained(&[write(1, 2, 1), swap(3, 9, 1, 2, true), swap(4, 8, 1, 3, false)]));
}

#[test]
fn a_deleted_value_that_comes_back_is_found() {
    assert!(!is_explained(&[write(1, 2, 1), delete(3, 4), read(5, 6, None), read(7, 8, Some(1))]));
    let existed = |from, to, existed| op(from, to, Call::Delete, Reply::Existed(existed));
    assert!(!is_explained(&[write(1, 2, 1), existed(3, 4, true), existed(5, 6, true)]));
    assert!(is_explained(&[write(1, 2, 1), existed(3, 4, true), existed(5, 6, false)]));
}

#[test]
fn what_was_never_answered_may_happen_late_or_never_but_once() {
    let lost = Operation::new(ms(1), Call::Write(1));
    let later = [lost.clone(), write(2, 3, 2), read(4, 5, Some(2)), read(6, 7, Some(1))];
    assert!(is_explained(&later));
    let twice = [lost.clone(), read(4, 5, Some(1)), write(6, 7, 2), read(8, 9, Some(1))];
    assert!(!is_explained(&twice));
    assert!(is_explained(&[lost.clone(), read(4, 5, None)]));
    // An operation cannot take effect before its call.
    assert!(!is_explained(&[read(0, 0, Some(1)), lost]));
    // An operation that depends on another one.
    let chain = [
        Operation::new(ms(1), Call::Swap { from: Some(1), to: Some(2) }),
        Operation::new(ms(1), Call::Write(1)),
        read(4, 5, Some(2)),
    ];
    assert!(is_explained(&chain));
    assert!(!is_explained(&[chain[0].clone(), chain[2].clone()]));
}

#[test]
fn a_history_says_which_key_and_what_could_not_come_next() {
    let mut history = History::new();
    for (key, wrong) in [("good", false), ("bad", true)] {
        let first = history.record_call(key, ms(1), Call::Write(1));
        history.record_reply(&first, ms(2), Reply::Done).unwrap();
        let rejected = history.record_call(key, ms(2), Call::Write(9));
        history.record_rejection(&rejected);
        assert_eq!(history.record_reply(&rejected, ms(3), Reply::Done), Err(InvalidReply));
        let read = history.record_call(key, ms(3), Call::Read);
        assert_eq!(history.record_reply(&read, ms(4), Reply::Done), Err(InvalidReply));
        history.record_reply(&read, ms(4), Reply::Value(Some(if wrong { 9 } else { 1 }))).unwrap();
    }
    assert_eq!(history.len(), 4);
    let violation = history.check(EFFORT_MAX).unwrap_err();
    let blocked = vec![read(3, 4, Some(9))];
    let finding = Finding::Contradiction { placed: 0, blocked };
    assert_eq!(violation, Violation { key: "bad", finding });
    assert!(violation.to_string().contains("after 0 operations, none of these"), "{violation}");
}

/// Tries every order of every possible subset of the operations.
fn brute_force(operations: &[Op], done: &mut Vec<bool>, state: Option<u32>) -> bool {
    if operations.iter().zip(&*done).all(|(o, done)| *done || o.reply.is_none()) {
        return true;
    }
    let waits = |o: &Op, done: &[bool]| {
        let before = |(other, done): (&Op, &bool)| {
            !*done && other.reply.as_ref().is_some_and(|(answered, _)| *answered < o.called_at)
        };
        operations.iter().zip(done).any(before)
    };
    for at in 0..operations.len() {
        let operation = &operations[at];
        if done[at] || waits(operation, done) {
            continue;
        }
        let reply = operation.reply.as_ref().map(|(_, answer)| answer);
        let Some(next) = apply_call(&operation.call, reply, state) else { continue };
        done[at] = true;
        let explained = brute_force(operations, done, next);
        done[at] = false;
        if explained {
            return true;
        }
    }
    false
}

/// Returns the state after a call, if the reply is correct.
#[expect(clippy::option_option, reason = "no state, and no value, are two things")]
fn apply_call(call: &Call<u32>, reply: Option<&Reply<u32>>, state: Option<u32>) -> Option<Option<u32>> {
    let (next, correct) = match call {
        Call::Read => (state, Reply::Value(state)),
        Call::Write(value) => (Some(*value), Reply::Done),
        Call::Swap { from, to } if *from == state => (*to, Reply::Swapped(true)),
        Call::Swap { .. } => (state, Reply::Swapped(false)),
        Call::Delete => (None, Reply::Existed(state.is_some())),
    };
    let fits = |reply: &Reply<u32>| *reply == correct || (*reply == Reply::Done && *call == Call::Delete);
    reply.is_none_or(fits).then_some(next)
}

fn calls() -> impl Strategy<Value = Call<u32>> {
    let value = || 1_u32..4;
    let maybe = || proptest::option::of(1_u32..4);
    prop_oneof![
        Just(Call::Read),
        value().prop_map(Call::Write),
        (maybe(), maybe()).prop_map(|(from, to)| Call::Swap { from, to }),
        Just(Call::Delete),
    ]
}

/// Random operations, with correct or wrong replies.
fn arbitrary_operations() -> impl Strategy<Value = Vec<Op>> {
    let one = (calls(), 0_u64..12, 0_u64..6, 0_u32..4, any::<bool>(), 0..4).prop_map(
        |(call, called, took, value, yes, lost)| {
            let reply = match call {
                Call::Read => Reply::Value(Some(value).filter(|v| *v > 0)),
                Call::Write(_) => Reply::Done,
                Call::Swap { .. } => Reply::Swapped(yes),
                Call::Delete if value > 1 => Reply::Done,
                Call::Delete => Reply::Existed(yes),
            };
            let operation = Operation::new(ms(called), call);
            if lost == 0 { operation } else { operation.with_reply(ms(called + took), reply).unwrap() }
        },
    );
    proptest::collection::vec(one, 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, ..ProptestConfig::default() })]
    #[test]
    fn the_search_agrees_with_brute_force(operations in arbitrary_operations()) {
        let wanted = brute_force(&operations, &mut vec![false; operations.len()], None);
        prop_assert_eq!(is_explained(&operations), wanted);
    }

    #[test]
    fn the_search_agrees_on_generated_histories(seed: u64, wrong: bool) {
        let mut operations = generate_history(seed, Shape { callers: 4, operations: 8, lost: 20, values: 3 });
        if wrong {
            falsify(seed, &mut operations);
        }
        let wanted = brute_force(&operations, &mut vec![false; operations.len()], None);
        prop_assert!(wanted || wrong);
        prop_assert_eq!(is_explained(&operations), wanted);
    }
}

#[derive(Clone, Copy)]
struct Shape {
    callers: usize,
    operations: usize,
    /// Number of operations per hundred without a reply. Half of them take effect.
    lost: u32,
    /// Values are between 1 and this number. Zero: every write has a value of its own.
    values: u32,
}

/// Generates a history of a register in which every operation takes effect at one instant.
fn generate_history(seed: u64, shape: Shape) -> Vec<Op> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut free = vec![0_u64; shape.callers];
    let mut planned = Vec::new();
    for at in 0..shape.operations {
        let caller = at % shape.callers;
        let called = free[caller] + rng.random_range(0..20);
        let instant = called + rng.random_range(0..50);
        let answered = instant + rng.random_range(0..50);
        let lost = rng.random_range(0..100) < shape.lost;
        // A client without a reply sends its next call before the abandoned one has taken effect.
        free[caller] = if lost { called + 10 } else { answered + 1 };
        let instant = if lost { called + rng.random_range(0..2000) } else { instant };
        planned.push((instant, at, called, answered, lost));
    }
    planned.sort_unstable();
    let mut state = None;
    let mut operations = Vec::new();
    for (fresh, (_, _, called, answered, lost)) in (1..).zip(planned) {
        let value = if shape.values == 0 { fresh } else { rng.random_range(1..=shape.values) };
        let guess = if rng.random_range(0..3) == 0 { Some(rng.random_range(1..=value)) } else { state };
        let call = match rng.random_range(0..10) {
            0..4 => Call::Read,
            4..7 => Call::Write(value),
            7..9 => Call::Swap { from: guess, to: Some(value) },
            _ => Call::Delete,
        };
        let operation = Operation::new(ms(called), call.clone());
        let reply = match &call {
            Call::Read => Reply::Value(state),
            Call::Write(_) => Reply::Done,
            Call::Swap { from, .. } => Reply::Swapped(*from == state),
            Call::Delete => Reply::Existed(state.is_some()),
        };
        if !lost || rng.random_range(0..2) == 0 {
            state = apply_call(&call, None, state).unwrap();
        }
        operations.push(if lost { operation } else { operation.with_reply(ms(answered), reply).unwrap() });
    }
    operations
}

/// Changes one reply.
fn falsify(seed: u64, operations: &mut [Op]) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let seen = operations.iter().filter_map(|o| match o.reply {
        Some((_, Reply::Value(value))) => Some(value),
        _ => None,
    });
    let seen: Vec<_> = seen.collect();
    let reads = operations.iter_mut().filter(|o| o.call == Call::Read && o.reply.is_some());
    let reads: Vec<_> = reads.collect();
    if reads.len() < 2 {
        return;
    }
    // The reply is in the middle, so that many operations precede and follow it.
    let middle = reads.len() / 2;
    let Some(read) = reads.into_iter().nth(middle) else { return };
    let old = seen[rng.random_range(0..seen.len() / 4 + 1)];
    read.reply.as_mut().unwrap().1 = Reply::Value(old);
}

#[test]
fn thousands_of_operations_on_one_key_are_explained() {
    for seed in 0..4 {
        for (callers, operations, values) in [(4, 4000, 0), (16, 4000, 0), (8, 2000, 5)] {
            let operations = generate_history(seed, Shape { callers, operations, lost: 3, values });
            let effort = explain(None, &operations, EFFORT_MAX);
            assert!(
                effort.is_ok(),
                "seed {seed}, {callers} callers, {values} values: {}",
                effort.unwrap_err()
            );
        }
    }
}

#[test]
#[ignore = "slow: .ci/run simulated runs it"]
fn one_wrong_answer_among_thousands_is_found() {
    for (seed, callers, operations) in
        [(0, 4, 4000), (0, 16, 400), (4, 12, 4000), (5, 16, 4000), (6, 12, 4000)]
    {
        let mut operations = generate_history(seed, Shape { callers, operations, lost: 3, values: 0 });
        falsify(seed, &mut operations);
        let found = explain(None, &operations, EFFORT_MAX);
        let is_found = matches!(found, Err(Finding::Contradiction { .. }));
        assert!(is_found, "seed {seed}, {callers} callers: {found:?}");
    }
}
