//! Runs the [effects](tumen_core::entities::effects) of a partition. An effect doesn't activate its entity, and doesn't
//! count against the limit on concurrent handlers.
//!
//! ```text
//!  its turn ─ permits ─▶ logged ─ quorum ─▶ attempt ─┬─ result or final error ─▶ one entry replaces it by a letter to its entity
//!    ▲                                               └─ fails ─▶ logged ─▶ pause ─┐
//!    └────────────────────────────────────────────────────────────────────────────┘
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tumen_actors::alarm::{Alarm, LEASE_CHECK_EVERY};
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::overload::limits::DeclaredLimit;
use tumen_actors::supervision::StopSignal;
use tumen_actors::task;
use tumen_core::entities::effects::PREFIX;
use tumen_core::entities::messages::Number;
use tumen_core::entities::split_id;
use tumen_core::overload::Tenant;

use super::attempt::{Attempt, Ended};
use super::detachable::Detachable;
use super::detached::Detached;
use super::outcome::{self, Step};
use super::queue::{Queue, Turn};
use crate::decisions::fairness::{Rank, Tenants};
use crate::decisions::ledger::Effect;
use crate::messages::store::MessageStore;
use crate::partition::Partition;
use crate::partition::suspects::{HELD_CHECK_EVERY, Suspects};
use crate::projections::cursors;
use crate::scope::outgoing::after;

/// Number of effects that begin or are cancelled before the worker handles messages again.
const STEPS_AT_ONCE: usize = 256;
/// Interval at which paused effects check whether an operator has resumed them.
const RELEASE_CHECK_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Effects {
    /// One for each kind of the ledger, at the same index.
    queues: Vec<Queue>,
    /// The attempts for which a stop waits: those of projections, and those that found no next primary.
    running: FuturesUnordered<BoxFuture<'static, Ended>>,
    /// The other attempts.
    detachable: FuturesUnordered<Detachable>,
    /// For each attempt in these two sets, the signal of its cancellation.
    cancel_signals: BTreeMap<Number, StopSignal>,
    detached: Detached,
    /// Outcomes wait here while the log rejects them. Their effects count as running, so that they get no second
    /// outcome.
    unlogged: VecDeque<Step>,
    /// True if effects are ready, but the host or the log prevents them from starting.
    is_blocked: bool,
    /// Stops that wait until no effect runs.
    awaited_by: Vec<Arc<oneshot::Sender<()>>>,
}

impl Effects {
    /// Creates the runner. `messages` must have just been loaded.
    pub(crate) fn new(messages: &MessageStore) -> Self {
        Self { detached: Detached::inherit(messages), ..Self::default() }
    }

    pub(crate) fn handle_report(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        delivery: Delivery,
    ) {
        self.detached.handle_report(partition, messages, delivery);
    }

    /// Begins the effects that get a permit, or else leaves the permits to other partitions.
    pub(crate) fn begin(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        suspects: &Suspects,
        alarm: &mut Alarm,
        may_begin: bool,
    ) {
        let has_work = self.follow_ledger(partition, messages);
        // While the log rejects results, further effects would only produce more results that a failover would lose.
        self.is_blocked = has_work && (!may_begin || !self.unlogged.is_empty());
        if self.is_blocked || !has_work {
            return self.queues.iter_mut().for_each(Queue::stop_asking);
        }

        self.end_cancelled(partition, messages);
        for kind in 0..self.queues.len() {
            if partition.lease_guard.restore_pause().holds_effect(self.queues[kind].is_projection()) {
                alarm.set_on_maintenance_timer(RELEASE_CHECK_EVERY);
                self.queues[kind].stop_asking();
                continue;
            }
            for rank in Rank::ALL {
                self.take_turns(partition, messages, suspects, alarm, kind, rank);
            }
        }
    }

    /// Adds queues for new kinds, and resumes effects whose retry delay is over. Returns whether an effect may be
    /// ready.
    fn follow_ledger(&mut self, partition: &Partition, messages: &MessageStore) -> bool {
        let mut ledger = messages.shared.effects();
        while let Some((entity_kind, name)) = ledger.kind(self.queues.len()) {
            let queue = Queue::new(partition.records.kinds(), entity_kind, name);
            let limit = queue.limit(partition.supervised.actor_tracker().limits());
            let tenants = limit.map(|limit| Arc::clone(limit) as Arc<dyn Tenants>);
            ledger.set_policy(self.queues.len(), &queue.policy(), tenants);
            self.queues.push(queue);
        }
        if ledger.next_at().is_some() {
            ledger.handle_time(partition.unix());
        }
        ledger.has_work()
    }

    fn end_cancelled(&mut self, partition: &Partition, messages: &MessageStore) {
        for _ in 0..STEPS_AT_ONCE {
            let Some(effect) = messages.shared.effects().next_cancelled().cloned() else { break };
            messages.shared.effects().set_running(effect.number);
            let kind = self.queues[effect.kind].kind();
            self.unlogged.push_back(outcome::of_cancellation(partition, messages, kind, &effect));
        }
        self.unlogged.extend(messages.shared.effects().spent().take(STEPS_AT_ONCE).map(Step::removing));
    }

    fn take_turns(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        suspects: &Suspects,
        alarm: &Alarm,
        kind: usize,
        rank: Rank,
    ) {
        for _ in 0..STEPS_AT_ONCE {
            let queue = &mut self.queues[kind];
            let limits = partition.supervised.actor_tracker().limits();
            let polled =
                queue.poll_turn(&mut messages.shared.effects(), kind, rank, limits, &alarm.context());
            let Poll::Ready((effect, turn)) = polled else { return };

            // An attempt that finishes in place would prolong the node's shutdown, or be aborted by it.
            let is_too_late =
                queue.policy().finishes_in_place && partition.records.kinds().per_node.in_place.is_stopping();
            if is_too_late || effect.is_claimed() || suspects.holds_message(&effect.sent_message()) {
                messages.shared.effects().pause(effect.number, after(partition.unix(), HELD_CHECK_EVERY));
                continue;
            }

            messages.shared.effects().set_running(effect.number);
            match turn {
                Some(turn) => self.begin_attempt(partition, messages, turn, effect),
                None => self.unlogged.push_back(outcome::of_unknown_kind(partition, messages, &effect)),
            }
        }
        alarm.wake();
    }

