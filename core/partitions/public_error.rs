//! The public error of a call. The runtime uses [`request::CallError`], which also travels between nodes.

use std::fmt;
use std::ops::Deref;

use super::failure::{self, Cause, Failure, stored};
use super::reject_reason::RejectReason;
use super::request;
use super::session::keys::KeyConflict;
use crate::ids::Version;
use crate::partitions::failure::stored::StoredError;
use serde::{Deserialize, Serialize};

/// Why a call returned no reply. Each error states what to do next, and whether anything may have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
// With a one-byte discriminant, every `Result` that may contain this error would be copied in unaligned pieces, which
// stalls the processor.
#[repr(u64)]
#[serde(from = "StoredError", into = "StoredError")]
#[non_exhaustive]
pub enum CallError {
    /// The caller's snapshot (its partition assignment) is older than the receiver's. Nothing changed. Wait
    /// until the caller has `version`, then retry.
    #[error("the caller's snapshot is out of date, version {version} is current; nothing changed; retry")]
    Stale {
        /// Version of the receiver's snapshot.
        version: Version,
    },
    /// The receiver does not serve the partition yet, or its snapshot is older than the caller's. Nothing changed;
    /// retry.
    #[error("the partition is not served yet; nothing changed; retry")]
    NotReady,
    /// The node has no lease, because it cannot reach the majority of the cluster. Nothing changed.
    #[error(
        "the node is cut off from the majority of the cluster; nothing changed; retry later, or on another node"
    )]
    NoQuorum,
    /// The partition moved to another node during the call.
    #[error("the partition moved to another node during the call{}", may_have(.changed))]
    Fenced {
        /// True if the worker may have processed the call.
        changed: bool,
    },
    /// A queue is full, or is too long for the call to meet its deadline. Nothing changed. Retry later, or
    /// send fewer calls per second.
    #[error(
        "overloaded: a queue is full, or too long for the deadline; nothing changed; retry later (for casts to a remote \
         worker, see `stream_casts`)"
    )]
    Overloaded,
    /// The partition does not exist or has no primary.
    #[error("{0}")]
    NoPartition(String),
    /// No reply arrived before the deadline, or the receiving node is gone.
    #[error("no reply: the deadline passed, or the receiving node is gone{}", may_have(.maybe_applied))]
    Timeout {
        /// True if the worker may have processed the call, or may still do so.
        maybe_applied: bool,
    },
    /// The worker rejected the call. The text is meant for the caller.
    #[error("{}", describe_rejection(.0.failure()))]
    Rejected(ErrorText),
    /// The worker crashed or could not be started, or its handler returned a failure.
    #[error("the worker failed, and the call may have been carried out: {0}")]
    WorkerFailed(ErrorText),
}

/// The text of an error. You can use it like a `&str`, and create it with `into()`.
///
/// It also records whether the request may have changed something.
#[derive(Clone, PartialEq, Eq)]
pub struct ErrorText {
    failure: Box<Failure>,
    /// True if the error comes from a record that doesn't show what the failed code had changed elsewhere.
    is_incomplete: bool,
}

impl ErrorText {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.failure.text
    }

    /// True if the request may have changed something before it was rejected.
    pub const fn maybe_changed(&self) -> bool {
        self.failure.is_in_doubt()
    }

    #[doc(hidden)]
    pub const fn failure(&self) -> &Failure {
        &self.failure
    }

    #[doc(hidden)]
    pub const fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    #[doc(hidden)]
    pub const fn set_incomplete(&mut self) {
        self.is_incomplete = true;
    }
}

impl Deref for ErrorText {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

// Neither form shows the failure's details, which are only for operators.
impl fmt::Display for ErrorText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), f)
    }
}

