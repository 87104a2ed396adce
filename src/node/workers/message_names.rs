//! Chooses the id under which this node sends a message type. [`tumen_core::partitions::message_names`] describes the ids.
//!
//! That is the movable id, unless a member is too old to know it. [`Paths`] has what the node sends then.

mod keyed_calls;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::SortedMap;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::message_names::short_name;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use crate::compat::message_paths::Paths;
use crate::error::{Error, Result};
use crate::message::KeyedContent;

/// The registered message types of a node.
pub(crate) struct MessageNames {
    /// The id to send, by path id.
    ids: foldhash::HashMap<MessageId, MessageId>,
    pub(crate) paths: Paths,
}

/// The id of a message in one encoding.
#[derive(Clone, Copy)]
pub(crate) struct Address {
    pub(crate) id: MessageId,
    /// The message's name, if a member without movable ids may know the type in an enclosing module.
    pub(crate) moved: Option<&'static str>,
}

/// One form of a request to a partition.
pub(crate) struct Payload {
    pub(crate) id: MessageId,
    pub(crate) body: Bytes,
    pub(crate) encoding: Encoding,
}

/// What a call to a partition needs if it may have to be sent in several forms.
pub(crate) struct Forms {
    keyed: Option<Box<KeyedContent>>,
    /// See [`Address::moved`].
    pub(crate) moved: Option<&'static str>,
}

/// What all forms of one call have in common.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) target: Target<'a>,
    pub(crate) keyed: Option<&'a KeyedContent>,
    pub(crate) options: CallOptions,
    position: &'a Mutex<LogPosition>,
}

impl MessageNames {
    /// Each receiver has the names of the messages that it must tell apart: all workers, or one kind of entity or child.
    pub(crate) fn new(receivers: &[Vec<&'static str>], always_sends_paths: bool) -> Result<Self> {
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
        Ok(Self { ids, paths: Paths::new(ambiguous, always_sends_paths) })
    }
}

impl Forms {
    #[inline]
    pub(crate) fn of(keyed: Option<Box<KeyedContent>>, moved: Option<&'static str>) -> Option<Box<Self>> {
        (keyed.is_some() || moved.is_some()).then(|| Box::new(Self { keyed, moved }))
    }
}

/// The part of a node that sends a message in the form that its receiver knows.
pub(crate) struct MessageSender {
    runtime: Runtime,
    pub(crate) names: MessageNames,
}

impl MessageSender {
    pub(crate) const fn new(runtime: Runtime, names: MessageNames) -> Self {
        Self { runtime, names }
    }

    pub(crate) const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns the id of the message type with this name that all members know.
    #[inline]
    pub(crate) fn message_address(&self, name: &'static str, encoding: Encoding) -> Address {
        if self.sends_paths() {
            return self.path_address(name, encoding);
        }
        Address { id: self.movable_id(name).in_encoding(encoding), moved: None }
    }

    /// Returns the id of a message type in a cluster without old members. Inlined, so that the compiler can hash a constant name.
    #[inline(always)]
    pub(super) fn movable_id(&self, name: &'static str) -> MessageId {
        self.names.ids.get(&MessageId::of(name)).copied().unwrap_or_else(|| MessageId::movable(name))
    }

    /// Sends a request with a message of a worker, or with an entity's envelope. Returns the reply with its encoding.
    pub(crate) fn call_in_forms<'a>(
        &'a self,
        target: Target<'a>,
        payload: Payload,
        forms: Box<Forms>,
        options: CallOptions,
        position: Option<&'a Mutex<LogPosition>>,
    ) -> BoxFuture<'a, (Reply, Encoding)> {
        Box::pin(async move {
            let unused = Mutex::default();
            let position = position.unwrap_or(&unused);
            let call = Call { target, keyed: forms.keyed.as_deref(), options, position };
            match forms.moved {
                None => self.call_once(call, payload, None).await,
                Some(name) => self.call_under_paths(call, payload, name).await,
            }
        })
    }

    /// Sends a request under one id. `path` is the name that the id stands for, if it may differ from the message's own.
    pub(crate) async fn call_once(
        &self,
        call: Call<'_>,
        payload: Payload,
        path: Option<&str>,
    ) -> (Reply, Encoding) {
        let Call { target, keyed, options, position } = call;
        if let Some(keyed) = keyed {
            return self.call_keyed(target, payload, keyed, path, options, position).await;
        }

        let Payload { id, body, encoding } = payload;
        let reply = self.runtime().router().call_target(target, id, body, options, Some(position)).await;
        (reply, encoding)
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
