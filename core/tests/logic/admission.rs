//! The calls that a mailbox, a concurrency limit, saturated threads and the last resort shed.

mod begun;
mod limits;
mod queue;

use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::ids::MessageId;
use tumen_core::overload::{self, Admission, CastPace, Slices, Work};
use tumen_core::wire::stable_hash;

use self::queue::{Call, End, Rule, serve};

const SLOW: MessageId = MessageId(1);
const QUICK: MessageId = MessageId(2);
/// Length of an overload, in milliseconds.
const RUN_FOR: u64 = 300_000;

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

const fn call(method: MessageId, arrival: u64, within: u64) -> overload::Call {
    overload::Call {
        method,
        arrived_at: at(arrival),
        deadline: at(arrival + within),
        work: Work::New,
        depth: 0,
    }
}

fn measured(millis: &[u64]) -> Admission {
    let mut admission = Admission::default();
    for took in millis {
        admission.handle_measured(SLOW, Duration::from_millis(*took));
    }
    admission
}

/// An actor whose handlers have taken this long. A call of [`SLOW`] has expired in its mailbox after 5 s.
fn overloaded(millis: &[u64]) -> Admission {
    let mut admission = measured(millis);
    assert!(admission.handle_arrived(call(SLOW, 0, 5000), || true));
    admission.handle_left(at(5000), call(SLOW, 0, 5000));
    admission
}

/// Returns how many of 100 such calls are admitted.
fn burst(admission: &mut Admission, call: overload::Call) -> usize {
    (0..100).filter(|_| admission.handle_arrived(call, || true)).count()
}

#[test]
fn a_burst_in_an_overload_is_admitted_as_far_as_it_fits() {
    let mut admission = overloaded(&[100; 4]);
    assert_eq!(burst(&mut admission, call(SLOW, 5000, 5000)), 41);
    assert_eq!(burst(&mut admission, call(QUICK, 5000, 1000)), 100, "another method");
    assert_eq!(burst(&mut admission, call(SLOW, 5000, 15_000)), 100, "a patient caller");
    assert_eq!(burst(&mut admission, overload::Call { work: Work::Begun, ..call(SLOW, 5000, 5000) }), 49);
    assert!(admission.handle_arrived(call(SLOW, 5000, 5000), || false), "without shedding");
}

#[test]
fn one_stall_changes_no_cost() {
    assert_eq!(measured(&[60_000]).cost(SLOW), Duration::ZERO);
    assert_eq!(measured(&[60_000, 0, 0, 0]).cost(SLOW), Duration::ZERO);
    assert_eq!(measured(&[10, 10, 10, 60_000]).cost(SLOW), Duration::from_millis(10));
}

#[test]
fn two_slow_handlers_get_no_call_rejected_that_has_time_to_spare() {
    let waiting = call(SLOW, 2000, 5000);
    assert!(overloaded(&[1900, 3000]).handle_turn(at(5000), waiting, || true));
    assert!(!overloaded(&[1900, 3000, 1900, 3000]).handle_turn(at(5000), waiting, || true));
}

#[test]
fn an_idle_actor_rejects_nothing() {
    let mut admission = overloaded(&[9000; 4]);
    let call = call(SLOW, 5000, 10);
    assert!(admission.handle_arrived(call, || true));
    admission.handle_left(at(5001), call);
    assert!(admission.handle_turn(at(5001), call, || true));
}

#[test]
fn an_actor_that_is_never_idle_tries_a_rejected_method_again() {
    let mut admission = overloaded(&[6000; 4]);
    admission.handle_waiting_casts(at(5000), Duration::from_secs(60), Duration::from_secs(600));
    let first = (5..60).find(|second| admission.handle_arrived(call(SLOW, second * 1000, 5000), || true));
    assert_eq!(first, Some(12));
}

#[test]
fn quick_handlers_end_the_measurements() {
    let mut admission = measured(&[500]);
    assert!(admission.is_needed());
    (0..64).for_each(|_| admission.handle_measured(QUICK, Duration::ZERO));
    assert!(!admission.is_needed());
}

#[test]
fn waiting_casts_count_only_while_they_are_reported() {
    let mut admission = overloaded(&[]);
    admission.handle_waiting_casts(at(5000), Duration::from_millis(100), Duration::from_secs(60));
    assert!(admission.is_needed());
    assert!(!admission.handle_arrived(call(SLOW, 5200, 5000), || true));

    assert!(admission.handle_arrived(call(SLOW, 5300, 5000), || true));
    assert!(!admission.is_needed());
}

