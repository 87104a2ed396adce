//! Sheds the new calls of a method whose handlers wait for saturated threads after an `.await`.
//!
//! A handler that has begun can't be shed, and may wait many times. But its *work*, the time for which its later steps
//! occupy a thread, is measured. So Little's law gives the time that a new handler would need:
//!
//! ```text
//!  handlers that have begun × work of a handler ÷ threads that the method gets
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::{Durations, overdue_after, spare};
use crate::time::MonotonicTime;

/// Shortest period in which a method's share of the threads is measured.
const PERIOD: Duration = Duration::from_millis(50);
/// Number of periods that count.
const PERIODS: usize = 32;

/// The handlers of one method that have begun on saturated threads, and have not finished.
#[derive(Debug, Default)]
pub struct Begun {
    handlers: u32,
    /// Number of those that wait for a thread.
    waiting: u32,
    /// The sum of their work so far.
    work: Duration,
    ended: Ended,
    evidence: Evidence,
}

/// What one of those handlers has needed since its first step.
#[derive(Debug, Default)]
pub struct HandlerProgress {
    since: MonotonicTime,
    /// The time that its call had left.
    within: Option<Duration>,
    steps: u32,
    work: Duration,
    waited: Duration,
    waits_since: Option<MonotonicTime>,
}

/// The last handlers that had later steps.
#[derive(Debug, Default)]
struct Ended {
    work: Durations,
    work_of_step: Durations,
    time_without_waits: Durations,
}

/// What the waits have shown since the threads have last caught up.
#[derive(Debug, Default)]
struct Evidence {
    /// The longest wait of one step, or of all steps of a call that has waited for most of its timeout.
    longest_wait: Duration,
    /// The longest timeout among the calls that would have timed out.
    too_short: Duration,
    sheds_until: MonotonicTime,
    share: Share,
}

/// The work that a method gets done while its steps wait.
#[derive(Debug, Default)]
struct Share {
    periods: VecDeque<Period>,
    present: Period,
    counted_until: MonotonicTime,
}

#[derive(Debug, Default)]
struct Period {
    length: Duration,
    work: Duration,
}

impl Begun {
    /// Returns whether a call with this timeout is shed. Shedding begins when a handler has waited for most of that
    /// timeout, and the call would time out.
    pub fn rejects(&mut self, now: MonotonicTime, within: Duration) -> bool {
        if self.longest_wait(now) <= within / 2 {
            return false;
        }

        // Handlers with many steps take turns, so during a peak none of them may finish.
        let work = (self.ended.work.usual() * self.handlers).max(self.work);
        let evidence = &mut self.evidence;
        let needed = evidence.share.time_for(work);
        if needed > within {
            evidence.too_short = evidence.too_short.max(within);
        }
        if evidence.too_short <= overdue_after(within) {
            return false;
        }

        // A handler needs its own time anyway. If that counted as a wait, long awaits would leave the threads idle.
        let room = within.saturating_sub(self.ended.time_without_waits.usual());
        if needed > within - spare(room) / 2 {
            evidence.sheds_until = evidence.sheds_until.max(now + within);
        }

        // A third is left for uneven handlers and for the reply, but only for a while: the load may have fallen.
        now < evidence.sheds_until && needed > within - room / 3
    }

    /// A handler begins. If it has a caller, that waits for `within`.
    pub fn begin(&mut self, now: MonotonicTime, within: Option<Duration>) -> HandlerProgress {
        self.handlers += 1;
        HandlerProgress { since: now, within, ..HandlerProgress::default() }
    }

    /// A later step of the handler waits, or still waits.
    pub fn wait(&mut self, now: MonotonicTime, handler: &mut HandlerProgress) {
        if handler.waits_since.is_some() {
            return;
        }

        if self.has_caught_up(now) {
            self.evidence = Evidence::default();
        }
        if self.waiting == 0 {
            self.evidence.share.counted_until = now;
        }
        self.waiting += 1;
        handler.waits_since = Some(now);
    }

    /// A later step of the handler has done this work, after a wait or without one.
    pub fn step(&mut self, now: MonotonicTime, handler: &mut HandlerProgress, work: Duration) {
        handler.steps = handler.steps.saturating_add(1);
        handler.work += work;
        self.work += work;
        if self.waiting > 0 {
            self.evidence.share.add(now, work);
        }

        let Some(since) = handler.waits_since.take() else { return };
        let wait = now.since(since).saturating_sub(work);
        handler.waited += wait;
        self.waiting -= 1;

        // The many short waits of a long job prove nothing about a short call.
        let is_delayed = handler.within.is_some_and(|within| handler.waited > within / 2);
        let counted = if is_delayed { handler.waited } else { wait };
        self.evidence.longest_wait = self.evidence.longest_wait.max(counted);
    }

    /// The handler has returned, or was interrupted.
    pub fn end(&mut self, now: MonotonicTime, handler: &HandlerProgress) {
        self.handlers -= 1;
        self.waiting -= u32::from(handler.waits_since.is_some());
        self.work -= handler.work;

        if handler.steps > 0 {
            self.ended.work.add(handler.work);
            self.ended.work_of_step.add(handler.work / handler.steps);
            self.ended.time_without_waits.add(now.since(handler.since).saturating_sub(handler.waited));
        }
    }

    /// The longest wait since the threads have last caught up.
    pub fn longest_wait(&self, now: MonotonicTime) -> Duration {
        if self.has_caught_up(now) { Duration::ZERO } else { self.evidence.longest_wait }
    }

    /// The mean work of a step, over whole handlers.
    pub fn work_of_step(&self) -> Duration {
        self.ended.work_of_step.usual()
    }

    /// Soon after a call was shed, an empty queue alone proves nothing, because all handlers may be at their awaits.
    fn has_caught_up(&self, now: MonotonicTime) -> bool {
        self.waiting == 0 && now >= self.evidence.sheds_until + self.evidence.too_short
    }
}

impl Share {
    fn add(&mut self, now: MonotonicTime, work: Duration) {
        self.present.length += now.since(self.counted_until);
        self.present.work += work;
        self.counted_until = now;

        if self.present.length >= PERIOD {
            self.periods.truncate(PERIODS - 1);
            self.periods.push_front(std::mem::take(&mut self.present));
        }
    }

    /// The longest period doesn't count, because one stall of the process proves nothing about later calls.
    fn time_for(&self, work: Duration) -> Duration {
        let Some(longest) = self.periods.iter().max_by_key(|it| it.length) else { return Duration::ZERO };
        let length = self.periods.iter().map(|it| it.length).sum::<Duration>() - longest.length;
        let done = self.periods.iter().map(|it| it.work).sum::<Duration>() - longest.work;
        Duration::try_from_secs_f64(work.as_secs_f64() * length.div_duration_f64(done)).unwrap_or_default()
    }
}
