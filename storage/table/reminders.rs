//! Entities by the times of their reminders. Every replica keeps this, so that a new primary need not look for them.

use std::collections::BTreeSet;

use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

pub(super) type ByTime = BTreeSet<(UnixMillis, EntityRecord)>;

#[derive(Clone, Default)]
pub(super) struct ReminderIndex {
    /// By the time of their first reminder.
    pub(super) due: ByTime,
    /// By [`Reminders::scheduled_at`](tumen_core::entities::Reminders::scheduled_at).
    pub(super) scheduled: ByTime,
}

impl ReminderIndex {
    pub(super) fn insert(&mut self, record: &EntityRecord) {
        let [due, scheduled_at] = record.reminder_times();
        self.due.extend(due.map(|at| (at, record.clone())));
        self.scheduled.extend(scheduled_at.map(|at| (at, record.clone())));
    }

    pub(super) fn remove(&mut self, record: &EntityRecord) {
        let [due, scheduled_at] = record.reminder_times();
        if let Some(at) = due {
            self.due.remove(&(at, record.clone()));
        }
        if let Some(at) = scheduled_at {
            self.scheduled.remove(&(at, record.clone()));
        }
    }
}
