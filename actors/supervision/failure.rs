//! The errors and panics of the application's code, whose types the runtime doesn't know.

use std::fmt::Display;

/// Why an actor or a task can't start or continue. Its supervisor treats all causes alike, and reports this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

impl Failure {
    /// Keeps the text of an error.
    pub fn of(why: impl Display) -> Self {
        Self(why.to_string())
    }
}

/// A caught panic, with its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Panic(pub String);