impl fmt::Debug for ErrorText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl PartialEq<str> for ErrorText {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for ErrorText {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

#[doc(hidden)]
impl From<Box<Failure>> for ErrorText {
    fn from(failure: Box<Failure>) -> Self {
        Self { failure, is_incomplete: false }
    }
}

impl From<String> for ErrorText {
    fn from(text: String) -> Self {
        Failure::new(Cause::Plain, text).into()
    }
}

impl From<&str> for ErrorText {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<ErrorText> for String {
    fn from(text: ErrorText) -> Self {
        text.failure.text
    }
}

fn describe_rejection(failure: &Failure) -> String {
    match failure.cause {
        Cause::RuntimeRejection(_) if failure.is_in_doubt() => failure::in_doubt(failure.reason()),
        Cause::Typed => format!("rejected: {}", stored::spell(failure)),
        _ => format!("rejected: {}", failure.text),
    }
}

fn may_have(changed: &bool) -> &'static str {
    if *changed { "; the call may have been carried out" } else { "; nothing changed; retry" }
}

impl CallError {
    /// True if the same call may be sent again immediately without the risk that it takes effect twice.
    pub const fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::Stale { .. } | Self::NotReady | Self::Fenced { changed: false })
    }

    /// True if the call may have changed something.
    pub const fn maybe_changed(&self) -> bool {
        match self {
            Self::Rejected(text) => text.maybe_changed(),
            Self::Fenced { changed: true }
            | Self::Timeout { maybe_applied: true }
            | Self::WorkerFailed(_) => true,
            _ => false,
        }
    }

    /// The error's machine-readable code, as used in the HTTP API.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Stale { .. } => "stale",
            Self::NotReady => "not_ready",
            Self::NoQuorum => "no_quorum",
            Self::Fenced { .. } => "fenced",
            Self::Overloaded => "overloaded",
            Self::NoPartition(_) => "no_partition",
            Self::Timeout { .. } => "timeout",
            Self::Rejected(_) => "rejected",
            Self::WorkerFailed(_) => "worker_failed",
        }
    }
}

impl From<KeyConflict> for CallError {
    fn from(conflict: KeyConflict) -> Self {
        request::CallError::from(conflict).into()
    }
}

impl From<request::CallError> for CallError {
    fn from(error: request::CallError) -> Self {
        let for_caller = |mut failure: Box<Failure>| {
            failure.details = None;
            ErrorText::from(failure)
        };
        match error {
            request::CallError::Stale { version } => Self::Stale { version },
            request::CallError::NotReady => Self::NotReady,
            request::CallError::NoQuorum => Self::NoQuorum,
            request::CallError::Fenced { changed } => Self::Fenced { changed },
            request::CallError::Overloaded => Self::Overloaded,
            request::CallError::NoPartition(reason) => Self::NoPartition(reason),
            request::CallError::Timeout { maybe_applied } => Self::Timeout { maybe_applied },
            request::CallError::Rejected(failure) if failure.has_failed_halfway() => Self::WorkerFailed(
                Failure::new(Cause::RuntimeRejection(RejectReason::Other), failure.reason()).into(),
            ),
            request::CallError::Rejected(failure) => Self::Rejected(for_caller(failure)),
            request::CallError::WorkerFailed(failure) => Self::WorkerFailed(for_caller(failure)),
        }
    }
}

impl From<CallError> for request::CallError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Stale { version } => Self::Stale { version },
            CallError::NotReady => Self::NotReady,
            CallError::NoQuorum => Self::NoQuorum,
            CallError::Fenced { changed } => Self::Fenced { changed },
            CallError::Overloaded => Self::Overloaded,
            CallError::NoPartition(reason) => Self::NoPartition(reason),
            CallError::Timeout { maybe_applied } => Self::Timeout { maybe_applied },
            CallError::Rejected(text) => Self::Rejected(text.failure),
            CallError::WorkerFailed(text) => Self::WorkerFailed(text.failure),
        }
    }
}

impl From<StoredError> for CallError {
    fn from(stored: StoredError) -> Self {
        request::CallError::from(stored).into()
    }
}

impl From<CallError> for StoredError {
    fn from(error: CallError) -> Self {
        request::CallError::from(error).to_stored()
    }
}
