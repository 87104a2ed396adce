//! The reasons for which the runtime itself rejects a call. Older versions match the texts in this file, so the texts
//! never change.

use super::failure::{Cause, Failure};
use super::identity::Fingerprint;
use super::request::{CallError, MessageId};

/// Start of the text of [`RejectReason::NotRunning`].
pub const NOT_RUNNING: &str = "a worker does not run";
/// Text of [`RejectReason::NeedsIdentity`].
pub const NEEDS_IDENTITY: &str =
    "this message was sent as a query, but changes its worker here; nothing changed";
/// Text of [`RejectReason::NoSuchEntity`].
pub const NO_SUCH_ENTITY: &str =
    "the entity does not exist, and this message is only for one that does; nothing changed";
/// Start of the text of every rejection because of a backlog.
pub const BACKLOG_FULL: &str = "a backlog of sent messages is full";
/// Rejection of a backup without a consistent snapshot, by a partition that uses durable messages.
pub const NEEDS_CONSISTENT_SNAPSHOT: &str = "entities send messages, so their backup needs a cut; nothing changed; use `tumen backup` of \
    version 0.1.2 or later";
/// Rejection of an operator's command for a durable message that doesn't exist.
pub const NO_SUCH_MESSAGE: &str =
    "there is no such message, or this order doesn't apply to it; nothing changed";
/// Rejection of a step of a consistent snapshot that the primary doesn't know.
pub const CONSISTENT_SNAPSHOT_LOST: &str = "a partition moved or was too slow while a consistent copy of the entities was read; nothing \
    changed; repeat the command";
/// Precedes the id of a message type that the receiver doesn't know.
pub const BEFORE_ID: &str = "messages of type ";
/// Start of the text of [`RejectReason::NoWorker`].
pub const NO_WORKER: &str = "this node has no worker for";
/// Start of the text of [`RejectReason::KeyUndecided`].
pub(crate) const UNDECIDED: &str = "this idempotency key was used for another request, or for this one with other bytes; a release \
    before 0.1.2 took part in the first call and stored too little to tell; nothing changed now; check whether the first call \
    took effect before you choose another key; fingerprint ";

/// Reason why the runtime rejected a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectReason {
    /// A node with a replica of the partition has no free space for further data.
    NodeFull,
    /// Too many sent messages wait.
    BacklogFull,
    /// The partition's worker waits for its restart.
    NotRunning,
    /// The partition has no capacity for a new idempotency key.
    KeysFull,
    /// The idempotency key belongs to another request.
    KeyReused,
    /// The idempotency key belongs to a request with this fingerprint, which may be the same request.
    KeyUndecided(Fingerprint),
    /// An operator's command matches no message.
    NoSuchMessage,
    /// The message is only for a stored entity.
    NoSuchEntity,
    /// The receiver knows the message's type, but can't decode it.
    UnreadableMessage,
    /// A backup of entities that send messages was requested without a consistent snapshot.
    NeedsConsistentSnapshot,
    /// The partition no longer has the requested consistent snapshot.
    ConsistentSnapshotLost,
    /// The message is a query in the caller's version of the program, but may change state in the primary's version.
    NeedsIdentity,
    /// A retry of the request's handler has [diverged](super::session::attempts) from its failed attempts.
    Diverged,
    /// The actor has no handler for this type of message.
    UnknownMessage(MessageId),
    /// The node has no worker for this type of message, so it has consulted no log.
    NoWorker(MessageId),
    /// A value is invalid, or exceeds a fixed limit. Waiting can't help.
    Invalid,
    /// The handler needed something that is overloaded or not served at present.
    Unavailable,
    /// Any other rejection by the runtime, including one that a handler has received and passed on.
    Other,
}

/// Creates a [`RejectReason::Other`].
pub fn runtime_rejection(reason: impl Into<String>) -> CallError {
    RejectReason::Other.error(reason)
}

/// Creates a [`RejectReason::Invalid`].
pub fn invalid(reason: impl Into<String>) -> CallError {
    RejectReason::Invalid.error(reason)
}

impl RejectReason {
    /// Returns the reason for the rejection that an error carries.
    pub fn of(error: &CallError) -> Option<Self> {
        error.failure()?.rejection()
    }

    /// Creates the error for this rejection, with a human-readable text.
    #[cold]
    pub fn error(self, text: impl Into<String>) -> CallError {
        CallError::Rejected(Failure::new(Cause::RuntimeRejection(self), text))
    }

    /// Returns the message type for which the node that sent this error has no handler.
    pub fn unknown_type(error: &CallError) -> Option<MessageId> {
        match Self::of(error)? {
            Self::UnknownMessage(message) | Self::NoWorker(message) => Some(message),
            _ => None,
        }
    }

    /// True if the rejection concerns the request's own key, message or receiver, and so happens before any handler
    /// runs.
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
