//! The turn of one message at an entity, a worker, a child or a shard.
//!
//! ```text
//!  enter ─▶ mailbox ─▶ admit ─▶ run ─▶ measure ─▶ reply
//!    └─ refused          └─ refused
//! ```
//!
//! The steps are separate, because each sort of actor does its own work between them: it checks its fence, or writes its log.

mod running;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tumen_core::admission::{COUNTED_FROM, SLOW_FROM};
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::partitions::request::{CallError, MessageId};

pub(crate) use self::running::{Handlers, Permission};
use super::Delivery;
use crate::backlog::{Backlog, LONG_FROM};
use crate::caller::Caller;
use crate::calls::inbox::release_receiver;
use crate::crowds::CrowdKey;
use crate::gate::Gate;
use crate::supervision::{Overseer, Watched};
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
    /// Empty until one of its calls was slow. `None`: the call is still in the mailbox of the partition's worker.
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

    /// Returns the gate of a call whose handler may have to wait on a full node.
    #[inline]
    pub(crate) fn gate(&self, overseer: &Overseer) -> Option<Box<Gate>> {
        let hold = self.permit.as_ref().and_then(|permit| permit.hold.as_ref());
        if hold.is_none() && !overseer.threads().are_full() {
            return None;
        }
        Some(Gate::of_call(self.caller()?, hold.cloned()))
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

    /// The message arrives. An error refuses it.
    #[inline]
    pub(crate) fn enter(&mut self, backlog: &Arc<Backlog>, method: MessageId) -> Result<(), CallError> {
        if backlog.is_measured() && self.caller().is_some() {
            self.turn = Some(backlog.enter(method, self.deadline, self.callers.work())?);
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
            && !overseer.crowds().may_count(self.method)
        {
            return Ok(());
        }
        self.admit_checked(delivery)
    }

    #[inline(never)]
    fn admit_checked(self, delivery: &mut Delivery) -> Result<(), CallError> {
        self.check_caller(delivery)?;
        if !self.watched.overseer().sheds(self.kind()) {
            delivery.turn = None;
            return Ok(());
        }
        self.leave_queue(delivery)?;
        self.join_crowd(delivery)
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
            delivery.turn = self.measured_backlog().map(|backlog| backlog.uncounted(self.method));
        }
        let Some(place) = &mut delivery.turn else { return Ok(()) };

        let cost = place.begin(delivery.deadline, delivery.callers.work());
        if cost.inspect_err(|refusal| self.note_refusal(refusal))? >= LONG_FROM {
            // The task that passes on the last reply would wait for a handler that computes.
            release_receiver(&Handle::current());
        }
        Ok(())
    }

    /// Returns an error if the node holds as many calls of this method as can end in time.
    pub(crate) fn join_crowd(self, delivery: &mut Delivery) -> Result<(), CallError> {
        let crowds = self.watched.overseer().crowds();
        if crowds.may_count(self.method) && delivery.caller().is_some() {
            let permit = crowds.enter(self.kind(), self.method, delivery.deadline, &delivery.callers);
            delivery.permit = permit.inspect_err(|_| self.record_refusal(Limit::Node))?;
        }
        Ok(())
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

    /// The handler has ended, after about this time. Handlers that never wait may share one reading of the clock, and report zero.
    #[inline]
    pub(crate) fn measure(self, delivery: &mut Delivery, failure: Option<&CallError>, took: Duration) {
        if delivery.turn.is_some() || delivery.permit.is_some() || took >= SLOW_FROM {
            self.measure_slow(delivery, failure, took);
        }
    }

    /// Records the duration of a handler for the admission of later calls.
    #[inline(never)]
    pub(crate) fn measure_slow(self, delivery: &mut Delivery, failure: Option<&CallError>, took: Duration) {
        if delivery.caller().is_none() || !self.watched.overseer().sheds(self.kind()) {
            return;
        }

        self.leave_crowd(delivery, failure, took);
        if let Some(place) = delivery.turn.take() {
            place.record();
        } else if took >= SLOW_FROM && (self.entity.is_some() || !self.watched.actor().is_built_in()) {
            self.backlog().record(self.method, took);
        }
    }

    /// Records the duration of a handler for the node's limit of its method.
    pub(crate) fn leave_crowd(self, delivery: &mut Delivery, failure: Option<&CallError>, took: Duration) {
        let permit = delivery.permit.take();
        // Refusals at the gate would count as capacity. A handler that passes one on has another error.
        if delivery.is_refused && matches!(failure, None | Some(CallError::Overloaded)) {
            return;
        }

        let overseer = self.watched.overseer();
        if let Some(mut permit) = permit {
            permit.is_cut_short = failure.is_some_and(is_from_overload);
            permit.record();
        } else if took >= COUNTED_FROM && overseer.is_application_method(self.method) {
            let key = CrowdKey::new(self.kind(), self.method, &delivery.callers);
            overseer.crowds().record(key, took, delivery.deadline);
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

/// Returns whether a handler has failed because one of its own calls was refused.
fn is_from_overload(error: &CallError) -> bool {
    let CallError::Rejected(failure) = error else { return false };
    failure.source.as_ref().is_some_and(|source| source.code == CallError::Overloaded.code())
}
