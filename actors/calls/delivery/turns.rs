//! Admission control and measurement for one message, shared by entities, workers, children and shards. The handling of
//! one message is called a *turn*.
//!
//! ```text
//!  enter ─▶ mailbox ─▶ admit ─▶ gate ─▶ run ─▶ measure ─▶ reply
//!    └─ shed             └─ shed    └─ shed
//! ```
//!
//! The steps are separate functions, because each type of actor does its own work between them, such as checking its
//! fence or writing its log.

mod running;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::split_id;
use tumen_core::overload::{LastResort, SLOW_FROM};
use tumen_core::partitions::request::{CallError, MessageId};

pub(crate) use self::running::{CastInput, Casts, Handlers, Permission, Request};
use super::Delivery;
use crate::caller::Caller;
use crate::calls::cast_bursts::release_receiver;
use crate::overload::backlog::{Backlog, LONG_FROM};
use crate::overload::gate::{Claim, Gate};
use crate::overload::limits::{LimitedMethod, Watch};
use crate::supervision::SupervisedInstance;
use crate::usage::Limit;

/// The actor and the method that handle one message.
#[derive(Clone, Copy)]
pub struct Turn<'a> {
    /// The supervised instance. For an entity, this is the worker of the entity's partition.
    supervised: &'a SupervisedInstance,
    /// The type of the application's message. A call to an entity carries this type inside its envelope.
    method: MessageId,
    entity: Option<&'a TurnEntity<'a>>,
}

/// The entity whose turn it is.
pub struct TurnEntity<'a> {
    /// The entity's kind and key.
    pub id: &'a str,
    /// The name of its kind.
    pub kind: &'a str,
    /// The entity's backlog, which is created on first use. `None` while the call is still in the mailbox of the
    /// partition's worker.
    pub backlog: Option<&'a OnceLock<Arc<Backlog>>>,
}

impl Delivery {
    /// Returns the caller, if one waits with a deadline.
    #[inline]
    pub fn caller(&self) -> Option<Caller> {
        let caller =
            Caller { deadline: self.deadline, ends_handler: self.ends_with_caller, id: self.call_id };
        (!self.is_cast && !self.is_from_task).then_some(caller)
    }

    /// Counts a call that a worker or one of its entities has shed before the call's turn. Casts are not counted,
    /// because the sender retries them automatically.
    #[cold]
    pub fn count_rejection(&self, worker: &SupervisedInstance) {
        if self.is_cast {
            return;
        }
        let usage = worker.actor_tracker().usage();
        if [CALL, QUERY].contains(&self.message)
            && let Some(Envelope { id, message, .. }) = Envelope::decode(&self.body)
        {
            return usage.count_rejection(worker.actor(), Some(id), message, Limit::Actor);
        }
        usage.count_rejection(worker.actor(), None, self.message, Limit::Actor);
    }

    /// Returns whether the message has to [enter](Self::enter) this backlog. A call from a handler that holds a permit
    /// always has to, because the actor may be waiting for that very permit.
    #[inline]
    pub(crate) fn must_enter(&self, backlog: &Backlog) -> bool {
        backlog.is_measured() || self.callers.holders() > 0
    }

    /// Adds an arriving message to the backlog. Returns an error if the message is shed, which happens only if `sheds`
    /// returns true.
    #[inline]
    pub fn enter(
        &mut self,
        backlog: &Arc<Backlog>,
        method: MessageId,
        sheds: impl Fn() -> bool,
    ) -> Result<(), CallError> {
        if self.must_enter(backlog) && self.caller().is_some() {
            self.turn = Some(backlog.enter(method, self.deadline, &self.callers, &sheds)?);
        }
        Ok(())
    }
}

impl<'a> Turn<'a> {
    /// Creates the turn of a worker, a child or a shard.
    #[inline]
    pub const fn new(supervised: &'a SupervisedInstance, method: MessageId) -> Self {
        Self { supervised, method, entity: None }
    }

