//! The error type of this crate. Each error says what happened, whether anything changed, and what to do next.

pub(crate) mod config;
mod handler;
pub(crate) mod sources;
mod typed;
pub(crate) mod variants;

use std::fmt::{self, Display};

use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::ChildTwice;
use tumen_actors::node::{ConfigFailure, LeaderRequestError, NotRecovered};
use tumen_core::cluster::configuration::{Invalid, Refused as NotWritten};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::ids::NameError;
use tumen_core::names::children::placement_registry::NameTaken;
use tumen_core::names::registry::directory::Refused;
use tumen_core::partitions::failure::{self, Cause, Failure};
use tumen_core::partitions::public_error::CallError;
pub use tumen_core::partitions::public_error::ErrorText;
use tumen_core::partitions::reject_reason::{self, RejectReason};
use tumen_core::partitions::request;
use tumen_core::partitions::routing::RouteError;

pub use self::handler::{ErrorCause, HandlerError};
pub use self::typed::TypedError;
pub(crate) use self::variants::{Error, Result};

fn describe_rejection(text: &ErrorText) -> String {
    if text.maybe_changed() { failure::in_doubt(text) } else { text.to_string() }
}

impl From<LeaderRequestError> for Error {
    fn from(failure: LeaderRequestError) -> Self {
        match failure {
            LeaderRequestError::Rejected(reason) => Self::Refused(reason),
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
    pub(crate) fn runtime_rejection(reason: impl Display) -> Self {
        Self::Call(reject_reason::runtime_rejection(reason.to_string()).into())
    }

    /// As [`Self::runtime_rejection`], for a value that is invalid or exceeds a fixed limit. A sent message doesn't wait for a cure.
    #[cold]
    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::Call(reject_reason::invalid(reason.to_string()).into())
    }

    /// As [`Self::runtime_rejection`], for a fault of the node. Callers see it as a failure.
    pub(crate) fn unable(reason: impl Display) -> Self {
        let failure = Failure::new(Cause::RuntimeRejection(RejectReason::Other), reason.to_string());
        Self::Call(request::CallError::WorkerFailed(failure).into())
    }

    /// Converts the error of a later step of an operation. `done` describes what the earlier steps have changed.
    pub(crate) fn after(self, done: &str) -> Self {
        let error = self.into_call_error();
        let reason = error.failure().map_or_else(|| error.code(), Failure::reason);
        Self::failed(format!("{done}, but then: {reason}"))
    }

    /// True if an application's handler has rejected its message, so that another try would be useless.
    #[cfg(any(feature = "entities", feature = "http"))]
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
                handler.error.failure().is_none_or(|failure| failure.rejection().is_some())
            }
            other => other.reported_change() == Some(false),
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
        if self.is_incomplete() { None } else { self.reported_change() }
    }

    /// Marks an error that was rebuilt from a record which doesn't show what the failed code had changed elsewhere.
    pub(crate) fn into_incomplete(mut self) -> Self {
        match &mut self {
            Self::Call(CallError::Rejected(text))
            | Self::BacklogFull(text)
            | Self::NodeFull(text)
            | Self::NotRunning(text) => text.set_incomplete(),
            Self::Typed(typed) => typed.is_incomplete = true,
            _ => {}
        }
        self
    }

    const fn is_incomplete(&self) -> bool {
        match self {
            Self::Call(CallError::Rejected(text))
            | Self::BacklogFull(text)
            | Self::NodeFull(text)
            | Self::NotRunning(text) => text.is_incomplete(),
            Self::Typed(typed) => typed.is_incomplete,
            // The child's `start` may have called others.
            Self::Name(NameFailure::StartFailed(_)) => true,
            _ => false,
        }
    }

    /// As [`Self::changed`], without the doubt about an [incomplete](Self::into_incomplete) error. A handler that passes such
    /// an error on reports its own changes.
    const fn reported_change(&self) -> Option<bool> {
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
            Self::BacklogFull(text) | Self::NodeFull(text) | Self::NotRunning(text)
                if text.maybe_changed() =>
            {
                None
            }
            Self::StreamCut(_) | Self::StreamClosed => None,
            Self::Name(NameFailure::NotDurable(_)) | Self::ClusterConfig(ConfigFailure::NotDurable(_)) => {
                None
            }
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
            Self::Name(NameFailure::NotDurable(_)) | Self::ClusterConfig(ConfigFailure::NotDurable(_)) => {
                "not_durable"
            }
            Self::Name(NameFailure::CopyFull) | Self::ClusterConfig(ConfigFailure::CopyFull) => "copy_full",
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
            // These enums may grow, so give each new variant its code above.
            Self::Route(_)
            | Self::Refused(_)
            | Self::NotRecovered(_)
            | Self::Name(_)
            | Self::ClusterConfig(_) => "system",
        }
    }
}

/// Error in the registration of a kind of worker. The node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
    /// The worker is registered with [`WorkerHandlers::merges`](crate::worker::WorkerHandlers::merges), but is not replicated.
    #[error("{kind} merges, but is not replicated; register it with Builder::replicated")]
    Merges {
        /// Kind of the worker.
        kind: &'static str,
    },
}

/// Error in the registration of a kind of child, a singleton or a placement. The node does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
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
            (NameFailure::StartFailed("no".into()).into(), None, false),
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
