//! The messages and events of a running handler. They become part of its log entry, or are dropped with its other changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tumen_core::UnixMillis;
use tumen_core::cluster::format::needs_upgrade;
use tumen_core::entities::events::{EVENT_LEN_MAX, new_collection};
use tumen_core::entities::mail::effect::queue_of;
use tumen_core::entities::mail::requests::Posted;
use tumen_core::entities::mail::{
    BACKLOG_FULL, DELAYED_LEN_MAX, Fill, Letter, MESSAGE_LEN_MAX, Outbox, SENT_AT_ONCE_MAX, Tray,
};
use tumen_core::partitions::refusal::refused;
use tumen_core::partitions::request::CallError;
use tumen_core::table::CollectionId;
use tumen_core::trace_context::TraceContext;

use super::kind::EntityScope;
use crate::call_chain;
use crate::clock::random_u128;
use crate::table::Table;

/// Maximum length of one handler's messages and events together, in bytes. They share one log entry with its state.
const POST_LEN_MAX: usize = 4 << 20;

/// A partition's outbox. Its worker changes it, and handlers check its limits.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedOutbox(Arc<Mutex<Outbox>>);

impl SharedOutbox {
    pub(super) fn lock(&self) -> MutexGuard<'_, Outbox> {
        self.0.lock()
    }
}

/// The messages and events that a handler has produced so far.
#[derive(Debug)]
pub struct Post {
    outbox: SharedOutbox,
    /// The fullest backlog to which the present handler may add.
    pub(super) allowed: Fill,
    /// See [`EntityScope::incarnation`].
    pub(super) incarnation: Option<CollectionId>,
    /// `None` until there is something, because most handlers have nothing.
    pub(super) produced: Option<Box<Produced>>,
}

#[derive(Debug, Default)]
pub(super) struct Produced {
    pub(super) letters: Vec<(Tray, Bytes)>,
    pub(super) events: Vec<Bytes>,
    /// Number of events that the entity keeps.
    pub(super) events_kept: u32,
    /// True if an effect will send its result to the entity.
    pub(super) awaits_result: bool,
    len: usize,
}

impl Post {
    pub(super) const fn new(outbox: SharedOutbox) -> Self {
        Self { outbox, allowed: Fill::Open, incarnation: None, produced: None }
    }

    pub(super) fn empty_copy(&self) -> Self {
        Self { outbox: self.outbox.clone(), produced: None, ..*self }
    }

    /// Returns the entity's incarnation. A new one is stored if the handler succeeds.
    pub(super) fn incarnate(&mut self) -> CollectionId {
        *self.incarnation.get_or_insert_with(|| new_collection(random_u128()))
    }

    /// Returns the place for something of this length.
    fn reserve(&mut self, len: usize) -> Result<&mut Produced, CallError> {
        let produced = self.produced.get_or_insert_default();
        if produced.len + len > POST_LEN_MAX {
            return Err(too_much());
        }
        produced.len += len;
        Ok(produced)
    }

    fn add_letter(&mut self, tray: Tray, letter: Bytes) -> Result<(), CallError> {
        if self.produced.as_ref().is_some_and(|produced| produced.letters.len() >= SENT_AT_ONCE_MAX) {
            return Err(too_much());
        }
        self.reserve(letter.len())?.letters.push((tray, letter));
        Ok(())
    }
}

fn too_much() -> CallError {
    refused(format!(
        "a handler may send {SENT_AT_ONCE_MAX} messages, with {POST_LEN_MAX} bytes of messages and events in all; \
         nothing changed; continue in a message to the entity itself"
    ))
}

impl EntityScope {
    /// Adds a message for an entity in the partition with the index `target`.
    ///
    /// # Errors
    /// The message exceeds a limit, or its backlog is full. It was not added.
    pub fn send(&mut self, target: u32, posted: &Posted<'_>) -> Result<(), CallError> {
        if !self.log.has_tables() {
            return Err(refused(needs_upgrade("sending a message")));
        }
        if posted.delay.is_zero() {
            self.check_backlog(target, queue_of(posted.to).unwrap_or(posted.to))?;
        }
        let trace = call_chain::current_trace();
        let (due, letter) = seal(posted, &self.id, self.clock.unix(), trace.as_ref(), &self.table)?;
        self.post.add_letter(due.map_or(Tray::Outbox(target), Tray::Delayed), letter)
    }

