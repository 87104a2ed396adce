//! Changes the reminders of an entity outside its handlers.

use tokio::time::Instant;
use tumen_core::entities::{EntityRecord, Reminders};
use tumen_core::partitions::request::CallError;

use super::EntityHost;
use crate::entities::schedules::due::LateReminders;

impl EntityHost {
    /// Moves reminders earlier if they were set by a wall clock that was ahead: this node's clock before it was set
    /// back, or a previous primary's clock. Returns when to continue, if any such reminders remain.
    pub(super) fn correct_reminders(&mut self) -> Option<Instant> {
        let LateReminders { records, since, now } =
            self.schedule.late_reminders(&self.partition, &self.active)?;
        for stored in records {
            if !self.may_begin_work() {
                break;
            }
            let id = stored.id();
            let mut reminders = stored.reminders();
            reminders.handle_clock_behind(since, now);
            if !self.store_reminders(&stored, &reminders) {
                break;
            }
            tracing::debug!(entity = ?id, "reminders corrected, the wall clock is behind the one that set them");
            if let Some(entity) = self.active.find(id).and_then(|slot| self.active[slot].entity.as_mut()) {
                entity.scope().reminders = reminders;
            }
        }
        Some(self.partition.now.instant)
    }

    /// Stores a later time for the first reminder of an entity that has no live object.
    pub(super) fn postpone_reminder(&mut self, stored: &EntityRecord, err: &CallError) {
        let mut reminders = stored.reminders();
        let reminder = reminders.first().map(|first| first.name.as_str());
        tracing::warn!(entity = ?stored.id(), reminder, error = %err, "reminder failed, it fires again later");
        reminders.handle_failed(self.partition.unix());
        self.store_reminders(stored, &reminders);
    }

    /// Replaces the reminders of an entity that has no running handler. Returns `false` if the log rejected the change,
    /// in which case timers pause.
    fn store_reminders(&mut self, stored: &EntityRecord, reminders: &Reminders) -> bool {
        let record = stored.with_reminders(reminders);
        let mut entry = self.batch.begin_entry(&self.partition.records);
        let logged = entry.replace_entity(Some(stored), &record).map(|()| entry.finish());
        let logged = logged.and_then(|changes| self.partition.lock_log().finish(None, changes));
        match (&logged, self.active.find(stored.id())) {
            (Err(_), _) => self.schedule.pause(self.partition.now.instant),
            (Ok(()), Some(slot)) => self.active[slot].set_stored(Some(record)),
            (Ok(()), None) => {}
        }
        logged.is_ok()
    }
}
