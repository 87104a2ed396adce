//! One full thread whose handlers compute after their awaits, with and without refusals. All times are in milliseconds.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tumen_core::admission::{Begun, Progress};
use tumen_core::wire::stable_hash;

use super::at;

const DEADLINE: u64 = 2000;
const RUN_FOR: u64 = 100_000;
const METHODS: [Method; 8] = [
    Method { steps: 1, awaits: 5, computes: 20 },
    Method { steps: 1, awaits: 0, computes: 1 },
    Method { steps: 1, awaits: 5, computes: 100 },
    Method { steps: 1, awaits: 800, computes: 10 },
    Method { steps: 1, awaits: 1400, computes: 10 },
    Method { steps: 3, awaits: 100, computes: 5 },
    Method { steps: 10, awaits: 1, computes: 2 },
    Method { steps: 40, awaits: 0, computes: 1 },
];

/// Each of its later steps follows an await. A step computes for between half and one and a half times the given time.
#[derive(Clone, Copy, Debug)]
struct Method {
    steps: u64,
    awaits: u64,
    computes: u64,
}

struct Handler {
    arrival: u64,
    steps_left: u64,
    progress: Progress,
}

struct Thread {
    method: Method,
    sheds: bool,
    now: u64,
    begun: Begun,
    /// By the end of their awaits.
    awaiting: BTreeMap<u64, Vec<Handler>>,
    waiting: VecDeque<Handler>,
    /// With the end of its step.
    running: Option<(u64, Handler)>,
    handlers: u64,
    /// The arrivals of the calls that were answered in time.
    answered: Vec<u64>,
    refused: u64,
}

impl Method {
    const fn cost(self) -> u64 {
        self.steps * self.computes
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
            refused: 0,
        }
    }

    fn call(&mut self) {
        if self.sheds && self.begun.refuses(at(self.now), Duration::from_millis(DEADLINE)) {
            self.refused += 1;
            return;
        }

        self.begin(self.method.steps, Some(DEADLINE));
    }

    fn begin(&mut self, steps: u64, within: Option<u64>) {
        let progress = self.begun.begin(at(self.now), within.map(Duration::from_millis));
        self.handlers += 1;
        self.end_step(Handler { arrival: self.now, steps_left: steps, progress });
    }

    fn end_step(&mut self, handler: Handler) {
        if handler.steps_left > 0 {
            self.awaiting.entry(self.now + self.method.awaits).or_default().push(handler);
            return;
        }

        if self.now <= handler.arrival + DEADLINE {
            self.answered.push(handler.arrival);
        }
        self.handlers -= 1;
        self.begun.end(at(self.now), handler.progress);
    }

    fn tick(&mut self) {
        if let Some((_, handler)) = self.running.take_if(|(end, _)| *end <= self.now) {
            self.end_step(handler);
        }

        while let Some(woken) = self.awaiting.first_entry().filter(|it| *it.key() <= self.now) {
            for mut handler in woken.remove() {
                self.begun.wait(at(self.now), &mut handler.progress);
                self.waiting.push_back(handler);
            }
        }

        if self.running.is_none()
            && let Some(mut handler) = self.waiting.pop_front()
        {
            self.begun.step(at(self.now), &mut handler.progress);
            handler.steps_left -= 1;
            let spread = self.method.computes / 2;
            let took =
                self.method.computes - spread + stable_hash(&self.now.to_le_bytes()) % (2 * spread + 1);
            self.running = Some((self.now + took, handler));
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

#[test]
fn a_method_that_computes_after_awaits_keeps_its_capacity() {
    for method in METHODS {
        for load in [120, 300, 1000] {
            let answered = |sheds| {
                let mut thread = Thread::new(method, sheds);
                thread.offer(load, RUN_FOR + DEADLINE);
                thread.percent_of_capacity(RUN_FOR / 4..RUN_FOR)
            };

            assert_eq!(answered(false), 0, "{method:?} at {load} %");
            let percent = answered(true);
            assert!(percent >= 95, "{method:?} at {load} %: {percent} %");
        }
    }
}

#[test]
fn refusals_end_with_the_peak() {
    for method in METHODS {
        let mut thread = Thread::new(method, true);
        thread.offer(300, 10 * DEADLINE);
        thread.offer(50, DEADLINE);

        thread.refused = 0;
        thread.offer(50, 5 * DEADLINE);
        assert_eq!(thread.refused, 0, "{method:?}");

        thread.offer(0, DEADLINE);
        assert!(thread.begun.is_empty(), "{method:?}");
    }
}

#[test]
fn callers_with_a_fifth_of_their_time_to_spare_are_not_refused() {
    for method in METHODS {
        let mut thread = Thread::new(method, true);
        thread.keep_busy(DEADLINE * 4 / 5 / method.cost(), RUN_FOR);
        assert_eq!(thread.refused, 0, "{method:?}");
    }
}

#[test]
fn after_a_burst_callers_with_time_to_spare_are_served_again() {
    let callers = DEADLINE * 3 / 4 / METHODS[0].cost();
    let mut thread = Thread::new(METHODS[0], true);
    thread.keep_busy(callers, 5 * DEADLINE);
    thread.keep_busy(2 * callers, DEADLINE);
    assert!(thread.refused > 0);

    thread.keep_busy(callers, 2 * DEADLINE);
    thread.refused = 0;
    thread.keep_busy(callers, 10 * DEADLINE);
    assert_eq!(thread.refused, 0);
}

#[test]
fn one_pause_of_the_process_refuses_no_call() {
    for method in METHODS {
        let callers = DEADLINE / 2 / method.cost();
        let mut thread = Thread::new(method, true);
        thread.keep_busy(callers, 5 * DEADLINE);

        thread.now += 5 * DEADLINE;
        thread.keep_busy(callers, 5 * DEADLINE);
        assert_eq!(thread.refused, 0, "{method:?}");
    }
}

#[test]
fn a_hasty_caller_costs_the_others_no_call() {
    let callers = DEADLINE * 3 / 4 / METHODS[0].cost();
    let mut thread = Thread::new(METHODS[0], true);
    thread.keep_busy(callers, 5 * DEADLINE);

    assert!(thread.begun.refuses(at(thread.now), Duration::from_millis(DEADLINE / 2)));
    thread.keep_busy(callers, 5 * DEADLINE);
    assert_eq!(thread.refused, 0);
}

#[test]
fn long_jobs_of_the_same_method_cost_short_calls_nothing() {
    for within in [None, Some(2 * RUN_FOR)] {
        let mut thread = Thread::new(METHODS[0], true);
        (1..=10).for_each(|job| thread.begin(job * 50, within));
        thread.offer(10, RUN_FOR);
        assert_eq!(thread.refused, 0, "{within:?}");
    }
}

#[test]
fn the_evidence_ends_when_the_waiting_handlers_are_interrupted() {
    let mut thread = Thread::new(METHODS[3], false);
    thread.offer(1000, 2 * DEADLINE);
    assert!(thread.begun.refuses(at(thread.now), Duration::from_millis(DEADLINE)));

    for handler in thread.waiting.drain(..) {
        thread.begun.end(at(thread.now), handler.progress);
    }
    assert!(!thread.begun.refuses(at(thread.now), Duration::from_millis(DEADLINE)), "the others only await");
}
