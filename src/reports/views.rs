//! JSON types of `/cluster/views`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::health::HealthReason;

/// Response to `GET /cluster/views`: the cluster as each node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeViews {
    /// The view of the answering node, followed by those that its connected nodes sent within 1 s. An older node may send none.
    pub views: Vec<NodeView>,
}

/// The cluster as one node sees it. Nodes also send this type to each other, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeView {
    /// Name of the node.
    pub name: String,
    /// Boot id of the node, in hexadecimal.
    pub boot: String,
    /// Id of its cluster. `null` before its first snapshot.
    pub cluster_id: Option<String>,
    /// Version of the newest snapshot that it knows.
    pub version: u64,
    /// The leader. `null` if it knows none.
    pub leader: Option<String>,
    /// Other members to which it has a connection.
    pub connected: Vec<String>,
    /// Other members to which it has none.
    pub disconnected: Vec<String>,
    /// Reason why it is not ready. `null` if it is ready.
    pub not_ready: Option<String>,
    /// Number of violations of invariants that it has detected.
    pub violations: u64,
    /// Reasons of its last health check.
    pub reasons: Vec<HealthReason>,
    /// `true` if it has no writable directory for the record by which it finds code that crashes it.
    #[serde(default)]
    pub lacks_crash_record: bool,
    /// Its own calls by receiver: those of the last 3 s, or of up to 15 s if they fail.
    #[serde(default)]
    pub calls: Vec<RecentCalls>,
    /// Share of its threads or of its CPUs that was in use in the last 5 s, in percent.
    #[serde(default)]
    pub threads_busy_percent: u8,
    /// Number of its connections to each node that delivered nothing and were replaced, in the last 10 minutes.
    #[serde(default)]
    pub dead_connections: BTreeMap<String, u32>,
    /// Its background work that is only rejected, or has failed lately without being a reason of health, for people.
    #[serde(default)]
    pub work_notes: Vec<String>,
}

/// The recent calls of one node to the actors of one kind on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecentCalls {
    /// The receiving node. `null` if none was chosen when the calls began.
    pub node: Option<String>,
    /// Role of the actors, such as `entity`.
    pub role: String,
    /// Kind of the actors.
    pub kind: String,
    /// Number of calls. If they fail, it counts from the beginning of the failures.
    pub calls: u64,
    /// Number of them that failed, or are about to. 0 if that is less than 5 %.
    pub failed: u64,
    /// For entities: the key and the error of a call that failed, for people.
    #[serde(default)]
    pub example: Option<String>,
}
