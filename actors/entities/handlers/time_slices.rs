//! Shares the time of one entity between its calls, its letters, and its reminders and timers. Turns are measured in time,
//! because one quick call after each slow letter would let the other calls run into their deadlines.

use tokio::time::Instant;

use super::concurrency::Work;

/// The least time that a call counts, in microseconds.
const CALL_MICROS: i64 = 1000;
/// The same for other handlers. Eight quick letters pass for each call, because senders don't slow down as callers do.
const OTHER_MICROS: i64 = CALL_MICROS / 8;
/// Longest turn that letters get for a slow call, in microseconds. The calls behind it have deadlines.
const LETTERS_TURN_MICROS: i64 = 1_000_000;

pub(crate) struct TimeSlices {
    /// The handler that is not counted yet.
    last: Option<Work>,
    began_at: Instant,
    /// Microseconds that letters have had more than calls, while both waited.
    letters_lead: i64,
    /// Microseconds that messages get before the next reminder or timer.
    timers_lead: i64,
}

impl TimeSlices {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { last: None, began_at: now, letters_lead: 0, timers_lead: 0 }
    }

    pub(crate) const fn begin(&mut self, work: Work, now: Instant) {
        self.last = Some(work);
        self.began_at = now;
    }

    /// The entity is free. Time for which nothing else waited is forgotten.
    #[inline]
    pub(crate) fn settle(&mut self, now: Instant, has_call: bool, has_letter: bool) {
        let last = self.last.take();
        if !has_call && !has_letter {
            self.timers_lead = 0;
        } else if let Some(work) = last {
            self.count(work, (now - self.began_at).as_micros() as i64);
        }
        if !has_call || !has_letter {
            self.letters_lead = 0;
        }
    }

    fn count(&mut self, work: Work, micros: i64) {
        let micros = micros.max(if work == Work::Call { CALL_MICROS } else { OTHER_MICROS });
        self.timers_lead = (self.timers_lead - micros).max(0);
        match work {
            // Calls also run out of turn, while letters wait for the log. That adds up to no debt.
            Work::Call => self.letters_lead = (self.letters_lead.max(0) - micros).max(-LETTERS_TURN_MICROS),
            Work::Letter => self.letters_lead += micros,
            Work::Reminder | Work::Timer => self.timers_lead = micros,
        }
    }

    pub(crate) const fn is_turn_of_timers(&self) -> bool {
        self.timers_lead == 0
    }

    pub(crate) const fn is_turn_of_calls(&self) -> bool {
        self.letters_lead >= CALL_MICROS
    }
}
