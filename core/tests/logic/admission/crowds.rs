//! The limit for many actors that share a pool or threads, beside a node that never refuses.

use std::ops::Range;

use tumen_core::ids::MessageId;
use tumen_core::wire::stable_hash;

use super::pool::{compute, serve};
use super::queue::{Call, End, Rule};

const UNLIMITED: usize = usize::MAX;
const SEEDS: u64 = 100;

struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = stable_hash(&self.0.to_le_bytes());
        self.0 % limit
    }

    fn pick(&mut self, values: &[u64]) -> u64 {
        values[self.below(values.len() as u64) as usize]
    }

    /// Calls with 5 s at random times in these seconds.
    fn calls(&mut self, seconds: Range<u64>, rate: u64, takes: Range<u64>) -> Vec<Call> {
        let length = seconds.end - seconds.start;
        let mut calls = Vec::new();
        for _ in 0..rate * length {
            let at = seconds.start * 1000 + self.below(length * 1000);
            let takes = takes.start + self.below(takes.end - takes.start);
            calls.push(Call { at, method: MessageId(0), takes, within: 5000 });
        }
        calls.sort_by_key(|call| call.at);
        calls
    }
}

fn ends_in(seconds: Range<u64>, calls: &[Call], connections: usize, rule: Rule) -> Vec<End> {
    let ends = calls.iter().zip(serve(calls, connections, rule));
    ends.filter(|(call, _)| seconds.contains(&(call.at / 1000))).map(|(_, end)| end).collect()
}

fn answered(ends: &[End]) -> usize {
    ends.iter().filter(|end| end.is_answered()).count()
}

fn refused(calls: &[Call], connections: usize) -> usize {
    serve(calls, connections, Rule::Admission)
        .into_iter()
        .filter(|end| matches!(end, End::Refused | End::Unserved))
        .count()
}

#[test]
fn a_full_pool_keeps_its_rate_and_recovers_within_a_deadline() {
    for (connections, takes) in [(1, 20..21), (5, 1..200), (50, 500..1500), (100, 2000..2001)] {
        for (rate, methods) in [(60, 1), (100, 1), (500, 1), (60, 3), (100, 3), (500, 3)] {
            let mut dice = Dice(rate);
            let mut calls = dice.calls(0..180, rate, takes.clone());
            calls.extend(dice.calls(180..200, 25, takes.clone()));
            for call in &mut calls {
                call.method = MessageId(dice.below(methods));
            }

            let case = format!("{connections} connections, {rate} calls a second, {methods} methods");
            assert_eq!(answered(&ends_in(90..180, &calls, connections, Rule::NeverRefuse)), 0, "{case}");
            let kept = answered(&ends_in(90..180, &calls, connections, Rule::Admission)) / 90;
            assert!(kept >= 43, "{case}: {kept}");
            let after = ends_in(185..200, &calls, connections, Rule::Admission);
            assert_eq!(answered(&after), after.len(), "{case}");
        }
    }
}

/// Half of the capacity, a peak from second 10 to 30, and half again. Checks the recovery, and returns the peak's answers.
fn answers_of_peak(
    seed: u64,
    capacity: u64,
    rate: u64,
    takes: u64,
    run: impl Fn(&[Call]) -> Vec<End>,
) -> u64 {
    let mut dice = Dice(seed);
    let mut calls = dice.calls(0..10, capacity / 2, takes..takes + 1);
    calls.extend(dice.calls(10..30, rate, takes..takes + 1));
    calls.extend(dice.calls(30..45, capacity / 2, takes..takes + 1));

    let mut answers = 0;
    for (call, end) in calls.iter().zip(run(&calls)) {
        assert!(call.at < 35_000 || end.is_answered(), "seed {seed} at {rate}: {call:?}");
        answers += u64::from((10_000..30_000).contains(&call.at) && end.is_answered());
    }
    answers
}

#[test]
fn a_pool_recovers_from_a_tenfold_jump_within_a_deadline() {
    let peak = |seed| answers_of_peak(seed, 50, 500, 100, |calls| serve(calls, 5, Rule::Admission));
    let rate = (0..10).map(peak).sum::<u64>() / 10 / 20;
    assert!(rate >= 30, "{rate}");
}

#[test]
fn a_pool_answers_again_after_a_hang() {
    for (rate, hang) in [(80, 5..15), (95, 5..15), (100, 5..15), (150, 0..8), (150, 25..35)] {
        let mut calls = Dice(rate).calls(0..hang.end + 40, rate, 50..51);
        for call in calls.iter_mut().filter(|call| call.at >= hang.start * 1000).take(5) {
            call.takes += (hang.end - hang.start) * 1000;
        }

        let later = ends_in(hang.end + 20..hang.end + 40, &calls, 5, Rule::Admission);
        let kept = answered(&later) as u64 / 20;
        assert!(kept >= rate.min(100) * 9 / 10, "{rate} calls a second, {hang:?}: {kept}");
    }
}

