//! Chooses the id under which this node sends a message type. [`tumen_core::partitions::message_names`] describes the ids.

pub(crate) mod keyed_calls;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tumen_actors::node::Runtime;
use tumen_actors::overload::queue_budget::OutgoingCalls;
use tumen_core::SortedMap;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::message_names::short_name;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId};

use crate::error::{Error, Result};

/// The registered message types of a node.
pub(crate) struct MessageNames {
    /// The id to send, by path id.
    ids: foldhash::HashMap<MessageId, MessageId>,
}

/// A request to a partition.
pub(crate) struct Payload {
    pub(crate) id: MessageId,
    pub(crate) body: Bytes,
    pub(crate) encoding: Encoding,
}

impl MessageNames {
    /// Each receiver has the names of the messages that it must tell apart: all workers, or one kind of entity or child.
    pub(crate) fn new(receivers: &[Vec<&'static str>]) -> Result<Self> {
        let mut ambiguous = BTreeSet::new();
        for names in receivers {
            let mut by_short_name: SortedMap<String, BTreeSet<&str>> = SortedMap::new();
            for name in names {
                by_short_name.entry(short_name(name)).or_default().insert(name);
            }
            for (short, names) in by_short_name.into_iter().filter(|(_, names)| names.len() > 1) {
                if names.contains(&*short) {
                    return Err(Error::Registration(format!(
                        "the messages {names:?} all have the name {short:?}: give one of them another Message::name"
                    )));
                }
                tracing::warn!(
                    messages = ?names,
                    "message types differ only in their modules, so they must not move: give them a Message::name first"
                );
                ambiguous.extend(names);
            }
        }
        let id =
            |name| if ambiguous.contains(name) { MessageId::exact(name) } else { MessageId::movable(name) };
        let ids = receivers.iter().flatten().map(|name| (MessageId::of(name), id(*name))).collect();
        Ok(Self { ids })
    }
}

/// The part of a node that sends messages.
pub(crate) struct MessageSender {
    runtime: Runtime,
    pub(crate) names: MessageNames,
    outgoing: OutgoingCalls,
}

impl MessageSender {
    pub(crate) fn new(runtime: Runtime, names: MessageNames) -> Self {
        let outgoing = OutgoingCalls::new(Arc::clone(runtime.lease_guard().actor_tracker().queue_budget()));
        Self { runtime, names, outgoing }
    }

    pub(crate) const fn outgoing(&self) -> &OutgoingCalls {
        &self.outgoing
    }

    pub(crate) const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns the id of the message type with this name, in this encoding.
    #[inline]
    pub(crate) fn message_id(&self, name: &'static str, encoding: Encoding) -> MessageId {
        self.movable_id(name).in_encoding(encoding)
    }

    /// Returns the id of a message type. Inlined, so that the compiler can hash a constant name.
    #[inline(always)]
    pub(super) fn movable_id(&self, name: &'static str) -> MessageId {
        self.names.ids.get(&MessageId::of(name)).copied().unwrap_or_else(|| MessageId::movable(name))
    }
}

/// True if the receiver doesn't know the message's type. Nothing changed.
pub(crate) fn is_unknown_type(error: &CallError) -> bool {
    RejectReason::unknown_type(error).is_some()
}

/// Puts the message's name into the rejection of an unknown type. The receiver knows only its id.
#[cold]
pub(crate) fn with_message_name(error: CallError, name: &str) -> CallError {
    let CallError::Rejected(reason) = &error else { return error };
    let Some(id) = RejectReason::unknown_type(&error) else { return error };
    let named = reason.text.replace(&id.to_string(), name);
    RejectReason::Other.error(format!(
        "{named}; if the receiver has this type under a former name, return that name from \
         Message::name (docs/guide/new-versions.md)"
    ))
}
