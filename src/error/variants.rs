//! The variants of [`Error`].

use std::io;
use tumen_actors::calls::worker::KindsError;
use tumen_actors::names::NameFailure;
use tumen_actors::node::{ConfigFailure, NotRecovered, StartError};
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::replication::capacity::KEYS_FULL;
use tumen_core::entities;
use tumen_core::names::NameLenError;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::reject_reason::{self};
use tumen_core::partitions::routing::{KEY_LEN_MAX, RouteError};

use super::config::ConfigErrors;
use super::{ChildError, ErrorText, HandlerError, TypedError, WorkerError, describe_rejection};

/// Result with [`Error`] as its default error.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a request failed. [`Error::changed`] tells you whether the request may still have changed something.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call got no reply.
    #[error(transparent)]
    Call(CallError),
    /// The handler rejected the message with an error of the application's own type.
    #[error("{0}")]
    Typed(Box<TypedError>),
    /// The handler propagated an error that it received from tumen. A handler's own rejection is
    /// [`CallError::Rejected`] instead.
    #[error(transparent)]
    Handler(Box<HandlerError>),
    /// The key is empty or too long. Nothing was sent.
    #[error("the key has {len} bytes, but a key must have 1 to {KEY_LEN_MAX}; nothing was changed")]
    Key {
        /// Length of the key in bytes.
        len: usize,
    },
    /// The key of an entity is empty or too long. Nothing was sent.
    #[error(
        "the key has {len} bytes, but the key of an entity must have 1 to {}; nothing was changed",
        entities::KEY_LEN_MAX
    )]
    EntityKey {
        /// Length of the key in bytes.
        len: usize,
    },
    /// A kind of entity or a route for JSON cannot be registered. Nothing was started.
    #[error("{0}; nothing was started")]
    Registration(String),
    /// The key cannot be routed to a primary. Nothing was sent.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The key's partition is lost: too few replicas are left to determine its last writes. The partition is
    /// unavailable until a replica returns or an operator accepts the loss. Nothing changed.
    #[error(
        "{0} is lost, because too few replicas are left to determine its last writes; nothing was changed. Start the nodes with \
         its replicas, or accept the loss with `tumen partition accept-loss {0}`. Until then clients can only read old values \
         from a replica"
    )]
    Lost(String),
    /// The call has a new idempotency key, and its partition has no capacity to store another key. Nothing changed.
    #[error(
        "overloaded: {KEYS_FULL}; nothing was changed. Calls without a key and retries of earlier calls continue. Retry later: \
         a key expires after `idempotency_retention`, by default an hour after its first use"
    )]
    KeysFull,
    /// Too many durable ([sent](crate::EntityContext::send)) messages are pending for an entity or a partition. A
    /// handler that returns this error propagates it to its caller. Nothing changed, unless [`Error::changed`] is
    /// `None` for that caller.
    #[error("{}", describe_rejection(.0))]
    BacklogFull(ErrorText),
    /// The write needs more space, and a node with a replica of the partition has run out of disk or memory. A handler
    /// that returns this error propagates it to its caller. Nothing changed, unless [`Error::changed`] is `None` for
    /// that caller.
    #[error("{}", describe_rejection(.0))]
    NodeFull(ErrorText),
    /// A worker or child fails to start, hangs while starting, or is waiting to restart. The message includes the kind,
    /// the node and the error. Nothing changed, unless [`Error::changed`] is `None` because a handler has propagated
    /// this error.
    #[error("{}", describe_rejection(.0))]
    NotRunning(ErrorText),
    /// A child isn't running yet, for example because no node has the labels that it requires. The message gives the
    /// cause. The cluster keeps the child and starts it as soon as possible. This error has the same code as
    /// [`NameFailure::StartTimeout`].
    #[error("{0}")]
    ChildWaits(String),
    /// A handler could not read stored data, because a file is damaged or the disk returned a read error. If the
    /// handler returns this error, its caller receives the inner error, and the call's idempotency key stays unused.
    #[error(transparent)]
    Storage(CallError),
    /// A restore is still writing its records. Nothing changed.
    #[error(
        "a restore is unfinished, and the cluster handles no calls; nothing was changed; retry later; {}",
        restore::ADVICE
    )]
    Restoring,
    /// The requested object does not exist. Nothing changed.
    #[error("{0}")]
    NotFound(String),
    /// The message is only for an [existing entity](crate::Node::existing_entity), but no entity is stored
    /// under the key. Nothing changed. If the call had an idempotency key, you can still use that key.
    #[error("{}", reject_reason::NO_SUCH_ENTITY)]
    NoSuchEntity,
    /// The cluster's leader rejected the request. Nothing changed.
    #[error(transparent)]
    Refused(#[from] AskError),
    /// The cluster was not recovered from this node. The message gives the reason, and [`Error::changed`] returns whether
    /// anything changed.
    #[error(transparent)]
    NotRecovered(#[from] NotRecovered),
    /// The cluster currently has no leader, or this node cannot reach the leader. Nothing changed.
    #[error("the cluster has no leader, or this node cannot reach it; nothing was changed; retry later")]
    NoLeader,
    /// This node serves no requests, because its [arbiter](crate::arbiter) (the external tie-breaker) is unavailable.
    /// Nothing changed.
    #[error("{why}; nothing changed; retry later")]
    #[non_exhaustive]
    ArbiterAway {
        /// The arbiter's failure, and its effect on this node.
        why: String,
        /// The [code](Error::code) of the error that the arbiter's failure caused, such as `no_quorum`.
        code: &'static str,
    },
    /// The cluster did not complete the request in time, for example because its leader did not respond. It may still
    /// carry out the request.
    #[error(
        "the cluster did not complete the request in time; it may still carry out the request, so check the result before you retry"
    )]
    NoAnswer,
    /// This node is stopping or has stopped.
    #[error("this node is stopping; nothing was changed; use another node")]
    Stopped,
    /// This node terminated without being asked to stop. Other nodes take over its partitions. Start the node again.
    #[error("this node ended by itself: {0}")]
    Ended(String),
    /// The node is configured with consistency `available`, but these kinds of worker have state that cannot be merged.
    /// The two sides of a network partition could never be reconciled, so the node did not start.
    #[error(
        "consistency available requires that workers have no state or merge it, which these kinds do not: {}; nothing was started; \
         register them with `.merges()`, or choose consistency majority", .kinds.join(", ")
    )]
    Unmergeable {
        /// The kinds of worker.
        kinds: Vec<String>,
    },
    /// A name is empty or too long. Nothing was sent.
    #[error("{0}; nothing was changed")]
    BadName(#[from] NameLenError),
    /// A name could not be claimed, or a child could not be started, terminated or moved. The message gives
    /// the reason, and [`Error::changed`] returns whether anything changed.
    #[error(transparent)]
    Name(#[from] NameFailure),
    /// Return this from [`Child::start`](crate::Child::start) if the child should not run. See [`Error::ignore`].
    #[error("the child decided not to run; its name is free again")]
    Ignore,
    /// This is not a failure. A handler returns it after it has deferred its reply. See
    /// [`ChildContext::keep_reply`](crate::ChildContext::keep_reply).
    #[error("the handler returned `ReplyLater`, but has kept no reply that this caller can wait for")]
    ReplyLater,
    /// The cluster-wide configuration was not changed, or one of its values cannot be read. The message gives the reason,
    /// and [`Error::changed`] returns whether anything changed.
    #[error(transparent)]
    ClusterConfig(#[from] ConfigFailure),
    /// The topic does not accept this message or name. Nothing was published.
    #[error("{0}")]
    Topic(String),
    /// The configuration is invalid. The error lists every problem. Nothing was started.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// A secret file could not be reloaded. Nothing changed.
    #[error("{0}; nothing was changed: the node keeps its present cookies, HTTP tokens and certificates")]
    Secrets(String),
    /// A worker cannot be registered. Nothing was started.
    #[error("{0}; nothing was started")]
    Worker(#[from] WorkerError),
    /// A kind of child, a singleton or a placement cannot be registered. Nothing was started.
    #[error("{0}; nothing was started")]
    Child(#[from] ChildError),
    /// The registered kinds of worker cannot run on one node, for example because two of them have the same name. Nothing
    /// was started.
    #[error("{0}; nothing was started")]
    Kinds(#[from] KindsError),
    /// The node cannot listen on a port. Nothing was started.
    #[error("cannot listen on {what} {address}: {why}; nothing was started")]
    Bind {
        /// The port's purpose.
        what: &'static str,
        /// The address.
        address: String,
        /// Error from the operating system.
        why: io::Error,
    },
    /// The runtime did not start. Nothing is running.
    #[error("the node did not start: {0}")]
    Start(#[from] StartError),
    /// The operating system returned an error.
    #[error("{what}: {why}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// Error from the operating system.
        why: io::Error,
    },
    /// An [index](crate::index) cannot serve lookups. Either the index is being built, the nodes have different
    /// versions of it, or an entity can't be indexed. The message says which of these applies.
    #[error("{0}")]
    IndexNotReady(String),
    /// A lookup has an invalid value, limit or cursor. Nothing was sent.
    #[error("{0}")]
    BadLookup(String),
    /// A [streamed reply](crate::streams) was aborted before its sender had finished it. The message gives the reason.
    #[error("the stream is incomplete, because {0}; open it again")]
    StreamCut(String),
    /// A [streamed reply](crate::streams) accepts no more items. If a linked task returns this error, tumen does not
    /// treat it as a failure.
    #[error("the stream is closed: its reader has left, or it was cut")]
    StreamClosed,
}
