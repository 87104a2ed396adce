//! One saturated thread whose handlers compute after their awaits, with and without load shedding. All times are in
//! milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tumen_core::overload::{Begun, HandlerProgress};
use tumen_core::wire::stable_hash;

use super::at;

const DEADLINE: u64 = 2000;
const RUN_FOR: u64 = 100_000;
/// Methods whose steps all compute.
const EVEN: [Method; 8] = [
    Method(&[(5, 20)]),
    Method(&[(0, 1)]),
    Method(&[(5, 100)]),
    Method(&[(800, 10)]),
    Method(&[(1400, 10)]),
    Method(&[(100, 5); 3]),
    Method(&[(1, 2); 10]),
    Method(&[(0, 1); 40]),
];
/// Their handlers pass the short steps together, and then leave the thread idle while they all await.
const IN_WAVES: [Method; 5] = [
    Method(&[(5, 0), (5, 0), (5, 0), (5, 40)]),
    Method(&[(200, 0), (200, 0), (200, 40)]),
    Method(&[(100, 0), (100, 0), (100, 0), (100, 0), (100, 40)]),
    Method(&[(50, 40), (50, 0), (50, 0), (50, 0)]),
    Method(&[(5, 40), (600, 0)]),
];
/// Its waves are too long for the deadline, so shedding doesn't save its calls in an overload. Shedding must still do
/// no harm.
const IN_LONG_WAVES: Method = Method(&[(0, 0), (1200, 40)]);

