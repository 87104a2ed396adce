//! JSON types for the format of the cluster's data: `GET /cluster/format` and `POST /cluster/upgrade`.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/format`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterFormat {
    /// The data format that the cluster writes. tumen 0.1.0 writes format 1, 0.1.1 writes format 2, and 0.1.2
    /// writes format 3 once the cluster has been switched to it. `null` before the first snapshot.
    pub format: Option<u32>,
    /// The newest format that the responding node supports.
    pub newest: u32,
    /// The members that can't read the newest format, including stopped ones.
    pub older_nodes: Vec<String>,
    /// Human-readable advice on the next step towards the newest format. `null` if no step is needed.
    pub advice: Option<String>,
}

/// Response to `POST /cluster/upgrade`. The request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterUpgraded {
    /// The format that the cluster writes from now on.
    pub format: u32,
    /// Version of the current snapshot.
    pub version: u64,
    /// `false` if the cluster had this format already.
    pub changed: bool,
}
