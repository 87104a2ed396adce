//! Changes the reminders of an entity outside its handlers.

use tokio::time::Instant;
use tumen_actors::supervision::{WorkOutcome, WorkRun};
use tumen_core::UnixMillis;
use tumen_core::entities::messages::requests::RESUME_SCHEDULE;
use tumen_core::entities::messages::{DurableMessage, MessageLocation, Moves, Number};
use tumen_core::entities::{Calendar, EntityRecord, ReminderTurn, Reminders};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::supervision::{self, ActorName, Trouble};
use tumen_core::table::attempts::FailedAttempts;

use super::EntityHost;
use crate::handlers::concurrency::Work;
use crate::messages::retries;
use crate::messages::store::MessageEntry;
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
            if !self.store_reminders(&stored, reminders, None) {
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
            ReminderTurn::Changed => drop(self.store_reminders(&stored, reminders, None)),
            ReminderTurn::LacksCron => {
                let error = runtime_rejection("its cron expression needs tumen's feature `cron`");
                self.record_reminder_work(slot, &WorkOutcome::Failed(error.to_string()));
                self.postpone_reminder(&stored, &error, None);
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

    /// Stores a later time for the first reminder of an entity that has no running handler, with the calls of the attempt that has
    /// failed. If that has diverged, the reminder pauses, and a dead letter stands for its run.
    pub(super) fn postpone_reminder(
        &mut self,
        stored: &EntityRecord,
        err: &CallError,
        attempt: Option<&Attempt>,
    ) {
        let mut reminders = stored.reminders();
        let Some(name) = reminders.first().map(|first| first.name.clone()) else { return };
        let calendar = self.partition.calendar();
        let attempts = attempt.map(Attempt::to_stored);
        let diverged = attempts.as_ref().filter(|attempts| attempts.has_diverged);
        let pause = diverged.and_then(|attempts| self.plan_pause(stored, &name, attempts, err));

        // A paused reminder gets no retry delay, so that it runs as soon as an operator resumes it.
        if pause.is_none() {
            tracing::warn!(entity = ?stored.id(), reminder = name, error = %err, "reminder failed, it fires again later");
            reminders.handle_failed(calendar);
        }
        if let Some(mut attempts) = attempts {
            // Without a dead letter, nobody could resume the reminder.
            attempts.has_diverged = pause.is_some();
            reminders.set_attempts(calendar, &name, attempts);
        }
        self.store_reminders(stored, reminders, pause);
    }

    /// Returns the moves that store the dead letter of a paused reminder, unless the partition has too many.
    fn plan_pause(
        &self,
        stored: &EntityRecord,
        name: &str,
        attempts: &FailedAttempts,
        err: &CallError,
    ) -> Option<Moves> {
        let kind = self.partition.records.kinds().get(stored.kind_and_key().0).ok()?;
        let letter = DurableMessage {
            to: stored.id(),
            from: "",
            message: RESUME_SCHEDULE,
            name: &format!("paused schedule {:?}", kind.code.name_of_reminder(name)),
            since: self.partition.unix(),
            trace: "",
            rejection: "",
            cause: "",
            body: &[],
            id: attempts.id,
            attempts: &attempts.encode(),
        };
        let letter = retries::dead_letter(&self.partition, &letter, &err.failure()?.text)?;
        Some(Moves { added: vec![(MessageLocation::Dead, letter)], ..Moves::default() })
    }

    /// Handles a [`RESUME_SCHEDULE`] in the inbox of a free entity. The schedule may have been cancelled in the meantime.
    pub(super) fn resume_reminder(
        &mut self,
        slot: ActivationSlot,
        number: Number,
        message: &DurableMessage<'_>,
    ) {
        let moves = Moves { removed: [(MessageLocation::Inbox, number)].into(), ..Moves::default() };
        if let Some(stored) = self.active[slot].stored.clone() {
            let mut reminders = stored.reminders();
            reminders.resume(self.partition.calendar(), message.id, FailedAttempts::decode(message.attempts));
            self.store_reminders(&stored, reminders, Some(moves));
        } else if self.messages.log_moves(&self.partition, moves, message.to).is_err() {
            self.schedule.pause(self.partition.now.instant);
        }
        // No handler finishes here, so nothing else would start the entity's next message.
        self.messages.inboxes.defer(message.to);
    }

    /// Replaces the reminders of an entity that has no running handler. Returns `false` if the log rejected the change,
    /// in which case timers pause.
    fn store_reminders(&mut self, stored: &EntityRecord, reminders: Reminders, moves: Option<Moves>) -> bool {
        let record = stored.with_reminders(&reminders);
        let mut entry = self.batch.begin_entry(&self.partition.records);
        let logged = entry.replace_entity(Some(stored), &record).map(|()| entry.finish());
        let logged = logged.and_then(|changes| {
            let mut log = self.partition.lock_log();
            let Some(moves) = moves else { return log.finish(None, changes) };
            self.messages.log(
                &mut log,
                MessageEntry { changes, moves, receiver: stored.id(), ..MessageEntry::default() },
            )
        });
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
