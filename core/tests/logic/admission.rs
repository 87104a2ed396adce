//! The calls that an actor with slow handlers refuses.

use std::collections::VecDeque;
use std::time::Duration;

use tumen_core::Moment;
use tumen_core::admission::{Admission, CastPace};
use tumen_core::ids::MessageId;
use tumen_core::wire::stable_hash;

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

/// Returns how many of 100 calls are admitted.
fn burst(admission: &mut Admission, method: MessageId, deadline: u64) -> usize {
    (0..100).filter_map(|_| admission.handle_arrived(at(0), method, at(deadline))).count()
}

#[test]
fn a_burst_is_admitted_as_far_as_it_fits() {
    let mut admission = measured(&[100, 100]);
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
    let admitted = admission.handle_arrived(at(0), SLOW, at(10));
    assert!(admitted.is_some());
    assert!(admission.handle_turn(at(1), SLOW, at(10), admitted));
}

#[test]
fn an_actor_that_is_never_idle_tries_a_refused_method_again() {
    let mut admission = measured(&[6000, 6000]);
    admission.handle_arrived(at(0), QUICK, Moment::MAX).unwrap();
    let first = (0..60).find(|second| {
        let now = second * 1000;
        admission.handle_arrived(at(now), SLOW, at(now + 5000)).is_some()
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
    let mut admission = Admission::default();
    admission.handle_waiting_casts(at(0), Duration::from_millis(100), Duration::from_secs(60));
    assert!(admission.is_needed());
    assert!(admission.handle_arrived(at(200), QUICK, at(5200)).is_none());

    assert!(admission.handle_arrived(at(300), QUICK, at(5300)).is_some());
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
            let Outcomes { in_time, late, unserved, refused, busy } = overload(costs, gap);
            let case = format!(
                "{costs:?}, a call every {gap} ms: {in_time} in time, {late} late, {unserved} unserved, {refused} refused, busy {busy}"
            );
            assert!(busy >= RUN_FOR * 9 / 10, "{case}");
            assert!(late * 20 <= in_time, "{case}");
            assert!(unserved * 2 <= refused, "{case}");
        }
    }
}

#[derive(Debug, Default)]
struct Outcomes {
    in_time: u32,
    late: u32,
    /// Admitted, and then not run.
    unserved: u32,
    /// At their arrival.
    refused: u32,
    /// Milliseconds in handlers.
    busy: u64,
}

/// Sends calls at this distance to a handler that draws its duration from `costs`.
fn overload(costs: &[u64], gap: u64) -> Outcomes {
    let mut admission = Admission::default();
    let mut outcomes = Outcomes::default();
    let mut queue = VecDeque::new();
    let mut running = None;
    for now in 0..RUN_FOR {
        if let Some((_, took, deadline)) = running.take_if(|(end, _, _)| *end <= now) {
            admission.handle_measured(at(now), SLOW, Duration::from_millis(took));
            admission.handle_ended();
            outcomes.in_time += u32::from(at(now) < deadline);
            outcomes.late += u32::from(at(now) >= deadline);
        }

        if now % gap == 0 {
            let deadline = at(now + 5000);
            match admission.handle_arrived(at(now), SLOW, deadline) {
                Some(admitted) => queue.push_back((admitted, deadline)),
                None => outcomes.refused += 1,
            }
        }

        while running.is_none()
            && let Some((admitted, deadline)) = queue.pop_front()
        {
            if at(now) >= deadline {
                admission.handle_left(SLOW);
            } else if admission.handle_turn(at(now), SLOW, deadline, Some(admitted)) {
                let took = costs[stable_hash(&now.to_le_bytes()) as usize % costs.len()];
                running = Some((now + took, took, deadline));
            }
            outcomes.unserved += u32::from(running.is_none());
        }
        outcomes.busy += u64::from(running.is_some());
    }
    outcomes
}