/// The await before each later step, and its work. A step takes between half and one and a half times that.
#[derive(Clone, Copy, Debug)]
struct Method(&'static [(u64, u64)]);

struct Handler {
    arrival: u64,
    /// Those that are left.
    steps: &'static [(u64, u64)],
    progress: HandlerProgress,
}

struct Thread {
    method: Method,
    sheds: bool,
    now: u64,
    begun: Begun,
    /// By the end of their awaits.
    awaiting: BTreeMap<u64, Vec<Handler>>,
    waiting: VecDeque<Handler>,
    /// The step of the first waiting handler.
    running: Option<Range<u64>>,
    handlers: u64,
    /// The arrivals of the calls that were answered in time.
    answered: Vec<u64>,
    rejected: u64,
}

impl Method {
    fn cost(self) -> u64 {
        self.0.iter().map(|(_, work)| work).sum()
    }
}

impl Thread {
    fn new(method: Method, sheds: bool) -> Self {
        Self {
            method,
            sheds,
            now: 0,
            begun: Begun::default(),
            awaiting: BTreeMap::new(),
            waiting: VecDeque::new(),
            running: None,
            handlers: 0,
            answered: Vec::new(),
            rejected: 0,
        }
    }

    fn call(&mut self) {
        if self.sheds && self.begun.rejects(at(self.now), Duration::from_millis(DEADLINE)) {
            self.rejected += 1;
            return;
        }

        self.begin(self.method.0, Some(DEADLINE));
    }

    fn begin(&mut self, steps: &'static [(u64, u64)], within: Option<u64>) {
        let progress = self.begun.begin(at(self.now), within.map(Duration::from_millis));
        self.handlers += 1;
        self.end_step(Handler { arrival: self.now, steps, progress });
    }

    fn end_step(&mut self, handler: Handler) {
        if let Some((awaits, _)) = handler.steps.first() {
            self.awaiting.entry(self.now + awaits).or_default().push(handler);
            return;
        }

        if self.now <= handler.arrival + DEADLINE {
            self.answered.push(handler.arrival);
        }
        self.handlers -= 1;
        self.begun.end(at(self.now), &handler.progress);
    }

    fn tick(&mut self) {
        loop {
            while let Some(woken) = self.awaiting.first_entry().filter(|it| *it.key() <= self.now) {
                for mut handler in woken.remove() {
                    self.begun.wait(at(self.now), &mut handler.progress);
                    self.waiting.push_back(handler);
                }
            }

            let Some(first) = self.waiting.front() else { break };
            let step = self.running.get_or_insert_with(|| {
                let (_, work) = first.steps[0];
                let spread = work / 2;
                self.now..self.now + work - spread + stable_hash(&self.now.to_le_bytes()) % (2 * spread + 1)
            });
            if step.end > self.now {
                break;
            }

            let work = Duration::from_millis(step.end - step.start);
            let mut handler = self.waiting.pop_front().unwrap();
            self.running = None;
            self.begun.step(at(self.now), &mut handler.progress, work);
            handler.steps = &handler.steps[1..];
            self.end_step(handler);
        }
        self.now += 1;
    }

    /// Makes calls for this percentage of the capacity, whether or not replies come.
    fn offer(&mut self, percent: u64, length: u64) {
        let cost = self.method.cost();
        let due = |time| time * percent / 100 / cost;
        for time in 0..length {
            (due(time)..due(time + 1)).for_each(|_| self.call());
            self.tick();
        }
    }

    /// Makes the calls of callers that each wait for their reply.
    fn keep_busy(&mut self, callers: u64, length: u64) {
        for _ in 0..length {
            (self.handlers..callers).for_each(|_| self.call());
            self.tick();
        }
    }

    fn percent_of_capacity(&self, arrivals: Range<u64>) -> u64 {
        let answered = self.answered.iter().filter(|it| arrivals.contains(it)).count() as u64;
        100 * answered * self.method.cost() / (arrivals.end - arrivals.start)
    }
}

fn all_methods() -> impl Iterator<Item = Method> {
    EVEN.into_iter().chain(IN_WAVES).chain([IN_LONG_WAVES])
}

fn assert_keeps(method: Method, percent_min: u64) {
    for load in [120, 300, 1000] {
        let answered = |sheds| {
            let mut thread = Thread::new(method, sheds);
            thread.offer(load, RUN_FOR + DEADLINE);
            thread.percent_of_capacity(RUN_FOR / 4..RUN_FOR)
        };

        assert_eq!(answered(false), 0, "{method:?} at {load} %");
        let percent = answered(true);
        assert!(percent >= percent_min, "{method:?} at {load} %: {percent} %");
    }
}

#[test]
fn a_method_that_computes_after_awaits_keeps_its_capacity() {
    for method in EVEN {
        assert_keeps(method, 95);
    }
}

#[test]
fn a_method_with_uneven_steps_keeps_most_of_its_capacity() {
    for method in IN_WAVES {
        assert_keeps(method, 60);
    }
}

#[test]
fn rejections_end_with_the_peak() {
    for method in all_methods() {
        let mut thread = Thread::new(method, true);
        thread.offer(300, 10 * DEADLINE);
        thread.offer(50, DEADLINE);

        thread.rejected = 0;
        thread.offer(50, 5 * DEADLINE);
        assert_eq!(thread.rejected, 0, "{method:?}");

        thread.offer(0, DEADLINE);
        assert_eq!(thread.begun.longest_wait(at(thread.now)), Duration::ZERO, "{method:?}");
    }
}

#[test]
fn callers_with_a_fifth_of_their_time_to_spare_are_not_rejected() {
    for method in all_methods() {
        let mut thread = Thread::new(method, true);
        thread.keep_busy(DEADLINE * 4 / 5 / method.cost(), RUN_FOR);
        assert_eq!(thread.rejected, 0, "{method:?}");
    }
}

#[test]
fn after_a_burst_callers_with_time_to_spare_are_served_again() {
    let callers = DEADLINE * 3 / 4 / EVEN[0].cost();
    let mut thread = Thread::new(EVEN[0], true);
    thread.keep_busy(callers, 5 * DEADLINE);
    thread.keep_busy(2 * callers, DEADLINE);
    assert!(thread.rejected > 0);

    thread.keep_busy(callers, 2 * DEADLINE);
    thread.rejected = 0;
    thread.keep_busy(callers, 10 * DEADLINE);
    assert_eq!(thread.rejected, 0);
}

#[test]
fn one_pause_of_the_process_rejects_no_call() {
    for method in all_methods() {
        let callers = DEADLINE / 2 / method.cost();
        let mut thread = Thread::new(method, true);
        thread.keep_busy(callers, 5 * DEADLINE);

        thread.now += 5 * DEADLINE;
        thread.keep_busy(callers, 5 * DEADLINE);
        assert_eq!(thread.rejected, 0, "{method:?}");
    }
}

#[test]
fn a_hasty_caller_costs_the_others_no_call() {
    let callers = DEADLINE * 3 / 4 / EVEN[0].cost();
    let mut thread = Thread::new(EVEN[0], true);
    thread.keep_busy(callers, 5 * DEADLINE);

    assert!(thread.begun.rejects(at(thread.now), Duration::from_millis(DEADLINE / 2)));
    thread.keep_busy(callers, 5 * DEADLINE);
    assert_eq!(thread.rejected, 0);
}

#[test]
fn long_jobs_of_the_same_method_cost_short_calls_nothing() {
    for within in [None, Some(2 * RUN_FOR)] {
        let mut thread = Thread::new(EVEN[0], true);
        (1..=10).for_each(|job| thread.begin(&[(5, 20); 500][..job * 50], within));
        thread.offer(10, RUN_FOR);
        assert_eq!(thread.rejected, 0, "{within:?}");
    }
}

#[test]
fn the_evidence_ends_when_the_waiting_handlers_are_interrupted() {
    let mut thread = Thread::new(EVEN[3], false);
    thread.offer(1000, 2 * DEADLINE);
    assert!(thread.begun.rejects(at(thread.now), Duration::from_millis(DEADLINE)));

    for handler in thread.waiting.drain(..) {
        thread.begun.end(at(thread.now), &handler.progress);
    }
    thread.now += 2 * DEADLINE;
    assert!(!thread.begun.rejects(at(thread.now), Duration::from_millis(DEADLINE)), "the others only await");
}
