//! JSON types of `/cluster/views`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::health::HealthReason;

/// Response to `GET /cluster/views`: the cluster as each node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg(feature = "http")]
pub struct NodeViews {
    /// The view of the responding node, followed by the views that its connected nodes sent within 1 s. A
    /// node with an older version may not send a view.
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
    /// Id of the node's cluster. `null` before the node's first snapshot.
    pub cluster_id: Option<String>,
    /// Version of the newest snapshot that the node knows.
    pub version: u64,
    /// The leader. `null` if the node knows of no leader.
    pub leader: Option<String>,
    /// Other members to which the node is connected.
    pub connected: Vec<String>,
    /// Other members to which the node is not connected.
    pub disconnected: Vec<String>,
    /// The reason why the node is not ready. `null` if the node is ready.
    pub not_ready: Option<String>,
    /// Number of invariant violations that the node has detected.
    pub violations: u64,
    /// The reasons that the node's last health check reported.
    pub reasons: Vec<HealthReason>,
    /// `true` if the node has no writable directory for its crash record, which it uses to identify code that
    /// crashes the process.
    #[serde(default)]
    pub lacks_crash_record: bool,
    /// The calls that the node has made, by receiver. They cover the last 3 s, or up to 15 s if the calls are
    /// failing.
    #[serde(default)]
    pub calls: Vec<RecentCalls>,
    /// The percentage of the node's threads or CPUs that was in use during the last 5 s.
    #[serde(default)]
    pub threads_busy_percent: u8,
    /// For each peer, the number of connections that delivered nothing and were replaced during the last 10
    /// minutes.
    #[serde(default)]
    pub dead_connections: BTreeMap<String, u32>,
    /// Human-readable notes on the node's background work: work for which every run is rejected, and work
    /// that has failed recently but that the health check doesn't report.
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
    /// Number of calls. If the calls are failing, the count begins when the failures began.
    pub calls: u64,
    /// Number of calls that failed or are about to fail. 0 if they are less than 5 % of all calls.
    pub failed: u64,
    /// Number of different keys, up to 3, for which calls have failed in the last minute. `null` if none is known.
    #[serde(default)]
    pub failing_keys: Option<u64>,
    /// A human-readable example: the key and the error of one failed call.
    #[serde(default)]
    pub example: Option<String>,
}
