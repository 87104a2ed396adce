//! Corrects reminders that were scheduled by a wall clock that was ahead of the present one: this node's clock before it
//! was set back, or that of a former primary.

use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

use super::{DUE_AT_ONCE, EntityHost};

impl EntityHost {
    /// Stores earlier times for reminders that are due too late. Returns the time at which to continue, if some are left.
    pub(super) fn correct_reminders(&mut self) -> Option<Instant> {
        let checked_at = std::mem::replace(&mut self.reminders_checked_at, self.now.0);
        let reader = self.records.read();
        reader.scheduled_after(UnixMillis(0)).chain(self.stored_reminders.late(&reader)).next()?;
        let now = self.unix();
        // The clock may have jumped at any time since the last check. A period that has ended since then is not skipped.
        let unchecked_ms = u64::try_from((self.now.0 - checked_at).as_millis()).unwrap_or(u64::MAX);
        let since = UnixMillis(now.0.saturating_sub(unchecked_ms));
        // A running handler would overwrite the record. Its entity follows when it has ended.
        let late = reader
            .scheduled_after(now)
            .chain(self.stored_reminders.late(&reader))
            .filter(|record| !self.is_busy(record.id()));
        let late = late.filter(|record| record.reminders().scheduled_at() > Some(now));
        let late: Vec<EntityRecord> = late.take(DUE_AT_ONCE).cloned().collect();
        drop(reader);
        if late.is_empty() {
            return None;
        }
        for stored in late {
            if !self.may_begin_timers() {
                break;
            }
            let id = stored.id();
            let mut reminders = stored.reminders();
            reminders.handle_clock_behind(since, now);
            if !self.store_reminders(&stored, &reminders) {
                break;
            }
            tracing::debug!(entity = ?id, "reminders corrected, the wall clock is behind the one that set them");
            if let Some(entity) = self.active.find(id).and_then(|place| self.active[place].entity.as_mut()) {
                entity.scope().reminders = reminders;
            }
        }
        Some(self.now.0)
    }
}
