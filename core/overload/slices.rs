//! Shares saturated threads between the CPU-bound methods, in time slices of a few milliseconds. Between two slices a
//! thread serves its sockets and timers, so the node passes its probes and reads each call when it arrives.
//!
//! This is start-time fair queueing: the method that has used the least time is next, and one that is within a slice of it
//! doesn't wait at all.

use std::collections::VecDeque;
use std::time::Duration;

use super::overdue_after;
use crate::time::MonotonicTime;

/// Shortest slice.
const SLICE_MIN: Duration = Duration::from_millis(4);
/// Longest slice, unless one step needs more.
const SLICE_MAX: Duration = Duration::from_millis(50);

/// The steps of handlers that wait for a thread. A step runs from one `.await` to the next, and `T` identifies it.
#[derive(Debug)]
pub struct Slices<T> {
    /// One for each method that has a waiting step, or has used more time than the others.
    lines: Vec<RunQueue<T>>,
    /// The time that the queue of the last step had used before that step. No queue saves up time below this.
    used: Duration,
}

#[derive(Debug)]
struct RunQueue<T> {
    method: usize,
    used: Duration,
    steps: VecDeque<Step<T>>,
    /// The longest wait of an overdue call since the queue was last empty.
    overdue: Duration,
}

#[derive(Debug)]
struct Step<T> {
    item: T,
    since: MonotonicTime,
    /// The time that the step's call had left. `None` if the step is never shed.
    within: Option<Duration>,
}

impl<T> Default for Slices<T> {
    fn default() -> Self {
        Self { lines: Vec::new(), used: Duration::ZERO }
    }
}

impl<T> Slices<T> {
    /// Returns whether a step with this cost may run without waiting, because its method has not used its share.
    pub fn take_spare(&mut self, method: usize, cost: Duration) -> bool {
        let share = self.used + SLICE_MIN;
        let line = self.line(method);
        let has_spare = line.steps.is_empty() && line.used < share;
        if has_spare {
            line.used += cost;
        }
        has_spare
    }

    /// Returns whether a call with this timeout is shed. Once a call of its method was overdue, and until the queue is
    /// empty, a call may wait only for half of its timeout: its later steps and its reply need the threads too.
    pub fn rejects(
        &self,
        method: usize,
        within: Duration,
        threads: u32,
        cost: impl Fn(usize) -> Duration,
    ) -> bool {
        let Some(own) = self.lines.iter().find(|line| line.method == method) else { return false };
        if own.overdue <= within / 2 {
            return false;
        }

        let work_of = |line: &RunQueue<T>| cost(line.method) * line.steps.len() as u32;
        let ahead: Duration = self.lines.iter().map(|line| work_of(line).min(work_of(own))).sum();
        ahead / threads > within / 2
    }

    /// A step begins to wait. That of a call which has `within` left is removed once it is overdue.
    pub fn push(&mut self, now: MonotonicTime, method: usize, within: Option<Duration>, item: T) {
        self.line(method).steps.push_back(Step { item, since: now, within });
    }

    /// Returns the steps of a thread's next slice, and its length. Its other tasks have taken `others` since the last one.
    pub fn next_slice(&mut self, others: Duration, cost: impl Fn(usize) -> Duration) -> (Vec<T>, Duration) {
        // The application's own tasks take no slices, and must not starve the handlers.
        let length = (others / 2).clamp(SLICE_MIN, SLICE_MAX);
        let mut steps = Vec::new();
        let mut filled = Duration::ZERO;
        while filled < length
            && let Some(line) =
                self.lines.iter_mut().filter(|line| !line.steps.is_empty()).min_by_key(|line| line.used)
        {
            let cost = cost(line.method);
            self.used = self.used.max(line.used);
            line.used += cost;
            filled += cost;
            steps.extend(line.steps.pop_front().map(|step| step.item));
        }

        self.lines.retain(|line| !line.steps.is_empty() || line.used > self.used);
        (steps, filled.max(length))
    }

    /// Removes the first steps of each queue that are overdue, or have left. If they used their queue's share, a long
    /// queue would never reach a step that is in time.
    pub fn remove_void(&mut self, now: MonotonicTime, has_left: impl Fn(&T) -> bool) {
        for line in &mut self.lines {
            while let Some(step) = line.steps.front() {
                let waited = now.since(step.since);
                if step.within.is_some_and(|within| waited > overdue_after(within)) {
                    line.overdue = line.overdue.max(waited);
                } else if !has_left(&step.item) {
                    break;
                }
                line.steps.pop_front();
            }
        }
    }

    /// Returns whether no step waits.
    pub fn is_empty(&self) -> bool {
        self.lines.iter().all(|line| line.steps.is_empty())
    }

    fn line(&mut self, method: usize) -> &mut RunQueue<T> {
        let at = self.lines.iter().position(|line| line.method == method).unwrap_or(self.lines.len());
        if at == self.lines.len() {
            self.lines.push(RunQueue {
                method,
                used: self.used,
                steps: VecDeque::new(),
                overdue: Duration::ZERO,
            });
        }

        let line = &mut self.lines[at];
        if line.steps.is_empty() {
            line.used = line.used.max(self.used);
            line.overdue = Duration::ZERO;
        }
        line
    }
}
