//! Shares one entity's time fairly between calls, sent messages, and reminders and timers. Turns are measured in time
//! and not in messages. If each slow sent message were followed by just one fast call, the other calls would miss their
//! deadlines.

use tokio::time::Instant;

use super::concurrency::Work;

/// Minimum time that is charged for a call, in microseconds.
const CALL_MICROS: i64 = 1000;
/// Minimum time that is charged for other handlers. Eight fast sent messages run for each call, because senders don't
/// wait for a reply and so don't slow down as callers do.
const OTHER_MICROS: i64 = CALL_MICROS / 8;
/// Longest turn that sent messages get to make up for a slow call, in microseconds. It is limited because the queued
/// calls have deadlines.
const MESSAGES_TURN_MICROS: i64 = 1_000_000;

pub(crate) struct TimeSlices {
    /// The type of the last handler, whose time is not charged yet.
    last: Option<Work>,
    began_at: Instant,
    /// How many more microseconds sent messages have had than calls, while both were waiting.
    messages_lead: i64,
    /// Microseconds that messages get before the next reminder or timer.
    timers_lead: i64,
}

impl TimeSlices {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { last: None, began_at: now, messages_lead: 0, timers_lead: 0 }
    }

    pub(crate) const fn begin(&mut self, work: Work, now: Instant) {
        self.last = Some(work);
        self.began_at = now;
    }

    /// Charges the last handler's time once the entity is free. Time during which nothing else was waiting is not
    /// charged.
    #[inline]
    pub(crate) fn settle(&mut self, now: Instant, has_call: bool, has_sent_message: bool) {
        let last = self.last.take();
        if !has_call && !has_sent_message {
            self.timers_lead = 0;
        } else if let Some(work) = last {
            self.count(work, (now - self.began_at).as_micros() as i64);
        }
        if !has_call || !has_sent_message {
            self.messages_lead = 0;
        }
    }

    fn count(&mut self, work: Work, micros: i64) {
        let micros = micros.max(if work == Work::Call { CALL_MICROS } else { OTHER_MICROS });
        self.timers_lead = (self.timers_lead - micros).max(0);
        match work {
            // Calls also run out of turn while sent messages are waiting for the log. Such calls don't accumulate debt.
            Work::Call => {
                self.messages_lead = (self.messages_lead.max(0) - micros).max(-MESSAGES_TURN_MICROS);
            }
            Work::SentMessage => self.messages_lead += micros,
            Work::Reminder | Work::Timer => self.timers_lead = micros,
        }
    }

    pub(crate) const fn is_turn_of_timers(&self) -> bool {
        self.timers_lead == 0
    }

    pub(crate) const fn is_turn_of_calls(&self) -> bool {
        self.messages_lead >= CALL_MICROS
    }
}