    fn begin_attempt(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        turn: Turn,
        effect: Effect,
    ) {
        if effect.progress.attempts >= turn.kind.policy.attempts {
            return self.unlogged.push_back(outcome::of_exhaustion(partition, messages, &turn.kind, &effect));
        }

        let reader = cursors::reader_of(partition, &effect);
        // This mark makes a restore require confirmation before it drops messages, even if none is waiting at that
        // moment.
        let needs_mark = !messages.marks().has_sent;
        let is_counted =
            needs_mark || reader.as_ref().is_none_or(|it| cursors::needs_count(&effect, &it.cursor));
        if is_counted {
            let mut moves = outcome::of_beginning(partition, &turn.kind, &effect);
            moves.marks.has_sent = needs_mark;
            if messages.log_moves(partition, moves, PREFIX).is_err() {
                return self.unlogged.push_back(outcome::of_false_start(partition, &effect));
            }
        }

        let attempt = Attempt { turn, effect, cancelled: StopSignal::default() };
        self.cancel_signals.insert(attempt.effect.number, attempt.cancelled.clone());
        if let Some(reader) = reader {
            self.running
                .push(attempt.project(reader, is_counted, partition, messages.shared.clone()).boxed());
        } else {
            self.detachable.push(Detachable::new(attempt, partition));
        }
    }

    /// Continues the attempts, and logs the outcomes.
    pub(crate) fn advance(&mut self, partition: &Partition, messages: &mut MessageStore, alarm: &mut Alarm) {
        self.signal_cancellations(partition, messages);
        while let Poll::Ready(Some(ended)) = self.detachable.poll_next_unpin(&mut alarm.context()) {
            self.handle_ended(partition, messages, ended);
        }
        if !self.detachable.is_empty() && partition.supervised.stop_signal().is_stopping() {
            self.detach(partition, messages);
        }
        while let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(&mut alarm.context()) {
            self.handle_ended(partition, messages, ended);
        }
        alarm.set(self.detached.handle_time(partition, messages, &mut self.unlogged));

        while !self.unlogged.is_empty() {
            if !outcome::log_first(&mut self.unlogged, partition, messages) {
                return alarm.set_on_maintenance_timer(LEASE_CHECK_EVERY);
            }
            // The entity's next effect may have its turn now.
            alarm.wake();
        }

        // The function returns early while a result is unlogged, so a stop also waits for results to be logged (O16).
        if !self.are_running() {
            self.awaited_by.clear();
        }
    }

    /// Tells attempts of their cancellation once a write quorum has it, because they may act on it outside the cluster.
    fn signal_cancellations(&mut self, partition: &Partition, messages: &mut MessageStore) {
        let cancelled = messages.shared.effects().take_cancelled_attempts();
        for number in cancelled {
            self.detached.cancel(messages, number);
            if let Some(signal) = self.cancel_signals.remove(&number)
                && let Ok(Some((_, reached))) = partition.log.wait_for_quorum(None)
            {
                task::spawn(async move {
                    if reached.await.is_ok() {
                        signal.request();
                    }
                });
            }
        }
    }

    fn handle_ended(&mut self, partition: &Partition, messages: &MessageStore, ended: Ended) {
        let Ended { attempt: Attempt { turn, effect, .. }, end } = ended;
        self.cancel_signals.remove(&effect.number);
        self.unlogged.extend(outcome::of_attempt(partition, messages, Some(&*turn.kind), &effect, end));
    }

    /// Called when the partition stops on this node. Its attempts keep running, and every later primary waits for them (O21).
    fn detach(&mut self, partition: &Partition, messages: &mut MessageStore) {
        for attempt in std::mem::take(&mut self.detachable) {
            let number = attempt.id.number;
            let may_detach = !partition.supervised.is_replaced()
                && (partition.slot.is_moving() || attempt.finishes_in_place());
            let effect = messages.shared.effects().get(number).filter(|_| may_detach).cloned();
            if let Some(effect) = effect
                && messages.log_moves(partition, outcome::of_detachment(partition, &effect), PREFIX).is_ok()
            {
                self.cancel_signals.remove(&number);
                self.detached.add(number);
                attempt.detach(partition, &effect);
            } else {
                tracing::debug!(%number, may_detach, "attempt of an effect stops with its partition");
                self.running.push(attempt.into_stopping());
            }
        }
    }

    /// Keeps `done` alive until the effects for which a stop waits have finished and are logged.
    pub(crate) fn finish(&mut self, done: &Arc<oneshot::Sender<()>>) {
        if self.are_running() {
            self.awaited_by.push(Arc::clone(done));
        }
    }

    pub(crate) fn are_running(&self) -> bool {
        !self.running.is_empty() || !self.detachable.is_empty() || !self.unlogged.is_empty()
    }

    /// Returns true if effects are waiting only for the host's permission. Nothing else would trigger the alarm for
    /// them.
    pub(crate) fn are_due(&self) -> bool {
        self.is_blocked && self.unlogged.is_empty()
    }
}

impl Tenants for DeclaredLimit {
    fn of_entity(&self, id: &str) -> Tenant {
        self.request_without_caller(split_id(id).map(|(_, key)| key)).tenant
    }
}
