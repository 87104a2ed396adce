//! Errors of requests to the nodes, and of checks of their responses.

use tumen_core::ids::NameError;

/// Reason why the cluster did not give the expected answer. A later attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No complete response arrived.
    #[error("{url}: {why}")]
    Request {
        /// The address of the request.
        url: String,
        /// The cause.
        why: ureq::Error,
    },
    /// The node responded with an error.
    #[error("{url}: {message}")]
    Response {
        /// The address of the request.
        url: String,
        /// The node's error.
        message: String,
    },
    /// The response is not the expected JSON.
    #[error("{url}: {why}")]
    Json {
        /// The address of the request.
        url: String,
        /// The cause.
        why: serde_json::Error,
    },
    /// A snapshot contains an invalid node name.
    #[error("{name:?}: {why}")]
    NodeName {
        /// The invalid name.
        name: String,
        /// The cause.
        why: NameError,
    },
    /// The cluster is not in the expected state.
    #[error("{0}")]
    State(String),
}
