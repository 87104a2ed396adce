//! JSON types for the format of the cluster's data: `GET /cluster/format` and `POST /cluster/upgrade`.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/format`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterFormat {
    /// The data format that the cluster writes.   `null` before the first snapshot.
    pub format: Option<u32>,
    /// The newest format that the responding node supports.
    pub newest: u32,
    /// The members, including stopped ones, that are too old for the next step of the upgrade.
    pub older_nodes: Vec<String>,
    /// Human-readable advice on the next step towards the newest format and version. `null` if no step is needed.
    pub advice: Option<String>,
    /// The cluster's version, such as `0.2.0`. The cluster stores nothing that this version of tumen can't read. `null`
    /// before the first snapshot.
    #[serde(default)]
    pub cluster_version: Option<String>,
}

/// Response to `POST /cluster/upgrade`. The request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterUpgraded {
    /// The format that the cluster writes from now on.
    pub format: u32,
    /// The cluster's version from now on, such as `0.2.0`.
    #[serde(default)]
    pub cluster_version: Option<String>,
    /// Version of the current snapshot.
    pub version: u64,
    /// `false` if the cluster had this format and this version of tumen already.
    pub changed: bool,
}
