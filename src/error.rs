//! The error type of this crate. Each error says what happened, whether anything changed, and what to do next.

pub(crate) mod config;
mod handler;
pub(crate) mod sources;
mod typed;

use std::fmt::{self, Display};
use std::io;

use tumen_actors::calls::worker::KindsError;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::ChildTwice;
use tumen_actors::node::{ConfigFailure, LeaderRequestError, NotRecovered, StartError};
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::configuration::{Invalid, Refused as NotWritten};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::replication::capacity::KEYS_FULL;
use tumen_core::compat::doubt;
use tumen_core::entities;
use tumen_core::ids::NameError;
use tumen_core::names::NameLenError;
use tumen_core::names::children::placement_registry::NameTaken;
use tumen_core::names::registry::directory::Refused;
use tumen_core::partitions::failure::{self, Cause, Failure};
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::reject_reason::{self, RejectReason};
use tumen_core::partitions::request;
use tumen_core::partitions::routing::{KEY_LEN_MAX, RouteError};

use self::config::ConfigErrors;
pub use self::handler::{ErrorCause, HandlerError};
pub use self::typed::TypedError;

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
    BacklogFull(String),
    /// The write needs more space, and a node with a replica of the partition has run out of disk or memory. A handler
    /// that returns this error propagates it to its caller. Nothing changed, unless [`Error::changed`] is `None` for
    /// that caller.
    #[error("{}", describe_rejection(.0))]
    NodeFull(String),
    /// A worker or child fails to start, hangs while starting, or is waiting to restart. The message includes the kind,
    /// the node and the error. Nothing changed, unless [`Error::changed`] is `None` because a handler has propagated
    /// this error.
    #[error("{}", describe_rejection(.0))]
    NotRunning(String),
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
    /// The leader received the request but did not respond in time. It may still carry out the request.
    #[error(
        "the leader did not answer in time; it may still carry out the request, so check the result before you retry"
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

fn describe_rejection(text: &String) -> String {
    if doubt::is_in(text) { failure::in_doubt(text) } else { text.clone() }
}

impl From<LeaderRequestError> for Error {
    fn from(failure: LeaderRequestError) -> Self {
        match failure {
            LeaderRequestError::Refused(reason) => Self::Refused(reason),
            LeaderRequestError::NoLeader => Self::NoLeader,
            LeaderRequestError::Timeout => Self::NoAnswer,
        }
    }
}

impl fmt::Debug for Error {
    /// Prints the error's code, then its message. Rust prints this text if `main` returns the error.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {self}", self.code())
    }
}

impl Error {
    /// Creates a rejection. Return it when your handler declines a message without having changed anything. The caller
    /// receives it as [`CallError::Rejected`]. If the handler may have changed another actor,
    /// [`changed`](Self::changed) returns `None` for the error.
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// fn parse(text: &str) -> Result<u32> {
    ///     text.parse().map_err(Error::rejected)
    /// }
    /// assert!(parse("seven").is_err());
    /// ```
    pub fn rejected(reason: impl Display) -> Self {
        Self::Call(request::CallError::Rejected(reason.to_string().into()).into())
    }

    /// Creates a rejection by the runtime. Callers see it like any other rejection, but a handler that passes it on
    /// doesn't count as having rejected the call itself.
    #[cold]
    pub(crate) fn refused(reason: impl Display) -> Self {
        Self::Call(reject_reason::refused(reason.to_string()).into())
    }

