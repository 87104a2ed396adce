//! Errors of operations on names and children, and the limits that they report.

use tumen_core::ids::Kind;
use tumen_core::names::Name;
use tumen_core::names::queue::WAITING_MAX;
use tumen_core::names::registry::directory::Refused;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::request;

/// Maximum number of messages that can be queued on one node, for all names together.
pub const WAITING_ON_NODE_MAX: usize = 65_536;
/// This value is not a limit. The bytes of queued messages count against the node's memory budget for queues,
/// which depends on `memory_limit`.
pub const WAITING_ON_NODE_BYTES_MAX: usize = 64 << 20;

pub(crate) const COPY_FULL: &str = "the arbiter's copy of the children is full; nothing changed; delete children, kept states \
    (`tumen children delete-states`), metadata or configuration, or use an arbiter with more capacity";

/// Why a name could not be registered, or a child could not be started or reached. Each variant states
/// whether anything changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameFailure {
    /// The name directory (a shard of the registry) rejected the request. Nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The name directory was unreachable, or its response was lost. The [`CallError`] states whether
    /// anything may have changed.
    #[error("the directory did not answer: {0}")]
    Call(#[from] CallError),
    /// No member has a factory for this kind of child. Nothing was recorded.
    #[error("no node has a factory for children of the kind {kind}{}", describe_known(.known))]
    NoSuchKind {
        /// The requested kind.
        kind: Kind,
        /// Kinds for which some node has a factory.
        known: Vec<Kind>,
    },
    /// The child failed to start. Nothing was recorded.
    #[error("the child was not started: {0}")]
    StartFailed(String),
    /// The child's factory decided that the child should not run. Nothing was recorded.
    #[error("the child was not started, because its factory decided that it should not run")]
    Ignored,
    /// The queue of messages for this name is full. The message was not sent.
    #[error(
        "the queue for name {0} is full ({WAITING_MAX} messages per name, {WAITING_ON_NODE_MAX} per node), or \
         the node has no memory for it; the message was not sent; retry later"
    )]
    QueueFull(Name),
    /// The message could not be delivered when it was sent, and later messages have been delivered since.
    /// Delivering it now would reorder the messages. No handler ran.
    #[error(
        "later messages to {0} were delivered first; this message was not delivered; send it again if it is still needed"
    )]
    Overtaken(Name),
    /// The child did not start in time. The cluster keeps trying.
    #[error("the child did not start in time; the cluster keeps trying; terminate it if it should not run")]
    StartTimeout,
    /// The registration was recorded, but did not become visible on this node before the deadline.
    #[error("the change is committed, but did not reach this node before the deadline")]
    NotVisible,
    /// The change was made in memory, but the arbiter's copy doesn't have it yet, for this reason. It is lost if all nodes
    /// crash before the copy is written.
    #[error("the change is not in the arbiter's copy, so it is lost if all nodes crash: {0}; repeat it")]
    NotDurable(String),
    /// The arbiter's copy has no room for the change. Nothing changed.
    #[error("{COPY_FULL}")]
    CopyFull,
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
