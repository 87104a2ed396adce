//! The calls that an actor with slow handlers refuses.

mod crowds;
mod nested;
mod pool;
mod queue;

use std::time::Duration;

use tumen_core::Moment;
use tumen_core::admission::{Admission, CastPace, Slices, Work};
use tumen_core::ids::MessageId;
use tumen_core::wire::stable_hash;

use self::queue::{Call, End, Rule, serve};

const SLOW: MessageId = MessageId(1);
const QUICK: MessageId = MessageId(2);
/// Length of an overload, in milliseconds.
const RUN_FOR: u64 = 300_000;

const fn at(millis: u64) -> Moment {
    Moment::from_millis(millis)
}

fn measured(millis: &[u64]) -> Admission {
    let mut admission = Admission::default();
    for took in millis {
        admission.handle_measured(at(0), SLOW, Duration::from_millis(*took));
    }
    admission
}

/// An actor with an overdue call, whose handlers have since taken this long.
fn overloaded(millis: &[u64]) -> Admission {
    let mut admission = Admission::default();
    admission.handle_arrived(at(0), QUICK, at(0), Work::New).unwrap();
    for took in millis {
        admission.handle_measured(at(0), SLOW, Duration::from_millis(*took));
    }
    admission
}

/// Returns how many of 100 calls are admitted.
fn burst(admission: &mut Admission, method: MessageId, deadline: u64) -> usize {
    (0..100).filter_map(|_| admission.handle_arrived(at(1), method, at(deadline), Work::New)).count()
}

#[test]
fn a_burst_in_an_overload_is_admitted_as_far_as_it_fits() {
    let mut admission = overloaded(&[100, 100]);
    assert_eq!(burst(&mut admission, SLOW, 5000), 49);
    assert_eq!(burst(&mut admission, QUICK, 5000), 100);
    assert_eq!(burst(&mut admission, SLOW, 15_000), 100, "a patient caller");
}

#[test]
fn one_stall_changes_no_cost() {
    assert_eq!(measured(&[60_000]).cost(SLOW), Duration::ZERO);
    assert_eq!(measured(&[60_000, 0]).cost(SLOW), Duration::ZERO);
    assert_eq!(measured(&[10, 10, 60_000]).cost(SLOW), Duration::from_millis(10));
}

#[test]
fn an_idle_actor_refuses_nothing() {
    let mut admission = measured(&[9000, 9000]);
    let admitted = admission.handle_arrived(at(0), SLOW, at(10), Work::New);
    assert!(admitted.is_some());
    assert!(admission.handle_turn(at(1), SLOW, at(10), Work::New, admitted));
}

#[test]
fn an_actor_that_is_never_idle_tries_a_refused_method_again() {
    let mut admission = overloaded(&[6000, 6000]);
    let first = (1..60).find(|second| {
        let now = second * 1000;
        admission.handle_arrived(at(now), SLOW, at(now + 5000), Work::New).is_some()
    });
    assert_eq!(first, Some(16));
}

#[test]
fn quick_handlers_end_the_measurements() {
    let mut admission = measured(&[500]);
    assert!(admission.is_needed());
    (0..64).for_each(|_| admission.handle_measured(at(0), QUICK, Duration::ZERO));
    assert!(!admission.is_needed());
}

#[test]
fn waiting_casts_count_only_while_they_are_reported() {
    let mut admission = overloaded(&[]);
    admission.handle_waiting_casts(at(0), Duration::from_millis(100), Duration::from_secs(60));
    assert!(admission.is_needed());
    assert!(admission.handle_arrived(at(200), QUICK, at(5200), Work::New).is_none());

    assert!(admission.handle_arrived(at(300), QUICK, at(5300), Work::New).is_some());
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
        (0..100).for_each(|_| slices.push(at(0), method, method));
    }

    let cost = |method| Duration::from_millis(method as u64);
    let steps: Vec<Vec<usize>> = (0..3).map(|_| slices.next_slice(Duration::ZERO, cost).0).collect();
    assert_eq!(steps, [vec![4], vec![1; 4], vec![4]]);
    assert!(!slices.take_spare(cost(1)));
}

#[test]
fn void_steps_use_no_share_of_their_method() {
    let mut slices = Slices::default();
    (0..100).for_each(|step| slices.push(at(0), 0, step));
    slices.push(at(0), 1, 0);

    slices.remove_void(|step| *step < 98);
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
            assert!(count(End::Unserved) * 2 <= count(End::Refused), "{case}: {}", count(End::Unserved));
        }
    }
}

#[test]
fn slow_calls_of_the_past_get_no_call_refused() {
    // With six, the actor was overloaded.
    for (cold_count, burst_at) in [(2, 0), (2, 1500), (2, 2001), (2, 7000), (6, 9000)] {
        let mut calls = vec![slow(0, 1000); cold_count];
        calls.extend([slow(burst_at, 20); 60]);
        assert_eq!(serve(&calls, Rule::Admission)[cold_count..], [End::Early; 60], "at {burst_at}");
    }
}

#[test]
fn a_hasty_caller_gets_no_patient_one_refused() {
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
fn a_quick_method_is_served_beside_an_overloaded_one_with_more_time() {
    for gap in [10, 50, 66] {
        let mut calls = Vec::new();
        for now in (0..60_000).step_by(gap) {
            calls.push(Call { within: 20_000, ..slow(now, 100) });
            if now % 500 == 0 {
                calls.push(Call { method: QUICK, ..slow(now, 0) });
            }
        }

        let mut slow_answers = 0;
        for (call, end) in calls.iter().zip(serve(&calls, Rule::Admission)) {
            if call.method == SLOW {
                slow_answers += u32::from(end.is_answered());
            } else {
                assert!(end.is_answered(), "{gap}: {call:?}: {end:?}");
            }
        }
        assert!(slow_answers >= 600, "{gap}: {slow_answers}");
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
fn nothing_is_refused_where_a_plain_queue_has_time_to_spare() {
    let mut relaxed_mixes = 0;
    let mut plain_answers = 0;
    let mut answers = 0;
    for seed in 0..1000 {
        let calls = mix(seed);
        let plain_ends = serve(&calls, Rule::NeverRefuse);
        let ends = serve(&calls, Rule::Admission);
        if plain_ends.iter().all(|end| *end == End::Early) {
            relaxed_mixes += 1;
            assert_eq!(ends, plain_ends, "seed {seed}");
        } else {
            plain_answers += plain_ends.iter().filter(|end| end.is_answered()).count();
            answers += ends.iter().filter(|end| end.is_answered()).count();
        }
    }

    eprintln!(
        "{relaxed_mixes} mixes had time to spare; the others: {answers} answers against {plain_answers}"
    );
    assert!(relaxed_mixes >= 100, "{relaxed_mixes}");
    assert!(answers >= plain_answers, "{answers} against {plain_answers}");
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
