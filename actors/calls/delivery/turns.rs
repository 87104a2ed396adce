//! The turn of one message at an entity, a worker, a child or a shard.
//!
//! ```text
//!  enter ─▶ mailbox ─▶ admit ─▶ gate ─▶ run ─▶ measure ─▶ reply
//!    └─ refused          └─ refused └─ refused
//! ```
//!
//! The steps are separate, because each sort of actor does its own work between them: it checks its fence, or writes its log.

mod running;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::split_id;
use tumen_core::overload::{LastResort, SLOW_FROM};
use tumen_core::partitions::request::{CallError, MessageId};

pub(crate) use self::running::{CastInput, Handlers, Permission, Request};
use super::Delivery;
use crate::caller::Caller;
use crate::calls::cast_bursts::release_receiver;
use crate::overload::backlog::{Backlog, LONG_FROM};
use crate::overload::gate::{Claim, Gate};
use crate::overload::limits::{LimitedMethod, Watch};
use crate::supervision::Watched;
use crate::usage::Limit;

/// The actor and the method that handle one message.
#[derive(Clone, Copy)]
pub(crate) struct Turn<'a> {
    /// For an entity, the worker of its partition.
    watched: &'a Watched,
    /// The type of the application's message, which a call to an entity has in its envelope.
    method: MessageId,
    entity: Option<&'a TurnEntity<'a>>,
}

/// The entity whose turn it is.
pub(crate) struct TurnEntity<'a> {
    pub(crate) id: &'a str,
    pub(crate) kind: &'a str,
    /// Empty until it is first needed. `None`: the call is still in the mailbox of the partition's worker.
    pub(crate) backlog: Option<&'a OnceLock<Arc<Backlog>>>,
}

impl Delivery {
    /// Returns the caller, if one waits with a deadline.
    #[inline]
    pub(crate) fn caller(&self) -> Option<Caller> {
        let caller =
            Caller { deadline: self.deadline, ends_handler: self.ends_with_caller, id: self.call_id };
        (!self.is_cast && !self.is_from_task).then_some(caller)
    }

    /// Counts a call that a worker or one of its entities has refused before its turn. A sender repeats a cast by itself.
    #[cold]
    pub(crate) fn count_refusal(&self, worker: &Watched) {
        if self.is_cast {
            return;
        }
        let usage = worker.overseer().usage();
        if [CALL, QUERY].contains(&self.message)
            && let Some(Envelope { id, message, .. }) = Envelope::decode(&self.body)
        {
            return usage.count_refusal(worker.actor(), Some(id), message, Limit::Actor);
        }
        usage.count_refusal(worker.actor(), None, self.message, Limit::Actor);
    }

    /// Returns whether the message has to [enter](Self::enter) this backlog. The call of a permit's holder always does, because
    /// the actor may be waiting for that permit.
    #[inline]
    pub(crate) fn must_enter(&self, backlog: &Backlog) -> bool {
        backlog.is_measured() || self.callers.holders() > 0
    }

