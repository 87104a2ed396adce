//! Rolls back an entity's timers when a handler fails. The timers are kept separately, because a rollback may drop the
//! entity's object.

use std::sync::Arc;

use tokio::time::Instant;

use super::object::Object;
use crate::kind::LiveEntity;
use crate::scope::timers::EntityTimers;

/// The timers with which the running handler began, or those of an object that a rollback has dropped.
#[derive(Default)]
pub(crate) struct TimerCheckpoint {
    timers: Option<Arc<dyn EntityTimers>>,
    /// True if the running handler's transaction includes `on_activate`.
    is_activating: bool,
    /// True if the running handler is that of the first timer.
    is_firing: bool,
}

impl TimerCheckpoint {
    /// The timers that a newly loaded object continues.
    pub(crate) fn timers(&self) -> Option<Arc<dyn EntityTimers>> {
        self.timers.clone()
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.timers.as_ref()?.next_due()
    }

    /// Takes the checkpoint before a handler starts. `entity` is `None` if the handler has to load the object first.
    pub(crate) fn begin(&mut self, entity: Option<&dyn LiveEntity>, is_firing: bool) {
        if let Some(entity) = entity {
            self.timers = entity.timers();
        }
        self.is_activating = entity.is_none();
        self.is_firing = is_firing;
    }

    /// Called when the runtime has dropped the handler. The timer that was firing stays due.
    pub(crate) const fn abandon(&mut self) {
        self.is_firing = false;
    }

    /// Discards the checkpoint once the handler's changes are stored.
    pub(crate) fn commit(&mut self) {
        self.timers = None;
    }

    /// Restores the timers after the handler has failed or its changes were rejected. A timer that has fired stays
    /// fired. Returns the object if it can be kept.
    pub(crate) fn roll_back(&mut self, entity: Option<Object>) -> Option<Object> {
        if self.is_firing {
            self.timers = self.timers.take().and_then(EntityTimers::after_firing);
        }
        // An object is incomplete without the timers that its `on_activate` has set, so it is dropped and activated
        // again.
        let mut entity = entity.filter(|entity| !self.is_activating || entity.next_timer().is_none())?;
        entity.replace_timers(self.timers.take());
        Some(entity)
    }
}
