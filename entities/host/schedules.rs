//! Changes the reminders of an entity outside its handlers.

use tokio::time::Instant;
use tumen_actors::supervision::{WorkOutcome, WorkRun};
use tumen_core::UnixMillis;
use tumen_core::entities::{Calendar, EntityRecord, ReminderTurn, Reminders};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{self, ActorName, Trouble};

use super::EntityHost;
use crate::handlers::concurrency::Work;
use crate::partition::slot::ActivationSlot;
use crate::schedules::due::LateReminders;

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
            let scheduled_at = reminders.scheduled_at();
            let waits = reminders.handle_clock_behind(since, Calendar { now, ..self.partition.calendar() });
            if !self.store_reminders(&stored, reminders) {
                break;
            }
            tracing::debug!(entity = ?id, "reminders corrected, the wall clock is behind the one that set them");
            if let Some(until) = scheduled_at.filter(|_| waits) {
                self.report_clock(until, id, "a schedule");
            }
        }
        Some(self.partition.now.instant)
    }

    /// Reports effects that wait for a clock which has gone back, and withdraws a report once the clock has caught up.
    pub(super) fn review_clock(&mut self) {
        self.clock_behind.take_if(|(until, _)| *until <= self.partition.unix());
        if self.clock_behind.is_some() || !self.messages.is_active() {
            return;
        }

        let ledger = self.messages.shared.effects();
        let waiting = ledger.waiting_for_clock(|| self.partition.unix()).map(|it| it.sent_message());
        let waiting = waiting.map(|message| (message.since, message.from.to_owned()));
        drop(ledger);
        if let Some((since, entity)) = waiting {
            self.report_clock(since, &entity, "an effect");
        }
    }

    /// One entity stands for all that wait in this partition.
    fn report_clock(&mut self, until: UnixMillis, entity: &str, work: &str) {
        if self.clock_behind.is_none() {
            let detail = format!(
                "{work} waits, because this node's clock is behind the one that set it; check the clocks"
            );
            let actor_tracker = self.partition.supervised.actor_tracker();
            let reported = actor_tracker.report(ActorName::entity(entity), Trouble::KeepsFailing, detail);
            self.clock_behind = Some((until, reported));
        }
    }

    /// Returns the name of an entity's first reminder, if its handler may run now.
    pub(super) fn due_reminder(&mut self, slot: ActivationSlot) -> Option<String> {
        let activation = &self.active[slot];
        let stored = activation.stored.as_ref()?;
        let mut reminders = stored.reminders();
        if reminders.first()?.due > self.partition.unix()
            || self.lanes.is_full(activation.kind.name, Work::Reminder)
            || self.suspects.holds_reminder(&activation.id, &reminders)
            || !self.may_begin_timers()
        {
            return None;
        }

        let stored = stored.clone();
        match reminders.take_turn(self.partition.calendar()) {
            ReminderTurn::Runs => return reminders.first().map(|first| first.name.clone()),
            // If it is still due, the alarm comes back for it.
            ReminderTurn::Changed => drop(self.store_reminders(&stored, reminders)),
            ReminderTurn::LacksCron => {
                let error = runtime_rejection("its cron expression needs tumen's feature `cron`");
                self.record_reminder_work(slot, &WorkOutcome::Failed(error.to_string()));
                self.postpone_reminder(&stored, &error);
            }
        }
        None
    }

    /// Counts a run of an entity's first stored reminder.
    pub(super) fn record_reminder_work(&self, slot: ActivationSlot, outcome: &WorkOutcome) {
        let activation = &self.active[slot];
        let reminders = activation.stored.as_ref().map(EntityRecord::reminders).unwrap_or_default();
        let name = reminders.first().map_or("", |first| activation.kind.code.name_of_reminder(&first.name));
        let run = WorkRun::of_entity(supervision::Work::Schedule, &activation.id, name);
        self.partition.supervised.record_work(run, outcome);
    }

    /// Stores a later time for the first reminder of an entity that has no running handler.
    pub(super) fn postpone_reminder(&mut self, stored: &EntityRecord, err: &CallError) {
        let mut reminders = stored.reminders();
        let reminder = reminders.first().map(|first| first.name.as_str());
        tracing::warn!(entity = ?stored.id(), reminder, error = %err, "reminder failed, it fires again later");
        reminders.handle_failed(self.partition.calendar());
        self.store_reminders(stored, reminders);
    }

    /// Replaces the reminders of an entity that has no running handler. Returns `false` if the log rejected the change,
    /// in which case timers pause.
    fn store_reminders(&mut self, stored: &EntityRecord, reminders: Reminders) -> bool {
        let record = stored.with_reminders(&reminders);
        let mut entry = self.batch.begin_entry(&self.partition.records);
        let logged = entry.replace_entity(Some(stored), &record).map(|()| entry.finish());
        let logged = logged.and_then(|changes| self.partition.lock_log().finish(None, changes));
        match (&logged, self.active.find(stored.id())) {
            (Err(_), _) => self.schedule.pause(self.partition.now.instant),
            (Ok(()), Some(slot)) => {
                self.active[slot].set_stored(Some(record));
                if let Some(entity) = &mut self.active[slot].entity {
                    entity.scope().reminders = reminders;
                }
            }
            (Ok(()), None) => {}
        }
        logged.is_ok()
    }
}
