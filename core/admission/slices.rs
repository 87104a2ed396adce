//! Shares full threads between the methods that compute, in slices of a few milliseconds. Between two slices a thread serves
//! its sockets and timers, so the node passes its probes and reads each call when it arrives.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Moment;

/// Shortest slice.
const SLICE_MIN: Duration = Duration::from_millis(4);
/// Longest slice, unless one step needs more.
const SLICE_MAX: Duration = Duration::from_millis(50);

/// The steps of handlers that wait for a thread. A step runs from one `.await` to the next, and `T` identifies it.
#[derive(Debug)]
pub struct Slices<T> {
    /// One for each method that has a waiting step.
    lines: Vec<Line<T>>,
    /// The time that the line of the last step has used. A new line begins there.
    used: Duration,
    /// The part of the last slice that no waiting step has needed.
    spare: Duration,
}

#[derive(Debug)]
struct Line<T> {
    method: usize,
    used: Duration,
    steps: VecDeque<(T, Moment)>,
}

impl<T> Default for Slices<T> {
    fn default() -> Self {
        Self { lines: Vec::new(), used: Duration::ZERO, spare: Duration::ZERO }
    }
}

impl<T> Slices<T> {
    /// Returns whether a step with this cost may run without waiting.
    pub fn take_spare(&mut self, cost: Duration) -> bool {
        let has_spare = !self.spare.is_zero();
        self.spare = self.spare.saturating_sub(cost);
        has_spare
    }

    /// A step begins to wait.
    pub fn push(&mut self, now: Moment, method: usize, step: T) {
        match self.lines.iter_mut().find(|line| line.method == method) {
            Some(line) => line.steps.push_back((step, now)),
            None => self.lines.push(Line { method, used: self.used, steps: [(step, now)].into() }),
        }
    }

    /// Returns the steps of a thread's next slice, and its length. Its other tasks have taken `others` since the last one.
    pub fn next_slice(&mut self, others: Duration, cost: impl Fn(usize) -> Duration) -> (Vec<T>, Duration) {
        // The application's own tasks take no slices, and must not starve the handlers.
        let length = (others / 2).clamp(SLICE_MIN, SLICE_MAX);
        let mut steps = Vec::new();
        let mut filled = Duration::ZERO;
        while filled < length
            && let Some(line) = self.lines.iter_mut().min_by_key(|line| line.used)
        {
            let cost = cost(line.method);
            line.used += cost;
            self.used = line.used;
            filled += cost;
            steps.extend(line.steps.pop_front().map(|(step, _)| step));
            self.lines.retain(|line| !line.steps.is_empty());
        }

        self.spare = length.saturating_sub(filled);
        (steps, filled.max(length))
    }

    /// Removes the first steps of each line that won't run. If they used their line's share, a long line would never reach a
    /// step that is in time.
    pub fn remove_void(&mut self, is_void: impl Fn(&T) -> bool) {
        for line in &mut self.lines {
            while line.steps.pop_front_if(|(step, _)| is_void(step)).is_some() {}
        }
        self.lines.retain(|line| !line.steps.is_empty());
    }

    /// Returns whether no step waits.
    pub const fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Time for which the oldest step of this method has waited.
    pub fn wait(&self, now: Moment, method: usize) -> Duration {
        let line = self.lines.iter().find(|line| line.method == method);
        line.and_then(|line| line.steps.front()).map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }
}
