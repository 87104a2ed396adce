//! Idle actors whose handlers share a pool or threads, on virtual time in milliseconds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use tumen_core::admission::{COUNTED_FROM, Crowd, Handled, Verdict, Work};

use super::at;
use super::queue::{Call, End, Rule};

struct Node<'a> {
    calls: &'a [Call],
    /// The node sees how long a handler waits for a thread, but not for a pool.
    sees_waits: bool,
    /// One for each method, from 0 to 3.
    crowds: [Crowd<usize>; 4],
    free_at: BinaryHeap<Reverse<u64>>,
    running: BinaryHeap<Reverse<Running>>,
    ends: Vec<End>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Running {
    until: u64,
    number: usize,
    since: u64,
    is_counted: bool,
}

/// Returns how each call ends. They must be in the order of their arrival.
pub(super) fn serve(calls: &[Call], connections: usize, rule: Rule) -> Vec<End> {
    Node::new(calls, connections).run(rule)
}

/// The same for handlers that keep a thread.
pub(super) fn compute(calls: &[Call], threads: usize, rule: Rule) -> Vec<End> {
    Node { sees_waits: true, ..Node::new(calls, threads) }.run(rule)
}

impl<'a> Node<'a> {
    fn new(calls: &'a [Call], connections: usize) -> Self {
        Self {
            calls,
            sees_waits: false,
            crowds: Default::default(),
            free_at: vec![Reverse(0); connections.min(calls.len())].into(),
            running: BinaryHeap::new(),
            ends: vec![End::Unserved; calls.len()],
        }
    }

    fn run(mut self, rule: Rule) -> Vec<End> {
        for (number, call) in self.calls.iter().enumerate() {
            if rule == Rule::Admission {
                self.run_until(call.at);
                self.release(call.at);
            }

            let crowd = &mut self.crowds[call.method.0 as usize];
            if !crowd.is_needed() {
                self.begin(call.at, number, false);
                continue;
            }
            match crowd.handle_turn(at(call.at), at(call.at + call.within), Work::New, || number) {
                Verdict::Runs => self.begin(call.at, number, true),
                Verdict::Held => {}
                Verdict::Refused => self.ends[number] = End::Refused,
            }
        }
        if rule == Rule::Admission {
            self.run_until(u64::MAX);
        }
        self.ends
    }

    fn run_until(&mut self, limit: u64) {
        while let Some(&Reverse(running)) = self.running.peek()
            && running.until <= limit
        {
            self.running.pop();
            self.finish(running);
            self.release(running.until);
        }
    }

    fn release(&mut self, now: u64) {
        while let Some((number, verdict)) = self.crowds.iter_mut().find_map(|crowd| crowd.release(at(now))) {
            if verdict == Verdict::Runs {
                self.begin(now, number, true);
            }
        }
    }

    fn begin(&mut self, now: u64, number: usize, is_counted: bool) {
        let call = self.calls[number];
        let until = self.free_at.pop().unwrap().0.max(now) + call.takes;
        self.free_at.push(Reverse(until));
        self.running.push(Reverse(Running { until, number, since: now, is_counted }));
        self.ends[number] = match until - call.at {
            took if took * 5 <= call.within * 4 => End::Early,
            took if took < call.within => End::JustInTime,
            _ => End::Late,
        };
    }

    fn finish(&mut self, Running { until, number, since, is_counted }: Running) {
        let call = self.calls[number];
        let handled = Handled {
            took: Duration::from_millis(until - since),
            within: Duration::from_millis(call.within),
            thread_wait: Duration::from_millis(if self.sees_waits { until - since - call.takes } else { 0 }),
            is_cut_short: false,
        };

        let crowd = &mut self.crowds[call.method.0 as usize];
        if is_counted || handled.took >= COUNTED_FROM {
            crowd.handle_measured(at(until), Duration::from_millis(since - call.at), handled);
        }
        if is_counted {
            crowd.handle_left();
        }
    }
}
