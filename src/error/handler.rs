//! The way of an error from a handler to its caller.
//!
//! ```text
//!  Error ─ into_call_error ─▶ CallError with a Failure ─ tagged fields ─▶ CallError ─ from ─▶ Error
//! ```

use std::fmt;

use serde::Serialize;
use tumen_actors::call_chain::nested;
use tumen_actors::caller::changes;
use tumen_actors::node::ConfigFailure;
use tumen_core::cluster::configuration::Invalid;
use tumen_core::partitions::failure::{Cause, Failure, Source, stored};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, PublicCallError};

use super::{Error, TypedError};

/// The codes of transient errors. The caller of a handler that returns one receives the same code.
const UNAVAILABLE: [&str; 22] = [
    "backlog_full",
    "copy_full",
    "fenced",
    "index_not_ready",
    "lost",
    "no_leader",
    "no_member",
    "no_plan",
    "no_primary",
    "no_quorum",
    "node_full",
    "not_ready",
    "not_released",
    "not_running",
    "overloaded",
    "overtaken",
    "queue_full",
    "restoring",
    "setting_changing",
    "stale",
    "stopping",
    "timeout",
];

/// The content of [`Error::Handler`]. Its [`source`](std::error::Error::source) is its [`ErrorCause`].
#[derive(Clone, Debug)]
pub struct HandlerError {
    pub(crate) error: CallError,
    pub(super) code: &'static str,
    cause: Option<ErrorCause>,
    /// See [`Error::undone`].
    is_undone: bool,
}

/// An error from tumen that a handler received and propagated. If it passed through several handlers, this is the
/// original error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct ErrorCause {
    /// The error's [code](Error::code), such as `overloaded`.
    pub code: String,
    /// The error's message, which describes only the step that failed.
    pub message: String,
    /// The receiver of the call that failed, such as `account/ann`, if it is known.
    pub actor: Option<String>,
}

impl HandlerError {
    fn new(error: CallError) -> Self {
        let cause = error.failure().and_then(|failure| {
            let Source { code, actor } = failure.source.clone()?;
            Some(ErrorCause { code, message: failure.reason().to_owned(), actor })
        });
        let mut handler = Self { code: error.code(), error, cause, is_undone: false };
        if handler.is_unavailable() {
            handler.code =
                handler.passed_on().and_then(|cause| unavailable(&cause.code)).unwrap_or("not_ready");
        }
        handler
    }

    /// Returns the error that the handler propagated, or `None` if the handler didn't propagate this error from
    /// elsewhere.
    pub const fn passed_on(&self) -> Option<&ErrorCause> {
        self.cause.as_ref()
    }

    /// True if tumen has seen no change, and the same request may succeed later.
    pub(crate) const fn is_unavailable(&self) -> bool {
        let CallError::Rejected(failure) = &self.error else { return false };
        !failure.maybe_changed && matches!(failure.rejection(), Some(RejectReason::Unavailable))
    }
}

impl fmt::Display for HandlerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.passed_on().and_then(|cause| cause.actor.as_ref()) {
            Some(actor) => write!(f, "{} (in a call to {actor:?})", self.error),
            None => self.error.fmt(f),
        }
    }
}

impl std::error::Error for HandlerError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.cause.as_ref()?)
    }
}

impl Error {
    /// Returns the text of the rejection if this error has the code `rejected`, regardless of its variant.
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// assert_eq!(Error::rejected("sold out").rejection().as_deref(), Some("sold out"));
    /// assert_eq!(Error::failed("no database").rejection(), None);
    /// ```
    pub fn rejection(&self) -> Option<String> {
        match self {
            Self::Call(PublicCallError::Rejected(text)) => {
                let failure = text.failure();
                Some(if failure.is_in_doubt() && failure.rejection().is_some() {
                    failure.reason().to_owned()
                } else {
                    TypedError::readable(failure)
                })
            }
            Self::Typed(typed) => Some(typed.to_string()),
            Self::Handler(handler) if handler.code == "rejected" => {
                Some(handler.error.failure()?.reason().to_owned())
            }
            _ => None,
        }
    }

