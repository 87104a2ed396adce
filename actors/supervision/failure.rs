//! The errors and panics of the application's code, whose types the runtime doesn't know.

use std::fmt::Display;

/// Why an actor or a task can't start or continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// The text that its supervisor reports.
    pub text: String,
    /// True if the failure only passes on a rejection by tumen, which may not recur. Such a failure doesn't count
    /// against the restart limit.
    pub is_runtime_rejection: bool,
}

impl Failure {
    /// Keeps the text of an error.
    pub fn of(reason: impl Display) -> Self {
        Self { text: reason.to_string(), is_runtime_rejection: false }
    }
}

/// A caught panic, with its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Panic(pub String);
