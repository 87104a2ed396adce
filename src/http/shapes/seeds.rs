//! JSON types of `/cluster/seeds`, which lists the addresses at which the answering node looks for others.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/seeds`: the addresses at which the responding node found no other node in its
/// last attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seeds {
    /// The addresses. Cluster ports are listed first.
    pub unreached: Vec<UnreachedSeed>,
    /// Number of addresses.
    pub count: usize,
}

/// An address in [`Seeds`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreachedSeed {
    /// `HOST:PORT` of a cluster port, or `http://HOST:PORT` of an HTTP interface.
    pub address: String,
    /// A human-readable reason why no node was found.
    pub cause: String,
    /// Maximum time until the next attempt, in milliseconds. 0 while an attempt is in progress.
    pub next_try_ms: u64,
}
