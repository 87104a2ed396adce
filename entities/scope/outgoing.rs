//! The messages and events of a running handler. They become part of its log entry, or are dropped with its other changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tumen_core::UnixMillis;
use tumen_core::entities::handlers::origin::Origin;
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::messages::{
    DurableMessage, Fill, MESSAGE_LEN_MAX, MessageLocation, SENT_AT_ONCE_MAX,
};
use tumen_core::entities::watches::events::{EVENT_LEN_MAX, new_collection};
use tumen_core::partitions::reject_reason::{BACKLOG_FULL, RejectReason, invalid};
use tumen_core::partitions::request::CallError;
use tumen_core::table::{CollectionId, Row};
use tumen_core::trace_context::TraceContext;
use tumen_core::wire::stable_hash;

use super::EntityScope;
pub use super::effects::CancelledEffect;
pub(crate) use super::effects::drop_cancelled_results;
use crate::decisions::delayed::DelayedShares;
use crate::decisions::ledger::Ledger;
use crate::decisions::outbox::Outbox;
use crate::per_node::message_budget::MessageBudget;
use tumen_actors::call_chain;
use tumen_actors::clock::random_u128;
use tumen_actors::table::Table;

/// Maximum length of one handler's messages and events together, in bytes. They share one log entry with its state.
const OUTGOING_LEN_MAX: usize = 4 << 20;

/// The stored messages against which handlers check their limits. Only the partition's worker changes them.
#[derive(Clone, Debug)]
pub(crate) struct SharedMessages(Arc<OutgoingMessages>);

#[derive(Debug, Default)]
struct OutgoingMessages {
    budget: Arc<MessageBudget>,
    outbox: Mutex<Outbox>,
    effects: Mutex<Ledger>,
    delayed: Mutex<DelayedShares>,
    /// [`Inboxes::full`](tumen_core::entities::messages::Inboxes::full), as of the last report.
    full_inboxes: Mutex<BTreeMap<String, Fill>>,
}

impl SharedMessages {
    pub(crate) fn new(budget: &Arc<MessageBudget>) -> Self {
        Self(Arc::new(OutgoingMessages { budget: Arc::clone(budget), ..OutgoingMessages::default() }))
    }

    /// Returns the same message, wrapped so that it is charged to the node's budget for as long as it exists.
    pub(crate) fn charge(&self, message: Bytes) -> Bytes {
        self.0.budget.charge(message)
    }

    /// Checks that the node has memory for another message with this sender and name.
    pub(crate) fn check_budget(&self, sender: &str, name: &str, is_draining: bool) -> Result<(), CallError> {
        let used = self.0.budget.use_by(sender, name);
        let has_capacity = if is_draining { used.has_capacity_to_drain() } else { used.has_capacity() };
        if has_capacity {
            return Ok(());
        }
        Err(RejectReason::BacklogFull.error(format!(
            "{BACKLOG_FULL}: those of this sender, or those named {name}, have used up their share of the node's memory; nothing changed; retry later, and see `tumen messages status`"
        )))
    }

    pub(crate) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.0.outbox.lock()
    }

    pub(crate) fn effects(&self) -> MutexGuard<'_, Ledger> {
        self.0.effects.lock()
    }

    pub(crate) fn delayed(&self) -> MutexGuard<'_, DelayedShares> {
        self.0.delayed.lock()
    }

    pub(crate) fn full_inboxes(&self) -> MutexGuard<'_, BTreeMap<String, Fill>> {
        self.0.full_inboxes.lock()
    }

    /// Checks that an entity may have `len` more bytes of delayed messages.
    pub(crate) fn check_delayed(&self, table: &Table, entity: &str, len: usize) -> Result<(), CallError> {
        let used = table.read().messages_len(MessageLocation::DELAYED);
        if self.delayed().has_capacity(entity, len, used) {
            return Ok(());
        }
        Err(RejectReason::BacklogFull.error(format!(
            "{BACKLOG_FULL}: {entity:?} has used up its share of the delayed ones; nothing changed; retry later, and see `tumen messages delayed`"
        )))
    }
}

/// The messages and events that a handler has produced so far.
#[derive(Debug)]
pub struct Outgoing {
    pub(crate) messages: SharedMessages,
    /// Hash of the name of the sent message that the current handler is consuming.
    taken: Option<u64>,
    /// The stored work for which the present handler runs, if the program has effects.
    pub(super) origin: Option<Box<Origin>>,
    /// The stored entity's collection with the origins of its reminders.
    pub(crate) origins: Option<CollectionId>,
    /// True if the ids of messages and effects are derived from the origin. Otherwise they are random.
    derives_ids: bool,
    /// See [`EntityScope::incarnation`].
    pub(crate) incarnation: Option<CollectionId>,
    /// `None` until the handler produces something, because most handlers produce nothing.
    pub(crate) produced: Option<Box<Produced>>,
}