#[test]
fn few_calls_are_late_when_a_pool_gets_twice_its_capacity() {
    let run = |seed| serve(&Dice(seed).calls(0..25, 200, 50..51), 5, Rule::Admission);
    let late = (0..10).flat_map(run).filter(|end| *end == End::Late).count() / 10;

    // A limit that waited for an overdue handler would leave about 700.
    eprintln!("{late} late calls");
    assert!(late <= 350, "{late}");
}

#[test]
fn full_threads_keep_their_rate_from_the_start() {
    for rate in [750, 5000] {
        let kept = answers_of_peak(0, 500, rate, 2, |calls| compute(calls, 1, Rule::Admission)) / 20;
        assert!(kept >= 475, "{rate}: {kept}");
    }
}

#[test]
fn a_service_that_slows_down_gradually_is_not_full() {
    for seconds in [1, 3, 20] {
        let mut calls = Dice(seconds).calls(0..40, 200, 20..21);
        for call in &mut calls {
            call.takes += (call.at.saturating_sub(3000) * 4 / seconds).min(3900);
        }
        assert_eq!(refused(&calls, UNLIMITED), 0, "within {seconds} s");
    }
}

#[test]
fn a_slow_service_is_not_full() {
    for takes in [3000..3001, 2000..4000, 4400..4600, 6000..6001, 20..8000, 3000..6000] {
        for rate in [5, 50, 1000] {
            let mut dice = Dice(rate);
            let mut calls = dice.calls(0..5, rate, 20..21);
            calls.extend(dice.calls(5..40, rate, takes.clone()));
            calls.extend(dice.calls(40..50, 3 * rate, takes.clone()));
            assert_eq!(refused(&calls, UNLIMITED), 0, "{takes:?} at {rate}");
        }
    }
}

#[test]
fn stalls_stuck_handlers_and_hasty_callers_cause_no_refusal() {
    for seed in 0..SEEDS {
        let mut dice = Dice(seed);
        let takes = dice.pick(&[20, 300, 2000]);
        let rate = dice.pick(&[10, 50, 200]);
        let stall = 10_000..10_000 + dice.below(10_000);
        let mut calls = dice.calls(0..30, rate, takes / 2..takes * 3 / 2);
        for call in &mut calls {
            match dice.below(10) {
                0 => call.within = 10,
                1 => call.takes = 10_000,
                _ if stall.contains(&(call.at + call.takes)) => call.takes += stall.end - call.at,
                _ => {}
            }
        }
        assert_eq!(refused(&calls, UNLIMITED), 0, "seed {seed}: {takes} ms at {rate}, {stall:?}");
    }
}

#[test]
fn a_limit_that_does_not_help_ends() {
    let mut calls = Dice(1).calls(0..80, 100, 20..21);
    for call in &mut calls {
        call.takes = (call.at + 20).min(4800);
    }

    assert!(refused(&calls, UNLIMITED) > 0);
    let later = ends_in(50..80, &calls, UNLIMITED, Rule::Admission);
    assert_eq!(answered(&later), later.len());
}

#[test]
fn mixes_lose_nothing_that_is_answered_with_time_to_spare() {
    compare_mixes(serve, &[2, 10, 50, 500, 100_000]);
}

#[test]
fn mixes_on_threads_lose_nothing_of_that_either() {
    compare_mixes(compute, &[1, 4, 16, 64, 256]);
}

fn compare_mixes(serve: fn(&[Call], usize, Rule) -> Vec<End>, sizes: &[u64]) {
    let mut easy = 0;
    let mut gained = 0;
    let mut lost = 0;
    for seed in 0..SEEDS {
        let mut dice = Dice(seed);
        let connections = dice.pick(sizes) as usize;
        let calls = mix(&mut dice);

        let plain = serve(&calls, connections, Rule::NeverRefuse);
        let limited = serve(&calls, connections, Rule::Admission);
        if plain.iter().all(|end| *end == End::Early) {
            easy += 1;
            assert_eq!(limited, plain, "seed {seed}");
        }
        gained += answered(&limited).saturating_sub(answered(&plain));
        lost += answered(&plain).saturating_sub(answered(&limited));
    }

    eprintln!("{easy} easy mixes; in the others {gained} answers gained, and {lost} lost");
    // A limit can't know that a peak is about to end, or that the next handlers are cheaper.
    assert!(gained > 5 * lost, "{gained} against {lost}");
    assert!(easy > SEEDS / 5, "{easy}");
}

/// Phases and bursts, each with its own rate and costs.
fn mix(dice: &mut Dice) -> Vec<Call> {
    let times = [dice.pick(&[1000, 5000]), dice.pick(&[5000, 20_000])];
    let methods = 1 + dice.below(3);
    let mut calls = Vec::new();
    let mut now = 0;
    for _ in 0..6 {
        let length = dice.pick(&[1, 5, 20]);
        let rate = dice.pick(&[0, 10, 40, 100, 600 / length]);
        let takes = dice.pick(&[2, 20, 100, 300, 1500]);
        let spread = dice.pick(&[1, takes]);
        calls.extend(dice.calls(now..now + length, rate, takes - spread..takes + spread));
        now += length;
    }

    for call in &mut calls {
        call.method = MessageId(dice.below(methods));
        call.within = dice.pick(&times);
    }
    calls
}
