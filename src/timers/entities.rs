//! The timers of an entity, which it shares with the runtime.

use std::any::Any;
use std::sync::Arc;

use tokio::time::Instant;
use tumen_entities::EntityTimers;

use super::{TIMERS_MAX, TimerList, Timers};

/// The runtime rolls the timers of entities back, because they outlive an object that panics.
impl Timers {
    pub(crate) fn from_shared(shared: Option<Arc<dyn EntityTimers>>) -> Self {
        Self::of(shared.and_then(|shared| (shared as Arc<dyn Any + Send + Sync>).downcast().ok()))
    }

    pub(crate) fn share(&self) -> Option<Arc<dyn EntityTimers>> {
        self.list.clone().filter(|list| !list.0.is_empty()).map(|list| list as _)
    }

    /// Continues the timers of a previous object. The current ones stay if they have other names.
    pub(crate) fn resume(&mut self, previous: Arc<dyn EntityTimers>) {
        let present = std::mem::replace(self, Self::from_shared(Some(previous)));
        for timer in present.all() {
            if self.position(&timer.name).is_none() && self.all().len() < TIMERS_MAX {
                self.insert(timer.clone());
            }
        }
    }
}

impl EntityTimers for TimerList {
    fn next_due(&self) -> Option<Instant> {
        self.0.first().map(|timer| timer.due)
    }

    fn limit_of_next(&self) -> Option<&'static str> {
        self.0.first()?.limit
    }

    fn name_of_next(&self) -> Option<&str> {
        Some(&self.0.first()?.name)
    }

    fn after_firing(self: Arc<Self>) -> Option<Arc<dyn EntityTimers>> {
        let mut timers = Timers::of(Some(self));
        timers.fire();
        timers.share()
    }
}
