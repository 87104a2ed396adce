//! Decides when the next run of one schedule begins. All times are milliseconds since 1970.
//!
//! ```text
//!  waiting ─ due ─▶ attempt 1 ─ error or crash, pause ─▶ attempt 2 … ─ success, or given up ─▶ waiting
//!              └─ too late ─▶ skipped
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backoff::Backoff;

/// Times from the beginning of one attempt to that of the next.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(600));
/// A run has this many attempts before a later one that is due takes its place.
const ATTEMPTS_MIN: u32 = 5;
/// A clock that is this much behind the last node's counts as right.
const SKEW_MAX_MS: u64 = 5000;

/// The times of a schedule.
pub trait Times {
    /// A text that changes when the times do.
    fn text(&self) -> &str;
    /// The first time after `time`, or `u64::MAX`. A period counts from `phase`.
    fn after(&self, phase: u64, time: u64) -> u64;
    /// No attempt begins later than this after its run was due.
    fn lateness_max(&self) -> Duration;
}

/// The stored state of one schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    times: String,
    /// Due time of the last run that has ended, or the time at which the schedule was first set.
    last_ms: u64,
    /// Due time of the next run. It is final once that has begun, so it identifies the run.
    next_ms: u64,
    /// Number of times that this run has begun.
    attempts: u32,
    attempted_ms: u64,
}

/// What happens to a run when its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Its handler runs, once the progress is stored.
    Begun {
        /// Due time of the run.
        due_ms: u64,
        /// Number of the attempt, from 1.
        attempt: u32,
    },
    /// It is too late.
    Skipped,
    /// All its attempts failed, and a later run is due.
    GivenUp,
}

impl Progress {
    /// Begins the wait for the first run.
    pub fn new(times: &impl Times, now: u64) -> Self {
        let next_ms = times.after(now, now);
        Self { times: times.text().to_owned(), last_ms: now, next_ms, attempts: 0, attempted_ms: 0 }
    }

    /// Follows changed times, and a clock that was set back. A run that is due or has begun stays.
    pub fn adjust(&mut self, times: &impl Times, now: u64) {
        let is_waiting = self.attempts == 0 && self.next_ms > now;
        if self.times != times.text() {
            times.text().clone_into(&mut self.times);
            if is_waiting {
                self.next_ms = times.after(self.last_ms, now.max(self.last_ms));
            }
        }
        self.attempted_ms = self.attempted_ms.min(now);
        // A step back over one run doesn't repeat it. After a longer step the schedule would stall.
        let first = times.after(self.last_ms, now);
        if is_waiting && self.next_ms > times.after(first, first).saturating_add(SKEW_MAX_MS) {
            *self = Self::new(times, now);
        }
    }

    /// Decides about the next run. `now` is at least [`Self::ready_at`].
    pub fn take_turn(&mut self, times: &impl Times, now: u64) -> Turn {
        if self.attempts == 0 {
            self.next_ms = self.latest_due(times, now);
        }
        let due_ms = self.next_ms;
        let ended = if Duration::from_millis(now.saturating_sub(due_ms)) > times.lateness_max() {
            Turn::Skipped
        } else if self.attempts >= ATTEMPTS_MIN && times.after(due_ms, due_ms) <= now {
            Turn::GivenUp
        } else {
            self.attempts = self.attempts.saturating_add(1);
            self.attempted_ms = now;
            return Turn::Begun { due_ms, attempt: self.attempts };
        };
        self.handle_ended(times, due_ms);
        ended
    }

    /// The run with this due time has ended. No effect if it isn't the next one.
    pub fn handle_ended(&mut self, times: &impl Times, due_ms: u64) {
        if due_ms == self.next_ms {
            *self = Self::new(times, due_ms);
        }
    }

    /// Time of the next turn.
    pub fn ready_at(&self, times: &impl Times) -> u64 {
        let repeat_at = self.attempted_ms.saturating_add(PAUSES.after(self.attempts).as_millis() as u64);
        match self.attempts {
            0 => self.next_ms,
            1..ATTEMPTS_MIN => repeat_at,
            _ => repeat_at.min(times.after(self.next_ms, self.next_ms)),
        }
    }

    /// The last of the missed times. It is found by bisection, because there may be millions.
    fn latest_due(&self, times: &impl Times, now: u64) -> u64 {
        let mut latest = self.next_ms;
        let mut upto = now;
        while latest < upto && times.after(latest, latest) <= now {
            let middle = latest.midpoint(upto);
            match times.after(latest, middle) {
                later if middle < later && later <= now => latest = later,
                _ => upto = middle,
            }
        }
        latest
    }
}