    /// As [`Self::refused`], for a value that is invalid or exceeds a fixed limit. A sent message doesn't wait for a cure.
    #[cold]
    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::Call(reject_reason::invalid(reason.to_string()).into())
    }

    /// As [`Self::refused`], for a fault of the node. Callers see it as a failure.
    pub(crate) fn unable(reason: impl Display) -> Self {
        let failure = Failure::new(Cause::Refused(RejectReason::Other), reason.to_string());
        Self::Call(request::CallError::WorkerFailed(failure).into())
    }

    /// Converts the error of a later step of an operation. `done` describes what the earlier steps have changed.
    pub(crate) fn after(self, done: &str) -> Self {
        let error = self.into_call_error();
        let reason = error.failure().map_or_else(|| error.code(), Failure::reason);
        Self::failed(format!("{done}, but then: {reason}"))
    }

    /// True if an application's handler has rejected its message, so that another try would be useless.
    pub(crate) fn is_rejection(&self) -> bool {
        let is_rejected = match self {
            Self::Handler(handler) => matches!(handler.error, request::CallError::Rejected(_)),
            other => matches!(other, Self::Typed(_) | Self::Call(CallError::Rejected(_))),
        };
        is_rejected && !self.is_runtime_rejection()
    }

    /// True if the runtime has rejected something. A handler that returns this error counts as not run: its idempotency
    /// key stays unused unless it has changed other actors, and its sent message waits unless the error is
    /// [invalid](Self::invalid).
    pub(crate) fn is_runtime_rejection(&self) -> bool {
        match self {
            Self::Typed(_) => false,
            Self::BacklogFull(_) | Self::NodeFull(_) | Self::NotRunning(_) => true,
            Self::Call(failure @ (CallError::Rejected(_) | CallError::WorkerFailed(_))) => {
                RejectReason::of(&failure.clone().into()).is_some()
            }
            Self::Handler(handler) => {
                handler.error.failure().is_none_or(|failure| failure.refusal().is_some())
            }
            other => other.changed() == Some(false),
        }
    }

    /// Creates a failure. Return it when your handler has failed and may have changed something. The caller receives it
    /// as [`CallError::WorkerFailed`]. The worker keeps running, whereas a panic would restart it.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f() -> Result<()> {
    /// let prices = tokio::net::TcpStream::connect("prices:4000").await.map_err(Error::failed)?;
    /// # Ok(()) }
    /// ```
    pub fn failed(reason: impl Display) -> Self {
        sources::forget();
        Self::Call(request::CallError::WorkerFailed(reason.to_string().into()).into())
    }

    /// Creates the error that [`Child::start`](crate::Child::start) returns if the child should not run. The child's
    /// name is released, and the node that started the child receives [`NameFailure::Ignored`].
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// fn for_whom(customer: Option<String>) -> Result<String> {
    ///     customer.ok_or_else(Error::ignore)
    /// }
    /// assert!(for_whom(None).is_err());
    /// ```
    pub const fn ignore() -> Self {
        Self::Ignore
    }

    /// Returns whether the failed request changed anything, or `None` if this node cannot know.
    ///
    /// Changes include the calls and casts that the request's handler made. If an `async` handler propagates an error
    /// with which another request was rejected, the result is `None`, because tumen can't see everything that such a
    /// handler does.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(error: Error) -> Result<()> {
    /// if error.changed() == Some(false) {
    ///     println!("a retry does no harm");
    /// }
    /// # Ok(()) }
    /// ```
    pub const fn changed(&self) -> Option<bool> {
        match self {
            Self::Call(failure)
            | Self::Name(NameFailure::Call(failure))
            | Self::ClusterConfig(ConfigFailure::Call(failure))
                if failure.maybe_changed() =>
            {
                None
            }
            Self::Typed(typed) if typed.maybe_changed => None,
            Self::Handler(handler) if handler.error.maybe_changed() || handler.error.maybe_unseen() => None,
            Self::BacklogFull(text) | Self::NodeFull(text) | Self::NotRunning(text) if doubt::is_in(text) => {
                None
            }
            Self::StreamCut(_) | Self::StreamClosed => None,
            Self::NoAnswer | Self::NotRecovered(NotRecovered::Failed(_)) => None,
            Self::NotRecovered(NotRecovered::Slow) | Self::ChildWaits(_) => Some(true),
            Self::Name(NameFailure::StartTimeout | NameFailure::NotVisible)
            | Self::ClusterConfig(ConfigFailure::NotVisible(_)) => Some(true),
            _ => Some(false),
        }
    }

    /// Returns whether a retry of the same request may succeed a little later, with no risk that the request takes
    /// effect twice.
    pub const fn is_safe_to_retry(&self) -> bool {
        self.is_passing() && self.changed().is_some()
    }

    /// True if the cause is transient, and tumen has seen no change.
    pub(crate) const fn is_passing(&self) -> bool {
        match self {
            // Starting a name that is already started returns the existing child.
            Self::Name(NameFailure::StartTimeout | NameFailure::Refused(Refused::NoMember(_)))
            | Self::ChildWaits(_) => true,
            // The message was certainly not delivered.
            Self::Name(NameFailure::QueueFull(_) | NameFailure::Overtaken(_)) => true,
            Self::Call(failure)
            | Self::Name(NameFailure::Call(failure))
            | Self::ClusterConfig(ConfigFailure::Call(failure)) => {
                let waits = matches!(
                    failure,
                    CallError::NoQuorum | CallError::Overloaded | CallError::Timeout { maybe_applied: false }
                );
                waits || failure.is_safe_to_retry()
            }
            Self::Handler(handler) => handler.is_unavailable(),
            Self::Route(reason) => matches!(reason, RouteError::NoPlan | RouteError::NoPrimary(_)),
            Self::NoLeader
            | Self::ArbiterAway { .. }
            | Self::Lost(_)
            | Self::KeysFull
            | Self::BacklogFull(_)
            | Self::NodeFull(_)
            | Self::NotRunning(_)
            | Self::IndexNotReady(_)
            | Self::Restoring => true,
            Self::Refused(reason) => matches!(
                reason,
                AskError::NotLeader { .. }
                    | AskError::TooFewNodes { .. }
                    | AskError::SettingChanging
                    | AskError::NotReleased { .. }
            ),
            _ => false,
        }
    }

    /// Returns the error's machine-readable code. The HTTP interface uses the same codes.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Call(failure)
            | Self::Name(NameFailure::Call(failure))
            | Self::ClusterConfig(ConfigFailure::Call(failure)) => failure.code(),
            Self::Typed(_) => "rejected",
            Self::Handler(handler) => handler.code,
            Self::ClusterConfig(ConfigFailure::Invalid(
                Invalid::KeyLen(_) | Invalid::KeyCharacter(_) | Invalid::Reserved(_),
            )) => "bad_key",
            Self::ClusterConfig(ConfigFailure::Invalid(Invalid::ValueLen(_))) => "too_large",
            Self::ClusterConfig(ConfigFailure::Invalid(Invalid::ValueJson(_) | Invalid::OtherType(_))) => {
                "bad_value"
            }
            Self::ClusterConfig(ConfigFailure::Refused(NotWritten::Differs { .. })) => "precondition_failed",
            Self::ClusterConfig(ConfigFailure::Refused(NotWritten::Full)) => "config_full",
            Self::ClusterConfig(ConfigFailure::Refused(NotWritten::Outdated { .. })) => "outdated",
            Self::ClusterConfig(ConfigFailure::NotVisible(_)) => "not_visible",
            Self::Route(RouteError::NoPlan) | Self::Refused(AskError::NoPlan) => "no_plan",
            Self::Route(RouteError::NoPrimary(_)) => "no_primary",
            Self::Key { .. }
            | Self::EntityKey { .. }
            | Self::Route(RouteError::Key(_) | RouteError::KeyTooLong(_)) => "bad_key",
            Self::NotFound(_)
            | Self::Refused(AskError::NoSuchNode(_) | AskError::NoSuchPartition(_))
            | Self::Name(NameFailure::Refused(Refused::NotFound(_))) => "not_found",
            Self::NoSuchEntity => "no_such_entity",
            Self::BadName(_) => "bad_name",
            Self::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. })) => "already_registered",
            Self::Name(NameFailure::Refused(Refused::NotTheHolder { .. })) => "not_the_holder",
            Self::Name(NameFailure::Refused(Refused::NoMember(_))) => "no_member",
            Self::Name(NameFailure::Refused(Refused::TooLong(_))) => "too_large",
            Self::Name(NameFailure::Refused(Refused::Full | Refused::MetaFull)) => "overloaded",
            Self::Name(NameFailure::NoSuchKind { .. }) => "no_such_kind",
            Self::Name(NameFailure::StartFailed(_)) => "start_failed",
            Self::Name(NameFailure::Ignored) | Self::Ignore => "ignored",
            Self::ReplyLater => "reply_later",
            Self::StreamCut(_) => "stream_cut",
            Self::StreamClosed => "stream_closed",
            Self::Name(NameFailure::QueueFull(_)) => "queue_full",
            Self::Name(NameFailure::Overtaken(_)) => "overtaken",
            Self::Name(NameFailure::StartTimeout) | Self::ChildWaits(_) => "start_timeout",
            Self::Name(NameFailure::NotVisible) => "not_visible",
            Self::Name(NameFailure::NoSuchActor) => "no_such_actor",
            Self::NotRecovered(NotRecovered::NotNeeded(_)) => "not_needed",
            Self::NotRecovered(NotRecovered::Unable(_)) => "no_plan",
            Self::NotRecovered(NotRecovered::Unconfirmed(_) | NotRecovered::NotStopped(_)) => "not_confirmed",
            Self::NotRecovered(NotRecovered::Better { .. }) => "newer_elsewhere",
            Self::NotRecovered(NotRecovered::Slow | NotRecovered::Failed(_)) => "not_recovered",
            Self::Lost(_) => "lost",
            Self::BacklogFull(_) => "backlog_full",
            Self::NodeFull(_) => "node_full",
            Self::NotRunning(_) => "not_running",
            Self::Storage(_) => "storage",
            Self::Restoring => "restoring",
            Self::IndexNotReady(_) => "index_not_ready",
            Self::BadLookup(_) => "bad_request",
            Self::Refused(AskError::NotLost { .. }) => "not_lost",
            Self::Refused(AskError::Unserved(_) | AskError::Unanswered { .. }) => "no_primary",
            Self::Refused(AskError::Overtaken(_)) => "overtaken",
            Self::Refused(AskError::TooManyLosses(_)) | Self::KeysFull => "overloaded",
            Self::Refused(AskError::NotLeader { .. }) | Self::NoLeader => "no_leader",
            Self::ArbiterAway { code, .. } => code,
            Self::NoAnswer => "timeout",
            Self::Stopped | Self::Ended(_) => "stopping",
            Self::Refused(AskError::TooFewNodes { .. }) => "too_few_nodes",
            Self::Refused(AskError::Strategy { .. }) => "strategy",
            Self::Refused(AskError::PlanTooLong { .. }) => "plan_too_long",
            Self::Refused(AskError::OlderNodes(_)) => "older_nodes",
            Self::Refused(AskError::Setting(_)) => "bad_setting",
            Self::Refused(AskError::SettingChanging) => "setting_changing",
            Self::Refused(AskError::NotReleased { .. }) => "not_released",
            Self::Topic(_) => "topic",
            Self::Config(_) => "config",
            Self::Secrets(_) => "secrets",
            Self::Worker(_) | Self::Registration(_) | Self::Kinds(_) | Self::Unmergeable { .. } => "workers",
            Self::Child(_) => "children",
            Self::Bind { .. } => "bind",
            Self::Start(_) => "start",
            Self::System { .. } => "system",
        }
    }
}

