//! Defers sent messages and reminders that may [crash the process](tumen_core::crashes), until the cluster can tolerate
//! another crash.

use std::time::Duration;

use tumen_actors::clock::Clock;
use tumen_actors::crashes::Crashes;
use tumen_actors::supervision::SupervisedInstance;
use tumen_core::crashes::{Work, fingerprint};
use tumen_core::entities::effects::is_effect;
use tumen_core::entities::messages::DurableMessage;
use tumen_core::entities::{EntityRecord, Reminders};
use tumen_core::supervision::HandlerKind;
use tumen_core::{MonotonicTime, UnixMillis};

use super::Partition;

/// Interval at which deferred work is checked again.
pub(crate) const HELD_CHECK_EVERY: Duration = Duration::from_millis(250);
/// Maximum number of deferred reminders that are skipped when looking for the next one.
const PASSED_MAX: usize = 8;

pub(crate) struct Suspects {
    supervised: SupervisedInstance,
    clock: Clock,
    /// When this primary started. Work that was due before then may have crashed the previous primary.
    started_at: MonotonicTime,
}

impl Suspects {
    pub(crate) fn new(partition: &Partition) -> Self {
        Self {
            supervised: partition.supervised.clone(),
            clock: partition.lease_guard.clock(),
            started_at: partition.now.lease,
        }
    }

    pub(crate) fn crashes(&self) -> &Crashes {
        self.supervised.actor_tracker().crashes()
    }

    pub(crate) fn holds_message(&self, message: &DurableMessage<'_>) -> bool {
        self.crashes().is_alert() && self.holds(&work_of(message), message.since)
    }

    /// Returns whether an entity's first reminder is deferred.
    pub(crate) fn holds_reminder(&self, id: &str, reminders: &Reminders) -> bool {
        let Some(first) = reminders.first() else { return false };
        if !self.crashes().is_alert() {
            return false;
        }
        self.holds(&Work::of_entity(id, HandlerKind::Timer, fingerprint(first.name.as_bytes())), first.due)
    }

    pub(crate) fn holds_reminder_of(&self, record: &EntityRecord) -> bool {
        self.crashes().is_alert() && self.holds_reminder(record.id(), &record.reminders())
    }

    /// The time at which the first of these sorted reminders may begin, or has to be looked at again.
    pub(crate) fn next_reminder_check<'a>(
        &self,
        reminders: impl Iterator<Item = &'a (UnixMillis, EntityRecord)>,
    ) -> Option<UnixMillis> {
        let mut recheck: Option<UnixMillis> = None;
        // This runs after each event, so it looks at only a few reminders.
        for (due, record) in reminders.take(PASSED_MAX) {
            if !self.holds_reminder_of(record) {
                return Some(recheck.map_or(*due, |recheck| recheck.min(*due)));
            }
            recheck = Some(UnixMillis(self.clock.unix().0 + HELD_CHECK_EVERY.as_millis() as u64));
        }
        recheck
    }

    /// Forgets the crashes that this dead letter has caused, because an operator has retried or dropped it.
    pub(crate) fn forget_crashes_of(&self, message: &DurableMessage<'_>) {
        let work = work_of(message);
        self.crashes().forget(|found| *found == work);
    }

    fn holds(&self, work: &Work<'_>, due: UnixMillis) -> bool {
        let crashes = self.crashes();
        crashes.holds_interrupted(due, self.started_at)
            || crashes.holds_suspect(work)
            || crashes.holds_suspect(&Work { activity: HandlerKind::Start, content: 0, ..*work })
    }
}

pub(crate) fn work_of<'a>(message: &DurableMessage<'a>) -> Work<'a> {
    let entity = if is_effect(message.to) { message.from } else { message.to };
    Work::of_entity(entity, HandlerKind::Message(message.message), fingerprint(message.body))
}