    /// Assigns the turn to one of the worker's entities.
    #[inline]
    pub const fn of_entity(self, entity: &'a TurnEntity<'a>) -> Self {
        Self { entity: Some(entity), ..self }
    }

    /// Admits the message when it reaches the front of the queue. If this returns an error, the handler must not run.
    #[inline]
    pub fn admit(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let actor_tracker = self.supervised.actor_tracker();
        if delivery.turn.is_none()
            && self.measured_backlog().is_none()
            && !actor_tracker.callers().has_ending_methods()
            && !actor_tracker.limits().last_resorts().may_watch(self.method)
        {
            return Ok(());
        }
        self.admit_checked(delivery)
    }

    #[inline(never)]
    fn admit_checked(self, delivery: &mut Delivery) -> Result<(), CallError> {
        self.check_caller(delivery)?;
        self.leave_queue(delivery)?;
        self.check_last_resort(delivery)
    }

    /// Returns an error if the caller is gone and the method has opted in to being cancelled in that case.
    fn check_caller(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let callers = self.supervised.actor_tracker().callers();
        delivery.ends_with_caller = callers.ends_with_caller(self.method);
        if delivery.ends_with_caller
            && delivery.caller().is_some_and(|it| delivery.is_abandoned() || callers.is_gone(it))
        {
            return Err(CallError::Timeout { maybe_applied: false });
        }
        Ok(())
    }

    /// Removes the message from the backlog. Returns an error if the handler would finish after the deadline.
    pub fn leave_queue(self, delivery: &mut Delivery) -> Result<(), CallError> {
        if delivery.turn.is_none() && delivery.caller().is_some() {
            delivery.turn = self.measured_backlog().map(|backlog| {
                backlog.uncounted(self.method, delivery.arrived_at, delivery.deadline, &delivery.callers)
            });
        }
        let Some(place) = &mut delivery.turn else { return Ok(()) };

        let cost = place.begin(&|| self.sheds());
        if cost.inspect_err(|rejection| self.note_rejection(rejection))? >= LONG_FROM {
            // The task that forwards the previous reply would otherwise wait on this thread until the long handler is
            // done.
            release_receiver(&Handle::current());
        }
        Ok(())
    }

    /// Returns an error if calls to this method keep timing out, and the node already runs as many of them as it
    /// allows.
    fn check_last_resort(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let last_resorts = self.supervised.actor_tracker().limits().last_resorts();
        if last_resorts.may_watch(self.method) && delivery.caller().is_some() && self.sheds() {
            let watch = last_resorts.enter(self.kind(), self.method, &delivery.callers);
            delivery.watch = Some(Box::new(watch.inspect_err(|_| self.record_rejection(Limit::Node))?));
        }
        Ok(())
    }

    /// Returns a gate if the handler needs a permit, or may be shed while the threads are saturated.
    #[inline]
    pub fn gate(self, delivery: &Delivery) -> Option<Box<Gate>> {
        let actor_tracker = self.supervised.actor_tracker();
        let method = actor_tracker.limits().of_method(self.method);
        if method.is_none() && !actor_tracker.threads().are_full() {
            return None;
        }
        self.create_gate(delivery, method)
    }

    /// Like `gate`, for a cast or a sent message that has no `Delivery`. A cast to a worker may have a key.
    #[inline]
    pub fn gate_without_caller(self, key: Option<&[u8]>) -> Option<Box<Gate>> {
        let method = self.supervised.actor_tracker().limits().of_method(self.method)?;
        Some(Gate::of_claim(Claim::without_caller(&method.limit, self.key(key), self.backlog())))
    }

    #[inline(never)]
    fn create_gate(self, delivery: &Delivery, method: Option<&Arc<LimitedMethod>>) -> Option<Box<Gate>> {
        let key = delivery.key.as_ref().map(|key| &key[..]);
        let Some(caller) = delivery.caller() else { return self.gate_without_caller(key) };
        let claim =
            method.map(|method| Claim::of_call(method, self.key(key), &delivery.callers, self.backlog()));
        Some(Gate::of_call(caller, self.sheds(), claim))
    }