/// Error in the registration of a kind of worker. The node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkerError {
    /// The `KIND` of a worker is not a valid name.
    #[error("the worker {worker} has an invalid KIND: {why}")]
    Kind {
        /// Type of the worker.
        worker: &'static str,
        /// Why the name is invalid.
        why: NameError,
    },
    /// Two message types of a worker have the same name on the wire.
    #[error(
        "{kind} handles {first} and {second}, which have the same name {name:?}; give one of them another Message::name"
    )]
    Message {
        /// Kind of the worker.
        kind: &'static str,
        /// Name of both types.
        name: &'static str,
        /// First message type.
        first: &'static str,
        /// Second message type.
        second: &'static str,
    },
    /// The worker is registered with [`WorkerHandlers::merges`](crate::WorkerHandlers::merges), but is not replicated.
    #[error("{kind} merges, but is not replicated; register it with Builder::replicated")]
    Merges {
        /// Kind of the worker.
        kind: &'static str,
    },
}

/// Error in the registration of a kind of child, a singleton or a placement. The node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChildError {
    /// The `KIND` of a child is not a valid name.
    #[error("the child {child} has an invalid KIND: {why}")]
    Kind {
        /// Type of the child.
        child: &'static str,
        /// Why the name is invalid.
        why: NameError,
    },
    /// Two message types of a child have the same name on the wire.
    #[error(
        "{kind} receives {first} and {second}, which have the same name {name:?}; give one of them another Message::name"
    )]
    Message {
        /// Kind of the child.
        kind: &'static str,
        /// Name of both types.
        name: &'static str,
        /// First message type.
        first: &'static str,
        /// Second message type.
        second: &'static str,
    },
    /// Two kinds have the same name.
    #[error(transparent)]
    Twice(#[from] ChildTwice),
    /// The name of a custom placement is not valid.
    #[error("the placement {name:?} has an invalid name: {why}")]
    PlacementName {
        /// The name.
        name: String,
        /// Why the name is invalid.
        why: NameError,
    },
    /// The name of a custom placement is already in use.
    #[error(transparent)]
    Placement(#[from] NameTaken),
}

#[cfg(test)]
mod tests {
    use tumen_core::ConfigVersion;

    use super::*;

    #[test]
    fn a_handlers_own_calls_do_not_pass_for_the_handler() {
        use request::CallError;

        let inner = |failure: CallError| Error::from(failure).into_call_error();
        assert!(matches!(inner(CallError::NotReady), CallError::Rejected(_)));
        assert!(matches!(inner(CallError::Timeout { maybe_applied: true }), CallError::WorkerFailed(_)));
        assert!(matches!(Error::NoAnswer.into_call_error(), CallError::WorkerFailed(_)));
        assert_eq!(
            RejectReason::of(&Error::NotRunning("child a waits".into()).into_call_error()),
            Some(RejectReason::Unavailable)
        );
        assert_eq!(Error::rejected("no").into_call_error(), CallError::Rejected("no".into()));
        assert_eq!(Error::failed("half").into_call_error(), CallError::WorkerFailed("half".into()));
    }

    #[test]
    fn an_error_says_whether_anything_changed_and_whether_to_ask_again() {
        for (error, changed, again) in [
            (Error::rejected("no"), Some(false), false),
            (Error::failed("half"), None, false),
            (CallError::NoQuorum.into(), Some(false), true),
            (CallError::Overloaded.into(), Some(false), true),
            (CallError::Fenced { changed: true }.into(), None, false),
            (CallError::Fenced { changed: false }.into(), Some(false), true),
            (CallError::Timeout { maybe_applied: false }.into(), Some(false), true),
            (RouteError::NoPlan.into(), Some(false), true),
            (Error::NoLeader, Some(false), true),
            (Error::NoAnswer, None, false),
            (AskError::TooFewNodes { present: 1, wanted: 3 }.into(), Some(false), true),
            (NameFailure::StartTimeout.into(), Some(true), true),
            (NameFailure::StartFailed("no".into()).into(), Some(false), false),
            (NameFailure::Ignored.into(), Some(false), false),
            (NameFailure::Call(CallError::Timeout { maybe_applied: true }).into(), None, false),
            (NameFailure::Call(CallError::NoQuorum).into(), Some(false), true),
            (ConfigFailure::Call(CallError::NoQuorum).into(), Some(false), true),
            (ConfigFailure::Call(CallError::Timeout { maybe_applied: true }).into(), None, false),
            (ConfigFailure::Refused(NotWritten::Differs { found: None }).into(), Some(false), false),
            (ConfigFailure::NotVisible(ConfigVersion(1)).into(), Some(true), false),
        ] {
            assert_eq!((error.changed(), error.is_safe_to_retry()), (changed, again), "{error}");
        }
    }
}
