//! Handlers that make two calls in a row, each of which keeps the only thread. Time is virtual, in milliseconds.

use std::collections::VecDeque;
use std::time::Duration;

use tumen_core::admission::{Crowd, Handled, Verdict, Work};

use super::at;

const WITHIN: u64 = 5000;
const STEP_TAKES: u64 = 20;

#[derive(Default)]
struct Node {
    now: u64,
    /// It knows each call by its arrival.
    outer: Crowd<u64>,
    inner: Crowd<Step>,
    /// Each step with its start and its end.
    thread: VecDeque<(Step, u64, u64)>,
    answered_at: Vec<u64>,
}

#[derive(Clone, Copy)]
struct Handler {
    called_at: u64,
    since: u64,
}

#[derive(Clone, Copy)]
struct Step {
    of: Handler,
    called_at: u64,
    work: Work,
}

impl Node {
    fn tick(&mut self, arrivals: u64) {
        self.now += 1;
        let now = self.now;
        if let Some(&(step, since, _)) = self.thread.front().filter(|(.., until)| *until == now) {
            self.thread.pop_front();
            self.finish_step(step, since);
        }

        while let Some((step, verdict)) = self.inner.release(at(now)) {
            self.follow_inner(step, verdict);
        }
        while let Some((called_at, verdict)) = self.outer.release(at(now)) {
            self.follow_outer(called_at, verdict);
        }
        for _ in 0..arrivals {
            let verdict = self.outer.handle_turn(at(now), at(now + WITHIN), Work::New, || now);
            self.follow_outer(now, verdict);
        }
    }

    fn follow_outer(&mut self, called_at: u64, verdict: Verdict) {
        if verdict == Verdict::Runs {
            self.call(Handler { called_at, since: self.now }, Work::New);
        }
    }

    fn call(&mut self, of: Handler, work: Work) {
        let step = Step { of, called_at: self.now, work };
        let verdict = self.inner.handle_turn(at(self.now), at(self.now + WITHIN), work, || step);
        self.follow_inner(step, verdict);
    }

    fn follow_inner(&mut self, step: Step, verdict: Verdict) {
        match verdict {
            Verdict::Runs => {
                let free_at = self.thread.back().map_or(self.now, |(.., until)| *until);
                self.thread.push_back((step, self.now, free_at + STEP_TAKES));
            }
            Verdict::Held => {}
            Verdict::Refused => self.finish(step.of, true),
        }
    }

    fn finish_step(&mut self, step: Step, since: u64) {
        let thread_wait = Duration::from_millis(self.now - since - STEP_TAKES);
        let handled = Handled { thread_wait, ..self.handled(since) };
        self.inner.handle_measured(at(self.now), Duration::from_millis(since - step.called_at), handled);
        self.inner.handle_left();

        if step.work == Work::New {
            return self.call(step.of, Work::Begun);
        }
        self.finish(step.of, false);
        if self.now < step.of.called_at + WITHIN {
            self.answered_at.push(self.now);
        }
    }

    fn finish(&mut self, Handler { called_at, since }: Handler, is_cut_short: bool) {
        let handled = Handled { is_cut_short, ..self.handled(since) };
        self.outer.handle_measured(at(self.now), Duration::from_millis(since - called_at), handled);
        self.outer.handle_left();
    }

    const fn handled(&self, since: u64) -> Handled {
        Handled {
            took: Duration::from_millis(self.now - since),
            within: Duration::from_millis(WITHIN),
            thread_wait: Duration::ZERO,
            is_cut_short: false,
        }
    }
}

#[test]
fn two_nested_calls_keep_the_rate_of_a_full_thread() {
    let kept = [35, 50, 100, 150, 250].map(|rate| {
        let mut node = Node::default();
        for now in 0..60_000 {
            node.tick((now + 1) * rate / 1000 - now * rate / 1000);
        }
        node.answered_at.iter().filter(|time| **time > 25_000).count() / 35
    });

    eprintln!("of 25 answers a second: {kept:?}");
    assert!(kept.iter().all(|rate| *rate >= 20), "{kept:?}");
}