    /// Records that the message was rejected, if the reason is the actor's load.
    #[cold]
    pub fn note_rejection(self, rejection: &CallError) {
        if matches!(rejection, CallError::Overloaded | CallError::Timeout { .. }) {
            self.record_rejection(Limit::Actor);
        }
    }

    /// Records that `limit` has shed the message.
    #[cold]
    pub fn record_rejection(self, limit: Limit) {
        let entity = self.entity.map(|entity| entity.id);
        self.supervised.actor_tracker().record_rejection(self.supervised.actor(), entity, self.method, limit);
    }

    /// Records that the call was shed at its gate.
    #[cold]
    pub fn handle_rejected_at_gate(self, delivery: &mut Delivery) {
        self.record_rejection(Limit::Node);
        if let Some(mut place) = delivery.turn.take() {
            place.end(true);
        }
    }

    /// Records that the handler has finished after about `took`. Handlers that never wait may share one clock reading,
    /// and report zero.
    #[inline]
    pub fn measure(self, delivery: &mut Delivery, took: Duration) {
        if delivery.turn.is_some() || delivery.watch.is_some() || took >= SLOW_FROM {
            self.measure_slow(delivery, took);
        }
    }

    /// Records the duration of a handler for the admission of later calls.
    #[inline(never)]
    pub(crate) fn measure_slow(self, delivery: &mut Delivery, took: Duration) {
        let watch = delivery.watch.take();
        let place = delivery.turn.take();
        if delivery.caller().is_none() || delivery.is_rejected {
            return;
        }

        self.record_outcome(watch.as_deref(), took, delivery.deadline);
        if let Some(mut place) = place {
            place.end(false);
        } else if took >= SLOW_FROM && (self.entity.is_some() || !self.supervised.actor().is_built_in()) {
            self.backlog().record(self.method, took);
        }
    }

    /// Tells the last-resort limiter whether a handler finished in time. Skips methods with a declared limit, tumen's
    /// own methods, and delays that saturated threads explain.
    fn record_outcome(self, watch: Option<&Watch>, took: Duration, deadline: Instant) {
        let actor_tracker = self.supervised.actor_tracker();
        let limits = actor_tracker.limits();
        let late_by = deadline.elapsed();
        if (limits.last_resorts().may_watch(self.method) || LastResort::is_far_too_late(took, late_by))
            && limits.of_method(self.method).is_none()
            && actor_tracker.is_application_method(self.method)
            && self.sheds()
            && !actor_tracker.threads().explain_delay(self.method, late_by)
        {
            limits.last_resorts().record(self.kind(), self.method, watch, took, late_by);
        }
    }

    fn sheds(self) -> bool {
        self.supervised.actor_tracker().sheds(self.kind())
    }

    /// Returns the key of an entity, the name of a child, or else the key of a worker's message.
    fn key<'k>(self, of_message: Option<&'k [u8]>) -> Option<&'k str>
    where
        'a: 'k,
    {
        match self.entity {
            Some(entity) => split_id(entity.id).map(|(_, key)| key),
            None => self.supervised.key().or_else(|| str::from_utf8(of_message?).ok()),
        }
    }

    fn kind(self) -> &'a str {
        match self.entity {
            Some(entity) => entity.kind,
            None => &self.supervised.actor().kind,
        }
    }

    fn backlog(self) -> &'a Arc<Backlog> {
        let own = self.entity.and_then(|entity| entity.backlog);
        own.map_or(self.supervised.backlog(), |own| own.get_or_init(Arc::default))
    }

    #[inline]
    fn measured_backlog(self) -> Option<&'a Arc<Backlog>> {
        let own = self.entity.and_then(|entity| entity.backlog);
        own.map_or(Some(self.supervised.backlog()), OnceLock::get).filter(|backlog| backlog.is_measured())
    }
}