    /// Declares that the handler which returns this error has undone all calls that it has made to entities and replicated
    /// workers. Its next attempt then starts afresh, so that its calls run again.
    ///
    /// Without this declaration, a retry gets the stored replies to the calls that have taken effect, and has to make all of
    /// them again. If it omits or changes one, its sent message becomes a dead letter, or its schedule pauses.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default, Serialize, Deserialize)] struct Stock;
    /// # #[tumen::entity("stock")] impl Stock { fn reserve(&mut self) {} fn release(&mut self) {} }
    /// # async fn print_label() -> std::io::Result<()> { Ok(()) }
    /// # async fn f(stock: EntityRef<Stock>) -> Result<()> {
    /// stock.reserve().await?;
    /// if let Err(err) = print_label().await {
    ///     stock.release().await?;
    ///     return Err(Error::failed(err).undone()); // the retry reserves again
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The declaration is stored only when the handler returns. If the node crashes between `release` and the return, the next
    /// run gets the stored reply of `reserve`. So prefer to fail without undoing, and let the retry continue.
    ///
    /// The handler's caller receives the error without the declaration. It has no effect until the cluster's version is 0.3.0.
    #[must_use]
    pub fn undone(self) -> Self {
        match self {
            Self::Typed(mut typed) => {
                typed.is_undone = true;
                Self::Typed(typed)
            }
            Self::Handler(handler) => Self::Handler(Box::new(HandlerError { is_undone: true, ..*handler })),
            other => Self::Handler(Box::new(HandlerError::new(other.into_call_error()))).undone(),
        }
    }

    const fn is_undone(&self) -> bool {
        match self {
            Self::Typed(typed) => typed.is_undone,
            Self::Handler(handler) => handler.is_undone,
            _ => false,
        }
    }

    /// True if the request ran before, and a deletion has erased its reply.
    #[cfg(feature = "http")]
    pub(crate) fn is_reply_erased(&self) -> bool {
        matches!(self, Self::Call(PublicCallError::WorkerFailed(text)) if text.failure().cause == Cause::ReplyErased)
    }

    /// Creates the rejection of a message before the application's code has run. The caller receives it unchanged.
    pub(crate) fn overloaded() -> Self {
        Self::Handler(Box::new(HandlerError::new(CallError::Overloaded)))
    }

    /// As [`Self::overloaded`], but the caller's node retries the message until its deadline.
    pub(crate) fn not_ready() -> Self {
        Self::Handler(Box::new(HandlerError::new(CallError::NotReady)))
    }

    /// Creates a transient rejection, with one of the codes in `UNAVAILABLE`.
    #[cold]
    pub(crate) fn passing(code: &str, reason: String) -> Self {
        let mut failure = Failure::new(Cause::RuntimeRejection(RejectReason::Unavailable), reason);
        failure.source = Some(Source { code: code.to_owned(), actor: None });
        CallError::Rejected(failure).into()
    }

    /// Converts a handler's error into the failure that its caller receives.
    ///
    /// The failure of a call that the handler made becomes the source of another one. If the runtime received `NotReady` from the
    /// handler, it would send the outer message again, although the handler has carried out a part of it.
    #[cold]
    pub(crate) fn into_call_error(self) -> CallError {
        if self.is_undone() {
            nested::declare_undone();
        }

        let mut error = match self {
            Self::Typed(typed) => return CallError::Rejected(typed.to_failure()),
            Self::Handler(handler) => handler.error,
            Self::Call(error @ (PublicCallError::Rejected(_) | PublicCallError::WorkerFailed(_))) => {
                error.into()
            }
            Self::Storage(PublicCallError::WorkerFailed(reason)) => Self::unable(reason).into_call_error(),
            Self::Storage(error) => return error.into(),
            Self::ReplyLater => CallError::WorkerFailed(self.to_string().into()),
            other => other.pass_on(),
        };

        // These causes describe the handler's own call, and not its caller's.
        if let CallError::Rejected(failure) | CallError::WorkerFailed(failure) = &mut error {
            match failure.cause {
                Cause::RuntimeRejection(rejection) if rejection.is_about_request() => {
                    failure.cause = Cause::RuntimeRejection(RejectReason::Other);
                }
                Cause::Typed => *failure = stored::spell(failure).into(),
                _ => {}
            }
        }
        error
    }