    fn check_backlog(&self, target: u32, receiver: &str) -> Result<(), CallError> {
        if self.post.outbox.lock().fill(target, receiver) > self.post.allowed {
            return Err(backlog_full(receiver));
        }
        Ok(())
    }

    /// Tells this entity from earlier and later ones with its id, once it has emitted an event or awaited an effect. It is the
    /// random id of its collection of events, which every version keeps, backs up, and deletes with the entity.
    pub const fn incarnation(&self) -> Option<CollectionId> {
        self.post.incarnation
    }

    /// Prepares for the result of an effect, and returns the incarnation to which it belongs.
    ///
    /// # Errors
    /// The entity's own backlog is full, or the cluster's format has no letters.
    pub fn prepare_for_result(&mut self) -> Result<CollectionId, CallError> {
        if !self.log.has_tables() {
            return Err(refused(needs_upgrade("an effect")));
        }
        // The result enters the entity's inbox without a check, so the limit has to apply here.
        self.check_backlog(self.fence.partition.index, &self.id)?;
        Ok(self.post.incarnate())
    }

    /// Records that an effect was added whose result the entity takes. The handler may then not delete the entity.
    pub fn await_result(&mut self) {
        self.post.produced.get_or_insert_default().awaits_result = true;
    }

    /// Adds an encoded event. The entity keeps its last `kept` events.
    ///
    /// # Errors
    /// The event exceeds a limit. It was not added.
    pub fn emit(&mut self, event: Bytes, kept: u32) -> Result<(), CallError> {
        let count = self.post.produced.as_ref().map_or(0, |produced| produced.events.len());
        let why = if !self.log.has_tables() {
            needs_upgrade("emitting an event")
        } else if event.len() > EVENT_LEN_MAX {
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
            // Short events count with their rows.
            let produced = self.post.reserve(event.len() + 32)?;
            produced.events_kept = kept;
            produced.events.push(event);
            return Ok(());
        };
        Err(refused(why))
    }
}

/// Creates the letter for a message. Also returns its due time, if it is delayed.
pub(super) fn seal(
    &Posted { to, message, name, delay, body }: &Posted<'_>,
    from: &str,
    now: UnixMillis,
    trace: Option<&TraceContext>,
    table: &Table,
) -> Result<(Option<UnixMillis>, Bytes), CallError> {
    if body.len() > MESSAGE_LEN_MAX {
        return Err(refused(format!(
            "a sent message has at most {MESSAGE_LEN_MAX} bytes, this one has {}; nothing changed",
            body.len()
        )));
    }
    let due = (!delay.is_zero()).then(|| after(now, delay));
    if due.is_some() && table.read().letters_len(Tray::DELAYED) >= DELAYED_LEN_MAX {
        return Err(CallError::Rejected(format!(
            "{BACKLOG_FULL}: this partition has {DELAYED_LEN_MAX} bytes of delayed ones; nothing changed; retry later"
        )));
    }
    let since = due.unwrap_or(now);
    let trace = &Letter::trace_text(trace);
    Ok((due, Letter { to, from, message, name, since, trace, rejection: "", cause: "", body }.encode()))
}

/// Rounds up, because `now` is rounded down and a message must not come early.
fn after(now: UnixMillis, delay: Duration) -> UnixMillis {
    UnixMillis(now.0.saturating_add(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)).saturating_add(1))
}

pub(super) fn backlog_full(to: &str) -> CallError {
    CallError::Rejected(format!(
        "{BACKLOG_FULL}: too many wait for {to:?} or for its partition; nothing changed; retry later, and see `tumen messages failing`"
    ))
}