    /// The message arrives. An error refuses it, which only happens if `sheds` returns true.
    #[inline]
    pub(crate) fn enter(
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
    pub(crate) const fn new(watched: &'a Watched, method: MessageId) -> Self {
        Self { watched, method, entity: None }
    }

    /// Makes it the turn of one of the worker's entities.
    #[inline]
    pub(crate) const fn of_entity(self, entity: &'a TurnEntity<'a>) -> Self {
        Self { entity: Some(entity), ..self }
    }

    /// The message is next. After an error its handler must not run.
    #[inline]
    pub(crate) fn admit(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let overseer = self.watched.overseer();
        if delivery.turn.is_none()
            && self.measured_backlog().is_none()
            && !overseer.callers().has_ending_methods()
            && !overseer.limits().last_resorts().may_watch(self.method)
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

    /// Returns an error if the method ends with its caller, and that has gone.
    fn check_caller(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let callers = self.watched.overseer().callers();
        delivery.ends_with_caller = callers.ends_with_caller(self.method);
        if delivery.ends_with_caller
            && delivery.caller().is_some_and(|it| delivery.is_abandoned() || callers.is_gone(it))
        {
            return Err(CallError::Timeout { maybe_applied: false });
        }
        Ok(())
    }

    /// Ends the wait in one queue. Returns an error if the handler would end too late.
    pub(crate) fn leave_queue(self, delivery: &mut Delivery) -> Result<(), CallError> {
        if delivery.turn.is_none() && delivery.caller().is_some() {
            delivery.turn = self.measured_backlog().map(|backlog| {
                backlog.uncounted(self.method, delivery.arrived_at, delivery.deadline, &delivery.callers)
            });
        }
        let Some(place) = &mut delivery.turn else { return Ok(()) };

        let cost = place.begin(&|| self.sheds());
        if cost.inspect_err(|refusal| self.note_refusal(refusal))? >= LONG_FROM {
            // The task that passes on the last reply would wait for a handler that computes.
            release_receiver(&Handle::current());
        }
        Ok(())
    }

    /// Returns an error if the method's calls keep timing out, and the node runs as many of them as it allows.
    fn check_last_resort(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let last_resorts = self.watched.overseer().limits().last_resorts();
        if last_resorts.may_watch(self.method) && delivery.caller().is_some() && self.sheds() {
            let watch = last_resorts.enter(self.kind(), self.method, &delivery.callers);
            delivery.watch = Some(Box::new(watch.inspect_err(|_| self.record_refusal(Limit::Node))?));
        }
        Ok(())
    }

    /// Returns the gate of a handler that needs a permit, or that may be refused on full threads.
    #[inline]
    pub(crate) fn gate(self, delivery: &Delivery) -> Option<Box<Gate>> {
        let overseer = self.watched.overseer();
        let method = overseer.limits().of_method(self.method);
        if method.is_none() && !overseer.threads().are_full() {
            return None;
        }
        self.create_gate(delivery, method)
    }

    /// The same for a cast or a sent message without a delivery. A worker's cast may have a key.
    #[inline]
    pub(crate) fn gate_without_caller(self, key: Option<&[u8]>) -> Option<Box<Gate>> {
        let method = self.watched.overseer().limits().of_method(self.method)?;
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

    /// The message is not handled. Records that if the reason is the actor's load.
    #[cold]
    pub(crate) fn note_refusal(self, refusal: &CallError) {
        if matches!(refusal, CallError::Overloaded | CallError::Timeout { .. }) {
            self.record_refusal(Limit::Actor);
        }
    }

    /// This limit has refused the message.
    #[cold]
    pub(crate) fn record_refusal(self, limit: Limit) {
        let entity = self.entity.map(|entity| entity.id);
        self.watched.overseer().record_refusal(self.watched.actor(), entity, self.method, limit);
    }

    /// Its gate has refused the call.
    #[cold]
    pub(crate) fn handle_refused_at_gate(self, delivery: &mut Delivery) {
        self.record_refusal(Limit::Node);
        if let Some(mut place) = delivery.turn.take() {
            place.end(true);
        }
    }

    /// The handler has ended, after about this time. Handlers that never wait may share one reading of the clock, and report zero.
    #[inline]
    pub(crate) fn measure(self, delivery: &mut Delivery, took: Duration) {
        if delivery.turn.is_some() || delivery.watch.is_some() || took >= SLOW_FROM {
            self.measure_slow(delivery, took);
        }
    }

    /// Records the duration of a handler for the admission of later calls.
    #[inline(never)]
    pub(crate) fn measure_slow(self, delivery: &mut Delivery, took: Duration) {
        let watch = delivery.watch.take();
        let place = delivery.turn.take();
        if delivery.caller().is_none() || delivery.is_refused {
            return;
        }

        self.record_outcome(watch.as_deref(), took, delivery.deadline);
        if let Some(mut place) = place {
            place.end(false);
        } else if took >= SLOW_FROM && (self.entity.is_some() || !self.watched.actor().is_built_in()) {
            self.backlog().record(self.method, took);
        }
    }

    /// Tells the last resort whether a handler has ended in time. It leaves alone what is declared, tumen's own methods,
    /// and what full threads already shed.
    fn record_outcome(self, watch: Option<&Watch>, took: Duration, deadline: Instant) {
        let overseer = self.watched.overseer();
        let limits = overseer.limits();
        let late_by = deadline.elapsed();
        if (limits.last_resorts().may_watch(self.method) || LastResort::is_far_too_late(took, late_by))
            && limits.of_method(self.method).is_none()
            && overseer.is_application_method(self.method)
            && self.sheds()
            && !overseer.threads().explain_delay(self.method, late_by)
        {
            limits.last_resorts().record(self.kind(), self.method, watch, took, late_by);
        }
    }

    fn sheds(self) -> bool {
        self.watched.overseer().sheds(self.kind())
    }

    /// Returns the key of an entity, the name of a child, or else the key of a worker's message.
    fn key<'k>(self, of_message: Option<&'k [u8]>) -> Option<&'k str>
    where
        'a: 'k,
    {
        match self.entity {
            Some(entity) => split_id(entity.id).map(|(_, key)| key),
            None => self.watched.key().or_else(|| str::from_utf8(of_message?).ok()),
        }
    }

    fn kind(self) -> &'a str {
        match self.entity {
            Some(entity) => entity.kind,
            None => &self.watched.actor().kind,
        }
    }

    fn backlog(self) -> &'a Arc<Backlog> {
        let own = self.entity.and_then(|entity| entity.backlog);
        own.map_or(self.watched.backlog(), |own| own.get_or_init(Arc::default))
    }

    #[inline]
    fn measured_backlog(self) -> Option<&'a Arc<Backlog>> {
        let own = self.entity.and_then(|entity| entity.backlog);
        own.map_or(Some(self.watched.backlog()), OnceLock::get).filter(|backlog| backlog.is_measured())
    }
}