    fn pass_on(&self) -> CallError {
        let code = self.code();
        // The router reports these as rejections.
        let is_runtime_rejection = matches!(
            self,
            Self::BacklogFull(_)
                | Self::NodeFull(_)
                | Self::NotRunning(_)
                | Self::KeysFull
                | Self::NoSuchEntity
        );
        let call = changes::take_failed_call()
            .filter(|call| call.code == code || is_runtime_rejection && call.code == "rejected");
        let actor = call.and_then(|call| call.actor);

        let is_unchanged = is_runtime_rejection || self.reported_change() == Some(false);
        let cause =
            if is_unchanged { Cause::RuntimeRejection(self.as_reject_reason()) } else { Cause::Plain };
        let mut failure = match self {
            Self::BacklogFull(text) | Self::NodeFull(text) | Self::NotRunning(text) => {
                Failure::new(cause, text.as_str())
            }
            other => Failure::new(cause, other.to_string()),
        };
        failure.maybe_unseen = is_unchanged && self.reported_change().is_none();
        if actor.is_some()
            || !matches!(cause, Cause::RuntimeRejection(RejectReason::Invalid | RejectReason::Other))
        {
            failure.source = Some(Source { code: code.to_owned(), actor });
        }
        if is_unchanged { CallError::Rejected(failure) } else { CallError::WorkerFailed(failure) }
    }

    fn as_reject_reason(&self) -> RejectReason {
        let (rejection, text) = match self {
            Self::BacklogFull(text) => (RejectReason::BacklogFull, text),
            Self::NodeFull(text) => (RejectReason::NodeFull, text),
            Self::NotRunning(text) => (RejectReason::NotRunning, text),
            Self::Key { .. }
            | Self::EntityKey { .. }
            | Self::NoSuchEntity
            | Self::BadName(_)
            | Self::BadLookup(_)
            | Self::ClusterConfig(ConfigFailure::Invalid(
                Invalid::KeyLen(_) | Invalid::KeyCharacter(_) | Invalid::Reserved(_) | Invalid::ValueLen(_),
            )) => return RejectReason::Invalid,
            _ if unavailable(self.code()).is_some() => return RejectReason::Unavailable,
            _ => return RejectReason::Other,
        };
        // These three can be stored only with the runtime's own texts.
        if stored::read(text).rejection() == Some(rejection) { rejection } else { RejectReason::Unavailable }
    }
}

impl From<CallError> for Error {
    #[cold]
    fn from(error: CallError) -> Self {
        let Some(failure) = error.failure() else { return Self::Call(error.into()) };
        if let Some(typed) = TypedError::of(failure) {
            return Self::Typed(Box::new(typed));
        }

        let text = || {
            let text = if failure.maybe_unseen { failure.reason() } else { &failure.text };
            let mut text = Failure::new(failure.cause, text);
            text.maybe_unseen = failure.maybe_unseen;
            text.into()
        };
        match failure.rejection() {
            _ if failure.has_failed_halfway() => {}
            Some(RejectReason::NoSuchEntity) if !failure.maybe_changed => return Self::NoSuchEntity,
            Some(RejectReason::KeysFull) if !failure.maybe_changed => return Self::KeysFull,
            Some(RejectReason::BacklogFull) => return Self::BacklogFull(text()),
            Some(RejectReason::NodeFull) => return Self::NodeFull(text()),
            Some(RejectReason::NotRunning) => return Self::NotRunning(text()),
            _ if failure.source.is_none() => return Self::Call(error.into()),
            _ => {}
        }
        Self::Handler(Box::new(HandlerError::new(error)))
    }
}

impl From<PublicCallError> for Error {
    #[cold]
    fn from(error: PublicCallError) -> Self {
        CallError::from(error).into()
    }
}

fn unavailable(code: &str) -> Option<&'static str> {
    UNAVAILABLE.into_iter().find(|known| *known == code)
}
