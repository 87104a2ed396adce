//! Hides a "may have changed something" flag in a released error variant that has only a text, such as
//! [`PublicCallError::Rejected`].
//!
//! Programs match these variants and compare their texts, so neither can change, and `changed` is a `const fn`. So the
//! flag is the spare capacity of the text's buffer: more than a growing `String` ever has. A text that has such
//! capacity by chance only loses the assurance that nothing changed.

use crate::partitions::request::PublicCallError;

/// A `String` at most doubles when it grows, and its first buffer is shorter than this.
const SPARE_MIN: usize = 16;

/// Returns the same text, with or without the flag.
pub fn with(mut text: String, is_in_doubt: bool) -> String {
    if is_in_doubt {
        text.reserve_exact(text.len() + SPARE_MIN);
    }
    text
}

/// Returns whether the request of this text may have changed something.
pub const fn is_in(text: &String) -> bool {
    text.capacity() >= 2 * text.len() + SPARE_MIN
}

impl Clone for PublicCallError {
    fn clone(&self) -> Self {
        match self {
            Self::Stale { version } => Self::Stale { version: *version },
            Self::NotReady => Self::NotReady,
            Self::NoQuorum => Self::NoQuorum,
            Self::Fenced { changed } => Self::Fenced { changed: *changed },
            Self::Overloaded => Self::Overloaded,
            Self::NoPartition(reason) => Self::NoPartition(reason.clone()),
            Self::Timeout { maybe_applied } => Self::Timeout { maybe_applied: *maybe_applied },
            Self::Rejected(text) => Self::Rejected(with(text.clone(), is_in(text))),
            Self::WorkerFailed(text) => Self::WorkerFailed(text.clone()),
        }
    }
}