#[derive(Debug, Default)]
pub(crate) struct Produced {
    pub(crate) sent_messages: Vec<(MessageLocation, Bytes)>,
    pub(crate) events: Vec<Bytes>,
    /// Number of events that the entity keeps.
    pub(crate) events_kept: u32,
    /// True if an effect will send its result to the entity.
    pub(crate) awaits_result: bool,
    /// Items for the collection of origins.
    pub(crate) origins: Vec<Row>,
    /// Keeps the effects that the handler has cancelled from starting.
    pub(super) claim: Option<Arc<()>>,
    len: usize,
}

impl Outgoing {
    pub(crate) const fn new(messages: SharedMessages, derives_ids: bool) -> Self {
        Self {
            messages,
            origin: None,
            origins: None,
            derives_ids,
            taken: None,
            incarnation: None,
            produced: None,
        }
    }

    pub(crate) fn empty_copy(&self) -> Self {
        Self { messages: self.messages.clone(), produced: None, origin: self.origin.clone(), ..*self }
    }

    /// Returns the entity's incarnation. A new one is stored if the handler succeeds.
    pub(crate) fn incarnate(&mut self) -> CollectionId {
        *self.incarnation.get_or_insert_with(|| new_collection(random_u128()))
    }

    /// Prepares for a handler, which may be consuming a sent message. `origin` is called only if it is needed.
    pub(crate) fn begin(&mut self, message: Option<&[u8]>, origin: impl FnOnce() -> Option<Origin>) {
        self.origin = if self.derives_ids { origin().map(Box::new) } else { None };
        self.taken =
            message.and_then(DurableMessage::decode).map(|message| stable_hash(message.name.as_bytes()));
    }

    /// Returns the id for a message that the current handler sends.
    fn next_id(&mut self, posted: &Posted<'_>, parameters: &dyn Fn() -> Option<u64>) -> u128 {
        let origin = self.origin.as_mut();
        let derived =
            origin.and_then(|origin| Some(origin.next_message_id(posted.name, posted.to, parameters()?)));
        derived.unwrap_or_else(random_u128)
    }

    /// The fullest backlog to which the current handler may add. The handler of a sent message may add to a fuller
    /// backlog than the handler of a call, so that backlogs can drain into each other.
    pub(super) const fn allowed(&self) -> Fill {
        if self.taken.is_some() { Fill::Full } else { Fill::Open }
    }

    /// Checks that the node has memory for a message. A message that only forwards the message being handled needs no
    /// extra memory.
    pub(super) fn check_budget(&self, sender: &str, name: &str) -> Result<(), CallError> {
        let is_first = self.produced.as_ref().is_none_or(|produced| produced.sent_messages.is_empty());
        if is_first && self.taken.is_some_and(|taken| taken == stable_hash(name.as_bytes())) {
            return Ok(());
        }
        self.messages.check_budget(sender, name, self.taken.is_some())
    }

    /// Length of all that the handler has produced, in bytes.
    pub(super) fn produced_len(&self) -> usize {
        self.produced.as_ref().map_or(0, |produced| produced.len)
    }

    /// Checks that the handler may produce `len` more bytes, and returns the collection to add them to.
    fn reserve(&mut self, len: usize) -> Result<&mut Produced, CallError> {
        let produced = self.produced.get_or_insert_default();
        if produced.len + len > OUTGOING_LEN_MAX {
            return Err(too_much());
        }
        produced.len += len;
        Ok(produced)
    }

    pub(super) fn add_durable_message(
        &mut self,
        location: MessageLocation,
        message: Bytes,
    ) -> Result<(), CallError> {
        if self.produced.as_ref().is_some_and(|produced| produced.sent_messages.len() >= SENT_AT_ONCE_MAX) {
            return Err(too_much());
        }
        self.reserve(message.len())?.sent_messages.push((location, message));
        Ok(())
    }
}

fn too_much() -> CallError {
    invalid(format!(
        "a handler may send {SENT_AT_ONCE_MAX} messages, with {OUTGOING_LEN_MAX} bytes of messages and events in all; \
         nothing changed; continue in a message to the entity itself"
    ))
}

