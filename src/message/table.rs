//! The message types that a kind of actor handles, with the function for each of them.

use std::any::{TypeId, type_name};
use std::fmt;
use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tumen_actors::calls::worker::FunctionIndex;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::sorting::SharedSort;

use super::Message;
use super::any_handler::AnyHandler;
use crate::schema::names::TypeProbe;

/// Registered message types.
pub(crate) struct MessageTable {
    entries: Vec<MessageEntry>,
}

/// A message type under one of its ids.
#[derive(Clone, Copy)]
pub(crate) struct MessageEntry {
    pub(crate) id: MessageId,
    /// Encoding of the message and of its reply.
    pub(crate) encoding: Encoding,
    pub(crate) name: &'static str,
    pub(crate) message: TypeId,
    pub(crate) type_name: &'static str,
    /// See `Message::PROBE`.
    pub(crate) probe: Option<TypeProbe>,
    pub(crate) handler: AnyHandler,
    /// Handles the message without changing the actor, if the message only reads.
    pub(crate) query: Option<AnyHandler>,
    /// The handler as a function, if it never waits.
    pub(crate) function: Option<AnyHandler>,
    /// See `Message::IS_SELF_CONTAINED`.
    pub(crate) is_self_contained: bool,
    /// See [`Message::ENDS_WITH_CALLER`].
    pub(crate) ends_with_caller: bool,
    /// See [`Message::CONCURRENCY_LIMIT`].
    pub(crate) limit: Option<&'static str>,
}

/// Entries in the order of their ids.
pub(crate) type SortedMessages = Arc<[MessageEntry]>;

/// Two message types that have the same name.
pub(crate) struct SameName {
    pub(crate) name: &'static str,
    pub(crate) first: &'static str,
    pub(crate) second: &'static str,
}

impl MessageTable {
    pub(crate) const fn empty() -> Self {
        Self { entries: Vec::new() }
    }

    /// Adds messages of type `M` under each of their ids. No effect if they are registered already.
    pub(crate) fn add<M: Message>(&mut self, handler: AnyHandler, query: Option<AnyHandler>) {
        self.add_with::<M>(handler, query, None);
    }

    /// The same for a handler that may also exist as a function.
    pub(crate) fn add_with<M: Message>(
        &mut self,
        handler: AnyHandler,
        query: Option<AnyHandler>,
        function: Option<AnyHandler>,
    ) {
        self.add_type(MessageEntry {
            // Each of its ids replaces these two.
            id: MessageId(0),
            encoding: Encoding::Named,
            name: M::name(),
            message: TypeId::of::<M>(),
            type_name: type_name::<M>(),
            probe: M::PROBE,
            handler,
            query,
            function,
            is_self_contained: M::IS_SELF_CONTAINED,
            ends_with_caller: M::ENDS_WITH_CALLER,
            limit: M::CONCURRENCY_LIMIT,
        });
    }

    fn add_type(&mut self, entry: MessageEntry) {
        if self.contains(entry.message) {
            return;
        }
        for (id, encoding) in MessageId::all_of(entry.name) {
            self.entries.push(MessageEntry { id, encoding, ..entry });
        }
    }

    /// Adds one entry. No effect if its message type is registered already.
    pub(crate) fn add_entry(&mut self, entry: MessageEntry) {
        if !self.contains(entry.message) {
            self.entries.push(entry);
        }
    }

    fn contains(&self, message: TypeId) -> bool {
        self.entries.iter().any(|entry| entry.message == message)
    }

    /// Returns the sorted entries, or an error if an id occurs twice.
    pub(crate) fn sorted(mut self) -> Result<SortedMessages, SameName> {
        self.entries.shared_sort_by_key(|entry| entry.id);
        match self.entries.windows(2).find(|pair| pair[0].id == pair[1].id) {
            Some([one, other]) => {
                Err(SameName { name: one.name, first: one.type_name, second: other.type_name })
            }
            _ => Ok(self.entries.into()),
        }
    }
}

impl fmt::Debug for MessageTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.entries.iter().filter(|entry| entry.id == MessageId::of(entry.name));
        f.debug_list().entries(named.map(|entry| entry.name)).finish()
    }
}

/// Returns the names of the messages, each several times.
pub(crate) fn names_of(entries: &[MessageEntry]) -> Vec<&'static str> {
    entries.iter().map(|entry| entry.name).collect()
}

/// Finds the entry of a received message, whose sender may have its type in another module.
#[inline]
pub(crate) fn find_message(entries: &[MessageEntry], message: MessageId) -> Option<&MessageEntry> {
    let find = |id| entries.binary_search_by_key(&id, |entry| entry.id).ok().map(|at| &entries[at]);
    find(message).or_else(|| find(moved_id(entries, message)?))
}

/// Returns the position of a message's entry, if its handler exists as a function.
#[inline]
pub(crate) fn find_function(entries: &[MessageEntry], message: MessageId) -> Option<FunctionIndex> {
    let index = entries.binary_search_by_key(&message, |entry| entry.id).ok()?;
    entries[index].function.map(|_| FunctionIndex(index))
}

#[cold]
fn moved_id(entries: &[MessageEntry], message: MessageId) -> Option<MessageId> {
    message.find_moved(entries.iter().map(|entry| (entry.id, entry.name)))
}

/// The answer of an actor that has no handler for a message.
#[cold]
pub(crate) fn rejected(message: MessageId, reason: String) -> BoxFuture<'static, Reply> {
    Box::pin(ready(Err(RejectReason::UnknownMessage(message).error(reason))))
}
