//! The error of a request.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// The error.
    pub error: Error,
}

/// Error of a request. It says whether anything changed, and the message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    /// A machine-readable code, such as `no_quorum`, `not_found` or `not_ready`.
    pub code: String,
    /// A human-readable message, which says what happened and what to do next.
    pub message: String,
    /// `true` if the request changed anything. `null` if the node cannot know.
    pub changed: Option<bool>,
}

impl ErrorBody {
    /// Creates the error of a request that changed nothing.
    pub fn unchanged(code: &str, message: impl Into<String>) -> Self {
        Self { error: Error { code: code.to_owned(), message: message.into(), changed: Some(false) } }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changed = match self.changed {
            Some(false) => "nothing was changed",
            Some(true) => "something was changed",
            None => "it is unknown whether anything was changed",
        };
        let prefix = format!("{}: ", self.code);
        let message = self.message.strip_prefix(&prefix).unwrap_or(&self.message);
        if message.contains(&format!("; {changed}")) {
            return write!(f, "{prefix}{message}");
        }
        write!(f, "{prefix}{message} ({changed})")
    }
}
