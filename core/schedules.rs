//! Decides when the next run of a schedule begins, for children and for entities. All times are milliseconds since 1970.
//!
//! ```text
//!  waiting ─ due ─▶ attempt 1 ─ error or crash, delay ─▶ attempt 2 … ─ success, or given up ─▶ waiting
//!              └─ too late ─▶ skipped
//! ```

mod finished;

use std::time::Duration;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use self::finished::FinishedRuns;
use crate::backoff::Backoff;

/// Delays between the attempts of a run.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(300));
/// A run has this many attempts before a later one that is due takes its place.
const ATTEMPTS_MIN: u32 = 5;
/// A clock that is this much behind the last node's counts as right.
pub const SKEW_MAX_MS: u64 = 5000;

/// The times of a schedule.
pub trait Times {
    /// The first time after `time`, or `u64::MAX`. A period counts from `phase`.
    fn after(&self, phase: u64, time: u64) -> u64;
    /// No attempt begins later than this after its run was due.
    fn lateness_max(&self) -> Duration;
    /// A run is abandoned after this many attempts, even if no later run is due.
    fn attempts_max(&self) -> u32 {
        u32::MAX
    }
    /// True if the first run is due as soon as the schedule is first set.
    fn runs_immediately(&self) -> bool {
        false
    }
}

/// The state of one schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Due time of the last run that has finished, or the time at which the schedule was first set.
    last_ms: u64,
    /// Due time of the next run. It is final once that has begun, so it identifies the run.
    next_ms: u64,
    /// Number of times that this run has begun.
    attempts: u32,
    attempted_ms: u64,
    /// The runs that must not begin again.
    #[serde(default, skip_serializing_if = "FinishedRuns::is_empty")]
    finished: FinishedRuns,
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
    /// It is too late for its first attempt.
    Skipped,
    /// None of its attempts has succeeded, and it gets no further one.
    Abandoned,
}

/// Returns the first time after `time` of a period that counts from `phase`.
pub fn next_of_period(period_ms: u64, phase: u64, time: u64) -> u64 {
    let into_period = (i128::from(time) - i128::from(phase)).rem_euclid(i128::from(period_ms));
    time.saturating_add(period_ms - into_period as u64)
}

impl Progress {
    /// Begins the wait for the first run.
    pub fn new(times: &impl Times, now: u64) -> Self {
        if times.runs_immediately() {
            // The last time has to precede the due time, or the run would count as finished.
            return Self::between(now.saturating_sub(1), now);
        }
        Self::between(now, times.after(now, now))
    }

    /// Returns the progress of a schedule that has waited for the run at `next_ms` since `last_ms`.
    pub fn between(last_ms: u64, next_ms: u64) -> Self {
        Self { last_ms, next_ms, attempts: 0, attempted_ms: 0, finished: FinishedRuns::default() }
    }

    /// The schedule has other times from now on. A run that is due or has begun stays.
    pub fn change_times(&mut self, times: &impl Times, now: u64) {
        if self.attempts == 0 && self.next_ms > now {
            self.next_ms = times.after(self.last_ms, now.max(self.last_ms));
        }
    }

    /// Follows a clock that was set back, or has come back from the past.
    pub fn adjust(&mut self, times: &impl Times, now: u64) {
        self.attempted_ms = self.attempted_ms.min(now);
        let finished = &self.finished;
        if self.is_clock_behind(times, now) {
            // The clock may have been far ahead before, and then the schedule would stall.
            self.next_ms = self.next_ms.min(finished.first_open(times, times.after(self.last_ms, now)));
        } else if self.attempts == 0 && self.next_ms <= now {
            // A clock that has come back from the past has missed nothing.
            let latest = self.latest_due(times, now);
            if finished.contains(latest) {
                self.next_ms = finished.first_open(times, latest);
            } else if latest <= self.last_ms && self.last_ms <= now {
                self.next_ms = finished.first_open(times, times.after(self.last_ms, self.last_ms));
            }
        }
    }

    /// Returns true if the clock is several runs behind the run for which the schedule waits. A smaller step passes by itself.
    pub fn is_clock_behind(&self, times: &impl Times, now: u64) -> bool {
        if self.attempts > 0 || self.next_ms <= now {
            return false;
        }
        let first = times.after(self.last_ms, now);
        self.next_ms > times.after(first, first).saturating_add(SKEW_MAX_MS)
    }

    /// Lets the last of the missed runs take the place of the first, unless that has begun.
    pub fn skip_missed(&mut self, times: &impl Times, now: u64) {
        if self.attempts == 0 {
            self.next_ms = self.latest_due(times, now);
        }
    }

