//! The runtime's own refusals of a call. Older releases recognise the texts in this file, so they never change.

use super::failure::{Cause, Failure};
use super::identity::Fingerprint;
use super::request::{CallError, MessageId};

/// Start of the text of [`Refusal::NotRunning`].
pub const NOT_RUNNING: &str = "a worker does not run";
/// Text of [`Refusal::NeedsIdentity`].
pub const NEEDS_IDENTITY: &str =
    "this message was sent as a query, but changes its worker here; nothing changed";
/// Text of [`Refusal::NoSuchEntity`].
pub const NO_SUCH_ENTITY: &str =
    "the entity does not exist, and this message is only for one that does; nothing changed";
/// Beginning of every refusal because of a backlog.
pub const BACKLOG_FULL: &str = "a backlog of sent messages is full";
/// Refusal of a backup without a cut, by a partition that has to do with messages.
pub const NEEDS_CUT: &str = "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` of \
    version 0.1.2 or later";
/// Refusal of an order about a letter that doesn't exist.
pub const NO_SUCH_LETTER: &str =
    "there is no such message, or this order doesn't apply to it; nothing changed";
/// Refusal of a step of a cut that the primary doesn't know.
pub const CUT_LOST: &str = "a partition moved or was too slow while a consistent copy of the entities was read; nothing \
    changed; repeat the command";
/// Precedes the id of a message type that the receiver doesn't know.
pub const BEFORE_ID: &str = "messages of type ";
/// Start of the text of [`Refusal::NoWorker`].
pub const NO_WORKER: &str = "this node has no worker for";
/// Start of the text of [`Refusal::KeyUndecided`].
pub(crate) const UNDECIDED: &str = "this idempotency key was used for another request, or for this one with other bytes; a release \
    before 0.1.2 took part in the first call and stored too little to tell; nothing changed now; check whether the first call \
    took effect before you choose another key; fingerprint ";

/// Reason why the runtime refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A node with a replica of the partition has no room for further data.
    NodeFull,
    /// Too many sent messages wait.
    BacklogFull,
    /// The partition's worker waits for its restart.
    NotRunning,
    /// The partition has no room for a new idempotency key.
    KeysFull,
    /// The idempotency key belongs to another request.
    KeyReused,
    /// The idempotency key belongs to a request with this fingerprint, which may be the same request.
    KeyUndecided(Fingerprint),
    /// An operator's order applies to no message.
    NoSuchLetter,
    /// The message is only for a stored entity.
    NoSuchEntity,
    /// The receiver knows the message's type, but can't decode it.
    UnreadableMessage,
    /// A backup of entities that send messages was requested without a cut.
    NeedsCut,
    /// The partition no longer has the requested cut.
    CutLost,
    /// The caller's release has the message as a query, and the primary's as a handler.
    NeedsIdentity,
    /// The actor has no handler for this type of message.
    UnknownMessage(MessageId),
    /// The node has no worker for this type of message, so it has consulted no log.
    NoWorker(MessageId),
    /// A value is invalid, or exceeds a fixed limit. Waiting can't help.
    Invalid,
    /// The handler needed something that is overloaded or not served at present.
    Unavailable,
    /// Any other refusal, also one that a handler has received and passed on.
    Other,
}

/// Creates a [`Refusal::Other`].
pub fn refused(why: impl Into<String>) -> CallError {
    Refusal::Other.error(why)
}

/// Creates a [`Refusal::Invalid`].
pub fn invalid(why: impl Into<String>) -> CallError {
    Refusal::Invalid.error(why)
}

impl Refusal {
    /// Returns the refusal that an error carries.
    pub fn of(error: &CallError) -> Option<Self> {
        error.failure()?.refusal()
    }

    /// Creates the error for this refusal, with a text for people.
    #[cold]
    pub fn error(self, text: impl Into<String>) -> CallError {
        CallError::Rejected(Failure::new(Cause::Refused(self), text))
    }

    /// Returns the type of message for which an error's sender has no handler.
    pub fn unknown_type(error: &CallError) -> Option<MessageId> {
        match Self::of(error)? {
            Self::UnknownMessage(message) | Self::NoWorker(message) => Some(message),
            _ => None,
        }
    }

    /// True if it concerns the request's own key, message or receiver, and so precedes any handler.
    pub const fn is_about_request(self) -> bool {
        !matches!(
            self,
            Self::NodeFull
                | Self::BacklogFull
                | Self::NotRunning
                | Self::Invalid
                | Self::Unavailable
                | Self::Other
        )
    }
}
