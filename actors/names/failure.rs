//! Errors of operations on names and children, and the limits that they report.

use tumen_core::ids::Kind;
use tumen_core::names::Name;
use tumen_core::names::queue::WAITING_MAX;
use tumen_core::names::registry::directory::Refused;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::request;

/// Number of messages that can wait on one node, for all names together.
pub const WAITING_ON_NODE_MAX: usize = 65_536;
/// Not a limit: the bytes of these messages count against the node's budget for queues, which follows `memory_limit`.
pub const WAITING_ON_NODE_BYTES_MAX: usize = 64 << 20;

/// Reason why a name was not claimed, or a child not started or reached. Each variant says whether anything changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameFailure {
    /// The directory refused the request. Nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The directory was unreachable, or its answer was lost. [`CallError`] says whether anything may have changed.
    #[error("the directory did not answer: {0}")]
    Call(#[from] CallError),
    /// No member has a factory for this kind of child. Nothing was recorded.
    #[error("no node has a factory for children of the kind {kind}{}", describe_known(.known))]
    NoSuchKind {
        /// The kind.
        kind: Kind,
        /// Kinds for which some node has a factory.
        known: Vec<Kind>,
    },
    /// The child failed to start. Nothing is recorded.
    #[error("the child was not started: {0}")]
    StartFailed(String),
    /// The child's factory decided that it should not run. Nothing is recorded.
    #[error("the child was not started, because its factory decided that it should not run")]
    Ignored,
    /// The queue of messages for this name is full. The message was not sent.
    #[error(
        "the queue for name {0} is full ({WAITING_MAX} messages per name, {WAITING_ON_NODE_MAX} per node), or \
         the node has no memory for it; the message was not sent; retry later"
    )]
    QueueFull(Name),
    /// The message could not be delivered when it was sent, and later ones have been delivered since. Sending it now
    /// would change their order. No handler ran.
    #[error(
        "later messages to {0} were delivered first; this message was not delivered; send it again if it is still needed"
    )]
    Overtaken(Name),
    /// The child did not start in time. The cluster keeps trying.
    #[error("the child did not start in time; the cluster keeps trying; terminate it if it should not run")]
    StartTimeout,
    /// The claim is recorded, but this node has not seen it within the deadline.
    #[error("the change is committed, but did not reach this node before the deadline")]
    NotVisible,
    /// There is no such actor on this node.
    #[error("the actor has ended; nothing changed")]
    NoSuchActor,
}

impl From<request::CallError> for NameFailure {
    fn from(error: request::CallError) -> Self {
        Self::Call(error.into())
    }
}

fn describe_known(kinds: &[Kind]) -> String {
    if kinds.is_empty() {
        return String::new();
    }
    format!("; known kinds: {}", kinds.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}
