//! Corrects reminders that were scheduled by a wall clock that was ahead of the present one: this node's clock before it
//! was set back, or that of a former primary.

use tokio::time::Instant;
use tumen_core::UnixMillis;
use tumen_core::entities::EntityRecord;

use super::{DUE_AT_ONCE, EntityHost};
use crate::alarm::LEASE_CHECK_EVERY;

impl EntityHost {
    /// Stores earlier times for reminders that are due too late. Returns the time at which to continue, if some are left.
    pub(super) fn correct_reminders(&mut self) -> Option<Instant> {
        let checked_at = std::mem::replace(&mut self.reminders_checked_at, self.now.0);
        self.records.scheduled_after(UnixMillis(0)).next()?;
        let now = self.unix();
        // The clock may have jumped at any time since the last check. A period that has ended since then is not skipped.
        let unchecked_ms = u64::try_from((self.now.0 - checked_at).as_millis()).unwrap_or(u64::MAX);
        let since = UnixMillis(now.0.saturating_sub(unchecked_ms));
        // A running handler would overwrite the record. Its entity follows when it has ended.
        let late = self.records.scheduled_after(now).filter(|record| !self.is_busy(record.id()));
        let late: Vec<EntityRecord> = late.take(DUE_AT_ONCE).cloned().collect();
        if late.is_empty() {
            return None;
        }
        for stored in late {
            if !self.may_begin_timers() {
                break;
            }
            let (id, mut reminders) = (stored.id(), stored.reminders());
            reminders.handle_clock_behind(since, now);
            let record = EntityRecord::new(id, stored.version(), stored.state(), &reminders);
            if self.records.commit(&self.services.log, &[record], None).is_err() {
                self.paused_until = self.now.0 + LEASE_CHECK_EVERY;
                break;
            }
            tracing::debug!(entity = ?id, "reminders corrected, the wall clock is behind the one that set them");
            if let Some(entity) = self.active.get_mut(id).and_then(|activation| activation.entity.as_mut()) {
                entity.scope().reminders = reminders;
            }
        }
        Some(self.now.0)
    }
}
