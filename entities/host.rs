//! Runs the entities of one partition under one fence. Each entity runs one handler at a time, and different entities
//! run concurrently.
//!
//! ```text
//!  message ─┬─ its entity is free ─▶ batch ─▶ handler ─▶ log ─▶ the next in its mailbox
//!           └─ otherwise ─▶ mailbox
//! ```
//!
//! The host decides the order of the steps, here and in the files of this folder: `requests` receives a message,
//! `dispatch` picks an entity's next handler, `batches` starts the handler, and `endings` prepares its log entry. Each
//! feature owns its own fields. A feature's methods receive the [`Partition`] and other features, but never the host.
//! An *event* is the handling of one message by the worker actor.

mod batches;
mod cancelled_runs;
mod computing;
mod dispatch;
mod endings;
mod long_queries;
mod messages;
mod one_entity;
mod orders;
mod requests;
mod restores;
mod schedules;
mod stopping;
mod tasks;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Poll;

use tokio::sync::mpsc::UnboundedReceiver;
use tumen_core::UnixMillis;
use tumen_core::entities::requests::CALL;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::ActorName;

use self::long_queries::LongQueries;
use self::stopping::Phase;
use super::effects::runner::Effects;
use super::handlers::activations::Activations;
use super::handlers::batch::HandlerBatch;
use super::handlers::concurrency::Lanes;
use super::handlers::mailboxes::Mailboxes;
use super::handlers::tasks::Woken;
use super::indexes::maintenance::Indexes;
use super::messages::delayed::DelayedCount;
use super::messages::inbox::InboxWriter;
use super::messages::outbox::OutboxSender;
use super::messages::store::MessageStore;
use super::partition::reads::Reads;
use super::partition::suspects::Suspects;
pub(super) use super::partition::{Now, Partition};
use super::projections::writes::Projections;
use super::schedules::due::Schedule;
use super::watches::long_polls::LongPolls;
use super::watches::waits::Waits;
use tumen_actors::alarm::{Alarm, LEASE_CHECK_EVERY};
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::supervision::{Reported, StopSignal};

/// Maximum number of handlers that finish in one event. The limit lets the worker receive messages even if every
/// handler has a successor.
const ENDED_AT_ONCE: usize = 2048;
/// Number of sent messages that may start before the worker returns to its mailbox, in addition to those that it has
/// just accepted.
const MESSAGES_PER_EVENT: usize = 256;

pub(super) struct EntityHost {
    partition: Partition,
    active: Activations,
    batch: HandlerBatch,
    lanes: Lanes,
    mailboxes: Mailboxes,
    /// The method of the call that began last.
    last_method: Option<MessageId>,
    schedule: Schedule,
    /// Set while work waits for the wall clock to reach this time again.
    clock_behind: Option<(UnixMillis, Reported)>,
    suspects: Suspects,
    messages: MessageStore,
    /// Number of sent messages that may still start in the current event.
    messages_left: usize,
    inbox_writer: InboxWriter,
    outbox_sender: OutboxSender,
    delayed_count: DelayedCount,
    effects: Effects,
    indexes: Indexes,
    waits: Waits,
    projections: Projections,
    watches: LongPolls,
    reads: Reads,
    long_queries: LongQueries,
    woken: Woken,
    alarm: Alarm,
    phase: Phase,
    stop_signal: StopSignal,
    restarts: UnboundedReceiver<ActorName>,
}

impl EntityHost {
    /// `waiting` counts the messages in the worker's mailbox.
    pub(super) fn new(partition: Partition, waiting: Arc<AtomicUsize>, mut alarm: Alarm) -> Self {
        // The previous primary may have left reminders and sent messages that are due.
        alarm.set(Some(partition.now.instant));

        let records = &partition.records;
        let messages = MessageStore::new(records.table(), records.kinds());
        Self {
            active: Activations::default(),
            batch: HandlerBatch::new(records),
            lanes: Lanes::default(),
            mailboxes: Mailboxes::new(waiting),
            last_method: None,
            schedule: Schedule::new(partition.now.instant),
            clock_behind: None,
            suspects: Suspects::new(&partition),
            effects: Effects::new(&messages),
            messages,
            messages_left: MESSAGES_PER_EVENT,
            inbox_writer: InboxWriter::default(),
            outbox_sender: OutboxSender::default(),
            delayed_count: DelayedCount::new(records.table()),
            indexes: Indexes::new(&partition),
            waits: Waits::default(),
            projections: Projections::new(&partition),
            watches: LongPolls::default(),
            reads: Reads::new(records.table().clone()),
            long_queries: LongQueries::new(),
            woken: Arc::default(),
            phase: Phase::Serving,
            stop_signal: partition.supervised.stop_signal(),
            restarts: stopping::subscribe_restarts(&partition.supervised, &alarm),
            alarm,
            partition,
        }
    }