    /// Decides about the next run. `now` is at least [`Self::ready_at`].
    pub fn take_turn(&mut self, times: &impl Times, now: u64) -> Turn {
        let due_ms = self.next_ms;
        let is_late = Duration::from_millis(now.saturating_sub(due_ms)) > times.lateness_max();
        let is_displaced = self.attempts >= ATTEMPTS_MIN && times.after(due_ms, due_ms) <= now;
        if !is_late && !is_displaced && self.attempts < times.attempts_max() {
            return self.count_attempt(now);
        }

        if self.attempts == 0 {
            self.wait_from(times, due_ms);
            return Turn::Skipped;
        }
        self.handle_ended(times, due_ms);
        Turn::Abandoned
    }

    /// Counts an attempt of the next run.
    pub const fn count_attempt(&mut self, now: u64) -> Turn {
        self.attempts = self.attempts.saturating_add(1);
        self.attempted_ms = now;
        Turn::Begun { due_ms: self.next_ms, attempt: self.attempts }
    }

    /// The run with this due time has finished. No effect if it isn't the next run.
    pub fn handle_ended(&mut self, times: &impl Times, due_ms: u64) {
        if due_ms == self.next_ms {
            self.finished.add(times, due_ms);
            self.wait_from(times, due_ms);
        }
    }

    /// Shortens the stored form. A clock that goes back can then repeat a run.
    pub fn forget_finished(&mut self) {
        self.finished = FinishedRuns::default();
    }

    /// Time of the next turn.
    pub fn ready_at(&self, times: &impl Times) -> u64 {
        if self.attempts >= times.attempts_max() {
            return self.attempted_ms;
        }
        if self.attempts >= ATTEMPTS_MIN {
            return self.next_attempt_ms().min(times.after(self.next_ms, self.next_ms));
        }
        self.next_attempt_ms()
    }

    /// Due time of the oldest run that hasn't finished, or `u64::MAX` if there will be no further run.
    pub const fn due_ms(&self) -> u64 {
        self.next_ms
    }

    /// Time of that run's next attempt. A later run may take its place earlier.
    pub fn next_attempt_ms(&self) -> u64 {
        if self.attempts == 0 {
            return self.next_ms;
        }
        self.attempted_ms.saturating_add(RETRY_BACKOFF.after(self.attempts).as_millis() as u64)
    }

    /// Number of times that this run has begun.
    pub const fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Appends the form that an entity stores.
    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        into.put_u64_le(self.last_ms);
        into.put_u64_le(self.next_ms);
        into.put_u32_le(self.attempts);
        into.put_u64_le(self.attempted_ms);
        self.finished.encode(into);
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            last_ms: bytes.try_get_u64_le().ok()?,
            next_ms: bytes.try_get_u64_le().ok()?,
            attempts: bytes.try_get_u32_le().ok()?,
            attempted_ms: bytes.try_get_u64_le().ok()?,
            finished: FinishedRuns::decode(bytes)?,
        })
    }

    fn wait_from(&mut self, times: &impl Times, time: u64) {
        let finished = std::mem::take(&mut self.finished);
        let next_ms = finished.first_open(times, times.after(time, time));
        *self = Self { finished, ..Self::between(time, next_ms) };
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const DAY: u64 = 86_400_000;
    const START: u64 = 1000 * DAY + 17;

    struct Daily;

    impl Times for Daily {
        fn after(&self, phase: u64, time: u64) -> u64 {
            time + DAY - (time + DAY - phase % DAY) % DAY
        }

        fn lateness_max(&self) -> Duration {
            Duration::MAX
        }
    }

    /// Returns the days whose runs happen while the clock shows noon of each of these days.
    fn runs(days: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let mut progress = Progress::new(&Daily, START);
        let mut ran = Vec::new();
        for day in days {
            let now = (START + DAY / 2).saturating_add_signed(day * DAY.cast_signed());
            progress.adjust(&Daily, now);
            if progress.ready_at(&Daily) <= now
                && let () = progress.skip_missed(&Daily, now)
                && let Turn::Begun { due_ms, .. } = progress.take_turn(&Daily, now)
            {
                assert_eq!(due_ms % DAY, START % DAY, "the period keeps its phase");
                ran.push((due_ms.cast_signed() - START.cast_signed()) / DAY.cast_signed());
                progress.handle_ended(&Daily, due_ms);
            }
        }
        ran
    }

    #[test]
    fn a_step_of_the_clock_neither_repeats_a_run_nor_stalls_the_schedule() {
        assert_eq!(runs([1, 2, 3, 4, 1, 4, 5]), [1, 2, 3, 4, 5]);
        assert_eq!(runs([1, -3, 1, 2]), [1, 2]);
        assert_eq!(runs([0, -3, 0, 1]), [1]);
        assert_eq!(runs([1, 365, 1, 2, 3]), [1, 365, 2, 3]);
        assert_eq!(runs([1, 4, 1, 2, 3, 4, 5]), [1, 4, 2, 3, 5]);
    }

    proptest! {
        #[test]
        fn no_run_happens_twice_whatever_the_clock_does(days in prop::collection::vec(-20..40_i64, 0..60)) {
            let ran = runs(days);
            prop_assert_eq!(ran.iter().collect::<BTreeSet<_>>().len(), ran.len(), "{:?}", ran);
        }
    }
}