#[test]
fn casts_cost_as_much_as_the_quickest_of_a_slow_streak() {
    let mut pace = CastPace::default();
    for millis in [900, 40, 30, 50, 40, 40, 40] {
        assert!(!pace.handle_ended(SLOW, Duration::from_millis(millis)));
        assert!(!pace.handle_ended(QUICK, Duration::ZERO));
    }
    assert_eq!(pace.cost(SLOW), Duration::ZERO);

    assert!(pace.handle_ended(SLOW, Duration::from_millis(40)));
    assert_eq!(pace.cost(SLOW), Duration::from_millis(30));
    assert_eq!(pace.cost(QUICK), Duration::ZERO);

    pace.handle_ended(SLOW, Duration::ZERO);
    assert_eq!(pace.cost(SLOW), Duration::ZERO);
}

#[test]
fn methods_share_full_threads_by_time() {
    // Each step costs as many milliseconds as the number of its method.
    let mut slices = Slices::default();
    for method in [4, 1] {
        (0..100).for_each(|_| slices.push(at(0), method, None, method));
    }

    let cost = |method| Duration::from_millis(method as u64);
    let steps: Vec<Vec<usize>> = (0..3).map(|_| slices.next_slice(Duration::ZERO, cost).0).collect();
    assert_eq!(steps, [vec![4], vec![1; 4], vec![4]]);
    assert!(!slices.take_spare(1, cost(1)));
}

#[test]
fn an_actor_with_short_steps_gets_its_share_of_full_threads() {
    let cost = |method| if method == 0 { Duration::from_millis(2) } else { Duration::from_micros(60) };
    let mut slices = Slices::default();
    (0..1000).for_each(|_| slices.push(at(0), 0, None, ()));

    for _ in 0..100 {
        assert_eq!(slices.next_slice(Duration::ZERO, cost).0.len(), 2);
        // An actor has only one step at a time, so it must not wait for a slice with each.
        (0..30).for_each(|_| assert!(slices.take_spare(1, cost(1))));
    }
    let further = (0..1000).take_while(|_| slices.take_spare(1, cost(1))).count();
    assert!(further < 70, "it saves up no more than a slice: {further}");
}

#[test]
fn full_threads_reject_only_after_a_call_of_the_method_was_overdue() {
    let second = Duration::from_secs(1);
    let cost = |_| Duration::from_millis(10);
    let mut slices = Slices::default();
    for method in [0, 1] {
        slices.push(at(0), method, (method == 0).then_some(second), ());
        (0..100).for_each(|_| slices.push(at(500), method, Some(second), ()));
    }
    assert!(!slices.rejects(0, second, 1, cost));

    slices.remove_void(at(801), |()| false);
    assert!(slices.rejects(0, second, 1, cost));
    assert!(!slices.rejects(0, second, 8, cost), "with more threads it would be in time");
    assert!(!slices.rejects(0, 2 * second, 1, cost), "a patient caller");
    assert!(!slices.rejects(1, second, 1, cost), "another method");
}

#[test]
fn void_steps_use_no_share_of_their_method() {
    let mut slices = Slices::default();
    (0..100).for_each(|step| slices.push(at(0), 0, None, step));
    slices.push(at(0), 1, None, 0);

    slices.remove_void(at(0), |step| *step < 98);
    assert_eq!(slices.next_slice(Duration::ZERO, |_| Duration::from_millis(2)).0, [98, 99]);
    assert!(slices.is_empty());
}