    /// Handles the alarm, which means that a handler can continue, or that a reminder or timer may be due.
    pub(super) fn handle_alarm(&mut self) {
        // Reset the alarm first, because a future that wakes before the reset triggers no new alarm.
        self.alarm.handle_received();
        self.read_clocks();
        self.take_restarts();
        self.advance_woken();

        for record in self.schedule.due_reminders(&self.partition, &self.active, &self.suspects, &self.lanes)
        {
            let (kind, _) = record.kind_and_key();
            // Each reminder checks again, because those before it may have filled its lane or paused the timers.
            if self.may_begin_timers() && !self.lanes.crowded_kinds().contains(&kind) {
                match self.activate(record.id(), kind) {
                    Ok(slot) => self.advance(slot, true),
                    Err(err) => self.postpone_reminder(&record, &err, None),
                }
            }
        }

        for slot in self.schedule.due_checks(self.partition.now.instant) {
            if self.may_begin_work() {
                // Clear the check, because `advance` only ever moves a check earlier, and this one would stay due.
                self.schedule.set_check(&mut self.active, slot, None);
                self.advance(slot, true);
            }
        }

        self.end_event();
    }

    /// Finishes an event: advances all work that can continue, sends what was logged, and sets the alarm.
    fn end_event(&mut self) {
        self.continue_reads();
        self.run_batch();
        self.continue_long_queries();

        for round in 1.. {
            if round == ENDED_AT_ONCE {
                self.alarm.set(Some(self.partition.now.instant));
                break;
            }
            match self.batch.poll_running(&mut self.lanes, &mut self.alarm.context()) {
                Poll::Ready(Some((slot, result))) => {
                    self.read_clocks();
                    self.handle_ended(slot, result, true);
                }
                _ if !self.batch.has_ended() => break,
                _ => self.run_batch(),
            }
        }
        // The limit above may leave finished handlers unlogged, and there may be no further event to log them.
        self.run_batch();
        self.indexes.advance(&self.partition, &self.alarm);
        if self.projections.exist() {
            let may_begin = self.phase == Phase::Serving && self.may_begin_messages();
            self.projections.advance(&self.partition, &mut self.messages, &mut self.alarm, may_begin);
        }

        self.release_parked();
        self.mailboxes.break_cycles(&self.partition, &mut self.active, &self.alarm);
        if self.messages.is_active() {
            self.move_messages();
        }

        self.schedule.fetch(&self.partition, &self.active, &self.reads, &self.lanes);
        // This starts the reads that this event has queued. If a read has already finished, its follow-up work needs
        // another event.
        if self.continue_reads() {
            self.alarm.wake();
        }
        self.review_clock();
        let upkeep =
            self.correct_reminders().or(self.partition.records.handle_time(self.partition.now.instant));

        // One flush sends all entries of the event. Sent messages go out afterwards, because they wait for those
        // entries.
        self.partition.log.flush();
        let now = self.partition.now.instant;
        let messages = if self.messages.is_active() { self.send_durable_messages() } else { None };

        let scheduled = self.schedule.next_at(&self.partition, &self.active, &self.suspects, &self.lanes);
        // Work that is due but not allowed to start would otherwise trigger the alarm in a busy loop.
        let earliest = |may_begin| if may_begin { now } else { now + LEASE_CHECK_EVERY };
        let scheduled = scheduled.map(|at| at.max(earliest(self.may_begin_timers())));
        let next = [scheduled, upkeep, messages].into_iter().flatten().min();
        let next = next.map(|at| at.max(earliest(self.may_begin_work())));
        self.alarm.set_for_work(next, &self.partition.lease_guard);
    }

    fn read_clocks(&mut self) {
        self.partition.now = Now::read(&self.partition.lease_guard);
        if self.phase == Phase::Serving && self.stop_signal.is_stopping() {
            self.phase = Phase::Finishing;
        }
    }

    fn admit(&self, delivery: &Delivery) -> Result<(), CallError> {
        // Calls are still accepted while effects are finishing, because there is no next primary yet.
        if self.phase == Phase::Finishing
            && delivery.message == CALL
            && !self.partition.slot.admits_during_stop(&self.partition.supervised, delivery)
            && !self.effects.are_running()
        {
            return Err(CallError::Fenced { changed: false });
        }
        let Partition { slot, lease_guard, now, .. } = &self.partition;
        slot.admit(lease_guard, delivery, now.instant >= delivery.deadline, now.lease)
    }

    fn may_begin_timers(&self) -> bool {
        self.may_begin_work() && !self.partition.lease_guard.restore_pause().holds_work()
    }

    /// Returns whether handlers without a caller may start. An operator's pause affects only timers and reminders.
    fn may_begin_work(&self) -> bool {
        // A stop that waits for effects holds no other entity up.
        (self.phase != Phase::Finishing || self.effects.are_running())
            && !self.schedule.is_paused(self.partition.now.instant)
            && self.partition.slot.is_open()
            && self.partition.lease_guard.allows_timers_at(self.partition.now.lease)
    }
}
