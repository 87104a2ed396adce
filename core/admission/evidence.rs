//! Notices that calls wait too long for an actor. Past handlers say little about the next ones, so only this allows a refusal.

use std::time::Duration;

use crate::time::Moment;

/// Whether an actor has been seen to fall behind. A call is *overdue* once it has used four fifths of its time.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// When one of the waiting calls becomes overdue. Behind a long queue, its turn would show that too late.
    waiting_until: Option<Moment>,
    holds_until: Moment,
}

/// Returns the part of a call's time after which it is overdue.
pub(super) fn overdue_after(within: Duration) -> Duration {
    within - within / 5
}

impl Evidence {
    /// A call begins to wait.
    pub(super) fn handle_queued(&mut self, overdue_at: Moment) {
        self.waiting_until = Some(self.waiting_until.map_or(overdue_at, |other| other.min(overdue_at)));
    }

    /// That call waits no longer.
    pub(super) fn handle_dequeued(&mut self, overdue_at: Moment) {
        self.waiting_until.take_if(|watched| *watched == overdue_at);
    }

    /// A call was overdue, or would have been without its refusal.
    pub(super) fn extend(&mut self, until: Moment) {
        self.holds_until = self.holds_until.max(until);
    }

    pub(super) fn holds(&self, now: Moment) -> bool {
        now < self.holds_until || self.waiting_until.is_some_and(|overdue_at| now > overdue_at)
    }
}
