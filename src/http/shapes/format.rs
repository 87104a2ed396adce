//! JSON types for the format of the cluster's data: `GET /cluster/format` and `POST /cluster/upgrade`.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/format`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterFormat {
    /// The format that the cluster writes: 1 is that of tumen 0.1.0, 2 that of 0.1.1, and 3 that of 0.1.2 after the switch.
    /// `null` before the first snapshot.
    pub format: Option<u32>,
    /// The newest format that the answering node knows.
    pub newest: u32,
    /// The members that can't read the newest format, including stopped ones.
    pub older_nodes: Vec<String>,
    /// The next step towards the newest format, for people. `null` if there is none.
    pub advice: Option<String>,
}

/// Response to `POST /cluster/upgrade`. The request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterUpgraded {
    /// The format that the cluster writes from now on.
    pub format: u32,
    /// Version of the present snapshot.
    pub version: u64,
    /// `false` if the cluster had this format already.
    pub changed: bool,
}
