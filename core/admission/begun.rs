//! Refuses the new calls of a method whose handlers wait for full threads after an `.await`.
//!
//! A handler that has begun can't be refused, and may wait many times. But the queue shows how quickly it serves steps, so
//! Little's law gives the time that a new handler would need:
//!
//! ```text
//!  handlers that have begun × steps of a handler × time between two steps
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::{overdue_after, spare};
use crate::time::Moment;

/// Shortest period in which the steps of a queue are counted.
const PERIOD: Duration = Duration::from_millis(50);
/// Number of periods, and of handlers, that a mean covers.
const REMEMBERED: usize = 32;

/// The handlers of one method that have begun on full threads, and have not ended.
#[derive(Debug, Default)]
pub struct Begun {
    handlers: u32,
    /// The sum of their later steps so far.
    steps_taken: u64,
    /// The last handlers that had later steps, without their waits.
    ended: VecDeque<Period>,
    /// Set while a step waits. So all evidence ends when the threads have caught up.
    queue: Option<Queue>,
}

/// What one of those handlers has needed since its first step.
#[derive(Debug, Default)]
pub struct Progress {
    since: Moment,
    /// The time that its call had left.
    within: Option<Duration>,
    steps: u64,
    waited: Duration,
    waits_since: Option<Moment>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: u32,
    /// That of one step, or of all steps of a call that has waited for most of its time.
    longest_wait: Duration,
    /// The most time that a call had which would have timed out.
    too_short: Duration,
    sheds_until: Moment,
    periods: VecDeque<Period>,
    /// The start of the present period, and its steps so far.
    since: Moment,
    steps: u64,
}

#[derive(Debug)]
struct Period {
    length: Duration,
    steps: u64,
}

impl Begun {
    /// Returns whether a call with this time is refused. That begins when a handler has waited for most of that time, and
    /// the call would time out.
    pub fn refuses(&mut self, now: Moment, within: Duration) -> bool {
        let Some(queue) = &mut self.queue else { return false };
        if queue.longest_wait <= within / 2 {
            return false;
        }

        let ended = self.ended.len().max(1) as u32;
        let ended_steps: u64 = self.ended.iter().map(|it| it.steps).sum();
        // Handlers with many steps take turns, so in a peak none of them may end.
        let steps = (u64::from(self.handlers) * ended_steps / u64::from(ended)).max(self.steps_taken);
        let needed = queue.time_between_steps() * u32::try_from(steps).unwrap_or(u32::MAX);
        if needed > within {
            queue.too_short = queue.too_short.max(within);
        }
        if queue.too_short <= overdue_after(within) {
            return false;
        }

        // A handler needs its own time anyway. If that counted as a wait, long awaits would leave the threads idle.
        let own = self.ended.iter().map(|it| it.length).sum::<Duration>() / ended;
        let room = within.saturating_sub(own);
        if needed > within - spare(room) / 2 {
            queue.sheds_until = queue.sheds_until.max(now + within);
        }

        // A third is left for uneven handlers and for the reply, but only for a while: the load may have fallen.
        now < queue.sheds_until && needed > within - room / 3
    }

    /// A handler begins. If it has a caller, that waits for `within`.
    pub fn begin(&mut self, now: Moment, within: Option<Duration>) -> Progress {
        self.handlers += 1;
        Progress { since: now, within, ..Progress::default() }
    }

    /// A later step of the handler waits, or still waits.
    pub fn wait(&mut self, now: Moment, handler: &mut Progress) {
        if handler.waits_since.is_none() {
            handler.waits_since = Some(now);
            self.queue.get_or_insert_with(|| Queue { since: now, ..Queue::default() }).waiting += 1;
        }
    }

    /// A later step of the handler runs, after a wait or without one.
    pub fn step(&mut self, now: Moment, handler: &mut Progress) {
        let wait = handler.waits_since.map_or(Duration::ZERO, |since| now.since(since));
        handler.waited += wait;
        handler.steps += 1;
        self.steps_taken += 1;

        if let Some(queue) = &mut self.queue {
            // The many short waits of a long job say nothing about a short call.
            let is_delayed = handler.within.is_some_and(|within| handler.waited > within / 2);
            queue.longest_wait = queue.longest_wait.max(if is_delayed { handler.waited } else { wait });
            queue.count_step(now);
        }
        self.leave_queue(handler);
    }

    /// The handler has returned, or was interrupted.
    pub fn end(&mut self, now: Moment, mut handler: Progress) {
        self.leave_queue(&mut handler);
        self.handlers -= 1;
        self.steps_taken -= handler.steps;
        if handler.steps > 0 {
            let length = now.since(handler.since).saturating_sub(handler.waited);
            remember(&mut self.ended, Period { length, steps: handler.steps });
        }
    }

    /// The longest wait since the threads have last caught up.
    pub fn longest_wait(&self) -> Duration {
        self.queue.as_ref().map_or(Duration::ZERO, |queue| queue.longest_wait)
    }

    /// Returns whether all handlers have ended.
    pub const fn is_empty(&self) -> bool {
        self.handlers == 0
    }

    fn leave_queue(&mut self, handler: &mut Progress) {
        if handler.waits_since.take().is_some()
            && let Some(queue) = &mut self.queue
        {
            queue.waiting -= 1;
            self.queue.take_if(|queue| queue.waiting == 0);
        }
    }
}

impl Queue {
    fn count_step(&mut self, now: Moment) {
        self.steps += 1;
        let length = now.since(self.since);
        if length >= PERIOD {
            remember(&mut self.periods, Period { length, steps: self.steps });
            self.since = now;
            self.steps = 0;
        }
    }

    /// The longest period doesn't count, because one pause of the process says nothing about later calls.
    fn time_between_steps(&self) -> Duration {
        let Some(longest) = self.periods.iter().max_by_key(|it| it.length) else { return Duration::ZERO };
        let length: Duration = self.periods.iter().map(|it| it.length).sum();
        let steps: u64 = self.periods.iter().map(|it| it.steps).sum();
        (length - longest.length).div_f64((steps - longest.steps).max(1) as f64)
    }
}

fn remember(last: &mut VecDeque<Period>, next: Period) {
    if last.len() == REMEMBERED {
        last.pop_front();
    }
    last.push_back(next);
}
