//! The message types that a worker or a child handles, with the function for each of them.

use std::any::{TypeId, type_name};
use std::fmt;
use std::sync::Arc;

use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::MessageId;
use tumen_core::sorting::SharedSort;

use super::message::Message;

/// Registered message types. `F` is the function that handles a message.
pub(crate) struct MessageTable<F> {
    entries: Vec<MessageEntry<F>>,
}

/// A message type under one of its ids.
pub(crate) struct MessageEntry<F> {
    pub(crate) id: MessageId,
    /// Encoding of the message and of its reply.
    pub(crate) encoding: Encoding,
    pub(crate) name: &'static str,
    pub(crate) message: TypeId,
    pub(crate) type_name: &'static str,
    pub(crate) function: F,
}

/// Entries in the order of their ids.
pub(crate) type SortedMessages<F> = Arc<[MessageEntry<F>]>;

/// Two message types that have the same name.
pub(crate) struct SameName {
    pub(crate) name: &'static str,
    pub(crate) first: &'static str,
    pub(crate) second: &'static str,
}

impl<F> MessageTable<F> {
    pub(crate) const fn empty() -> Self {
        Self { entries: Vec::new() }
    }

    /// Adds messages of type `M` under each of their ids. No effect if they are registered already.
    pub(crate) fn add<M: Message>(&mut self, function: F)
    where
        F: Copy,
    {
        let name = M::name();
        let message = TypeId::of::<M>();
        if !self.contains(message) {
            for (id, encoding) in MessageId::all_of(name) {
                let type_name = type_name::<M>();
                self.entries.push(MessageEntry { id, encoding, name, message, type_name, function });
            }
        }
    }

    /// Adds one entry. No effect if its message type is registered already.
    pub(crate) fn add_entry(&mut self, entry: MessageEntry<F>) {
        if !self.contains(entry.message) {
            self.entries.push(entry);
        }
    }

    fn contains(&self, message: TypeId) -> bool {
        self.entries.iter().any(|entry| entry.message == message)
    }

    /// Returns the sorted entries, or an error if an id occurs twice.
    pub(crate) fn sorted(mut self) -> Result<SortedMessages<F>, SameName> {
        self.entries.shared_sort_by_key(|entry| entry.id);
        match self.entries.windows(2).find(|pair| pair[0].id == pair[1].id) {
            Some([one, other]) => {
                Err(SameName { name: one.name, first: one.type_name, second: other.type_name })
            }
            _ => Ok(self.entries.into()),
        }
    }
}

impl<F> fmt::Debug for MessageTable<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.entries.iter().filter(|entry| entry.id == MessageId::of(entry.name));
        f.debug_list().entries(named.map(|entry| entry.name)).finish()
    }
}

/// Returns the names of the messages, each several times.
pub(crate) fn names_of<F>(entries: &[MessageEntry<F>]) -> Vec<&'static str> {
    entries.iter().map(|entry| entry.name).collect()
}

/// Finds the entry of a received message, whose sender may have its type in another module.
pub(crate) fn find_message<F>(entries: &[MessageEntry<F>], message: MessageId) -> Option<&MessageEntry<F>> {
    let find = |id| entries.binary_search_by_key(&id, |entry| entry.id).ok().map(|at| &entries[at]);
    find(message).or_else(|| find(message.find_moved(entries.iter().map(|entry| (entry.id, entry.name)))?))
}
