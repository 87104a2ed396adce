//! JSON types of `/log-level` and `/reload`.

use serde::{Deserialize, Serialize};

/// Response to `GET`, `PUT` and `DELETE /log-level`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLevel {
    /// Current log filter, with directives as in `RUST_LOG`.
    pub filter: String,
    /// Log filter with which the node was started.
    pub started_with: String,
}

/// Body of `PUT /log-level`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLogLevel {
    /// The new log filter. `debug` sets the level of all modules that don't have their own level, and
    /// `MODULE=debug` sets the level of one module. Separate several directives with commas.
    pub filter: String,
}

/// Response to `POST /reload`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reloaded {
    /// Number of cookies from a file that the node accepts.
    pub cookies: usize,
    /// Number of HTTP tokens from a file that the node accepts.
    pub http_tokens: usize,
    /// `true` if a cookie, a token or a certificate was added or removed.
    pub changed: bool,
}