impl EntityScope {
    /// Adds a message for an entity in the partition with the index `target`. `parameters` is as in
    /// [`Self::next_effect_id`].
    ///
    /// # Errors
    /// The message exceeds a limit, or its backlog is full. It was not added.
    pub fn send(
        &mut self,
        target: u32,
        posted: &Posted<'_>,
        parameters: &dyn Fn() -> Option<u64>,
    ) -> Result<(), CallError> {
        if posted.delay.is_zero()
            && self.outgoing.messages.outbox().fill(target, posted.to) > self.outgoing.allowed()
        {
            return Err(backlog_full(posted.to));
        }

        let trace = call_chain::current_trace();
        let id = self.outgoing.next_id(posted, parameters);
        let (due, message) = seal(posted, Some(id), &self.id, self.clock.unix(), trace.as_ref(), "")?;
        if due.is_some() {
            self.outgoing.messages.check_delayed(
                &self.table,
                &self.id,
                self.outgoing.produced_len() + message.len(),
            )?;
        } else {
            self.outgoing.check_budget(&self.id, posted.name)?;
        }
        self.outgoing.add_durable_message(
            due.map_or(MessageLocation::Outbox(target), MessageLocation::Delayed),
            message,
        )
    }

    /// Returns the id for an effect of the current handler. If the handler has an [`Origin`], `parameters` is called to
    /// get the fingerprint of the effect's parameters.
    pub fn next_effect_id(&mut self, name: &str, parameters: &dyn Fn() -> Option<u64>) -> u128 {
        let derived =
            self.outgoing.origin.as_mut().and_then(|origin| Some(origin.next_effect(name, parameters()?)));
        derived.unwrap_or_else(random_u128)
    }

    /// Distinguishes this entity from earlier and later entities with the same id. It exists once the entity has
    /// emitted an event or awaited an effect. The value is the random id of the entity's collection of events, which
    /// every version keeps, backs up, and deletes with the entity.
    pub const fn incarnation(&self) -> Option<CollectionId> {
        self.outgoing.incarnation
    }

    /// Adds an encoded event. The entity keeps its last `kept` events.
    ///
    /// # Errors
    /// The event exceeds a limit. It was not added.
    pub fn emit(&mut self, event: Bytes, kept: u32) -> Result<(), CallError> {
        let count = self.outgoing.produced.as_ref().map_or(0, |produced| produced.events.len());
        let reason = if event.len() > EVENT_LEN_MAX {
            format!(
                "an event has at most {EVENT_LEN_MAX} bytes, this one has {}; nothing changed",
                event.len()
            )
        } else if count >= kept as usize {
            // `events::append` deletes only stored events, so those of one handler must all be kept.
            format!(
                "a handler may emit as many events as its entity keeps: {kept} (EVENTS_KEPT); nothing changed"
            )
        } else {
            // Add the row overhead, which matters for short events.
            let produced = self.outgoing.reserve(event.len() + 32)?;
            produced.events_kept = kept;
            produced.events.push(event);
            return Ok(());
        };
        Err(invalid(reason))
    }
}

/// Encodes a message for storage. Also returns its due time, if it is delayed.
pub(crate) fn seal(
    &Posted { to, message, name, delay, body }: &Posted<'_>,
    id: Option<u128>,
    from: &str,
    now: UnixMillis,
    trace: Option<&TraceContext>,
    cause: &str,
) -> Result<(Option<UnixMillis>, Bytes), CallError> {
    if body.len() > MESSAGE_LEN_MAX {
        return Err(invalid(format!(
            "a sent message has at most {MESSAGE_LEN_MAX} bytes, this one has {}; nothing changed",
            body.len()
        )));
    }
    let due = (!delay.is_zero()).then(|| after(now, delay));
    let since = due.unwrap_or(now);
    let trace = &DurableMessage::trace_text(trace);
    Ok((
        due,
        DurableMessage {
            to,
            from,
            message,
            name,
            since,
            trace,
            rejection: "",
            cause,
            body,
            id,
            attempts: &[],
        }
        .encode(),
    ))
}

/// Rounds up, because `now` is rounded down and a message must not come early.
pub(crate) fn after(now: UnixMillis, delay: Duration) -> UnixMillis {
    UnixMillis(now.0.saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)).saturating_add(1))
}

pub(crate) fn backlog_full(to: &str) -> CallError {
    RejectReason::BacklogFull.error(format!(
        "{BACKLOG_FULL}: too many wait for {to:?} or for its partition; nothing changed; retry later, and see `tumen messages failing`"
    ))
}