#[test]
fn uneven_handlers_keep_their_capacity_under_any_load() {
    // Each has a mean of 100 ms.
    let mixes: [&[u64]; 4] = [
        &[20, 150, 60, 300, 10, 90, 70],
        &[500, 0, 0, 0, 0],
        &[480, 5, 5, 5, 5],
        &[1000, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    ];
    for costs in mixes {
        for gap in [66, 10] {
            let cost = |now: u64| costs[stable_hash(&now.to_le_bytes()) as usize % costs.len()];
            let calls: Vec<Call> = (0..RUN_FOR).step_by(gap).map(|now| slow(now, cost(now))).collect();
            let ends = serve(&calls, Rule::Admission);

            let count = |end| ends.iter().filter(|it| **it == end).count();
            let in_time = ends.iter().filter(|end| end.is_answered()).count();
            let ran = calls.iter().zip(&ends).filter(|(_, end)| end.is_answered() || **end == End::Late);
            let busy: u64 = ran.map(|(call, _)| call.takes).sum();

            let case = format!("{costs:?}, a call every {gap} ms");
            assert!(busy >= RUN_FOR * 9 / 10, "{case}: {busy}");
            assert!(count(End::Late) * 20 <= in_time, "{case}: {} of {in_time}", count(End::Late));
            // In a slight overload the queue is near its end, so chance decides on many calls only at their turn.
            let unserved_max = if gap == 10 { count(End::Refused) / 2 } else { count(End::Refused) * 3 / 2 };
            assert!(count(End::Unserved) <= unserved_max, "{case}: {}", count(End::Unserved));
        }
    }
}

#[test]
fn slow_calls_of_the_past_get_no_call_rejected() {
    // With six, the actor was overloaded.
    for (cold_count, burst_at) in [(2, 0), (2, 1500), (2, 2001), (2, 7000), (6, 9000)] {
        let mut calls = vec![slow(0, 1000); cold_count];
        calls.extend([slow(burst_at, 20); 60]);
        assert_eq!(serve(&calls, Rule::Admission)[cold_count..], [End::Early; 60], "at {burst_at}");
    }
}

#[test]
fn a_hasty_caller_gets_no_patient_one_rejected() {
    let mut calls = vec![slow(0, 1000); 2];
    for now in 7000..7100 {
        calls.push(slow(now, 20));
        calls.push(Call { at: now, method: QUICK, takes: 0, within: 10 });
    }

    for (call, end) in calls.iter().zip(serve(&calls, Rule::Admission)) {
        assert!(call.method == QUICK || end == End::Early, "{call:?}: {end:?}");
    }
}

#[test]
fn a_patient_burst_that_fits_loses_no_call_to_a_quick_method() {
    let patient = |now| Call { within: 20_000, ..slow(now, 100) };
    let mut calls: Vec<Call> = (0..1500).step_by(10).map(patient).collect();
    for now in (2000..15_000).step_by(500) {
        calls.extend([Call { method: QUICK, ..slow(now, 0) }, patient(now)]);
    }

    for (call, end) in calls.iter().zip(serve(&calls, Rule::Admission)) {
        assert!(call.method == QUICK || end.is_answered(), "{call:?}: {end:?}");
    }
}

#[test]
fn nothing_is_rejected_where_a_plain_queue_has_time_to_spare() {
    let mut relaxed_mixes = 0;
    let mut plain_answers = 0;
    let mut responses = 0;
    for seed in 0..1000 {
        let calls = mix(seed);
        let plain_ends = serve(&calls, Rule::NeverRefuse);
        let ends = serve(&calls, Rule::Admission);
        if plain_ends.iter().all(|end| *end == End::Early) {
            relaxed_mixes += 1;
            assert_eq!(ends, plain_ends, "seed {seed}");
        } else {
            plain_answers += plain_ends.iter().filter(|end| end.is_answered()).count();
            responses += ends.iter().filter(|end| end.is_answered()).count();
        }
    }

    eprintln!(
        "{relaxed_mixes} mixes had time to spare; the others: {responses} answers against {plain_answers}"
    );
    assert!(relaxed_mixes >= 100, "{relaxed_mixes}");
    assert!(responses >= plain_answers, "{responses} against {plain_answers}");
}

/// A call with the default deadline.
const fn slow(at: u64, takes: u64) -> Call {
    Call { at, method: SLOW, takes, within: 5000 }
}

/// Returns four series of calls, which may overlap. Each has its own method, cost, rate and deadline.
fn mix(seed: u64) -> Vec<Call> {
    let mut state = seed;
    let mut pick = |choices: &[u64]| {
        state = stable_hash(&state.to_le_bytes());
        choices[(state >> 16) as usize % choices.len()]
    };

    let mut calls = Vec::new();
    let mut start = 0;
    for _ in 0..4 {
        start += pick(&[0, 500, 3000, 7000]);
        let method = [SLOW, QUICK][pick(&[0, 1]) as usize];
        let cost = pick(&[0, 2, 20, 20, 100, 1000]);
        let gap = pick(&[0, 10, 50, 200]);
        let within = pick(&[1000, 5000, 5000, 20_000]);
        for number in 0..pick(&[2, 3, 10, 60, 300]) {
            let takes = cost * pick(&[1, 2, 2, 3]) / 2;
            calls.push(Call { at: start + number * gap, method, takes, within });
        }
    }
    calls.sort_by_key(|call| call.at);
    calls
}
