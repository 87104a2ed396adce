//! The public error of a call. The enum is exhaustive, so it can't get new variants. The runtime uses
//! [`super::request::CallError`] instead.

use serde::{Deserialize, Serialize};

use super::session::keys::KeyConflict;
use crate::compat::{doubt, failure};
use crate::ids::Version;

/// Why a call returned no reply. Each error states what to do next, and whether anything may have changed.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
// With a one-byte discriminant, every `Result` that may contain this error would be copied in unaligned pieces, which
// stalls the processor.
#[repr(u64)]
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
    #[error("{}", failure::describe_rejection(.0, doubt::is_in(.0)))]
    Rejected(String),
    /// The worker crashed or could not be started, or its handler returned a failure.
    #[error("the worker failed, and the call may have been carried out: {}", failure::readable(.0))]
    WorkerFailed(String),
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
    ///
    /// For a rejection, only the error that the call returned and its clones carry this information. An error
    /// that you deserialize, or build from the rejection's text, does not.
    pub const fn maybe_changed(&self) -> bool {
        match self {
            Self::Rejected(text) => doubt::is_in(text),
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
        super::request::CallError::from(conflict).into()
    }
}
