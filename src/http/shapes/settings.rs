//! JSON types of `/cluster/settings`, which contains the settings of the users' partitions that the whole cluster shares.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Version of the present snapshot. 0 before the first one; the values are then those with which the answering node was
    /// started.
    pub version: u64,
    /// The settings. All but `partitions` and `partitioner` can be changed.
    pub settings: Vec<ClusterSetting>,
}

/// A setting in [`ClusterSettings`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSetting {
    /// Name of the setting, as in its flag.
    pub name: String,
    /// Present value.
    pub value: String,
    /// Value with which the answering node was started, if it is different.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_with: Option<String>,
    /// Advice for people on how to resolve the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

/// Body of `PUT /cluster/settings/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetClusterSetting {
    /// New value, as a text or a number.
    pub value: serde_json::Value,
}

/// Response to `PUT /cluster/settings/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettingChanged {
    /// Name of the setting.
    pub name: String,
    /// Present value.
    pub value: String,
    /// Version of the present snapshot, which contains the value.
    pub version: u64,
    /// `true` if the setting had a different value before.
    pub changed: bool,
}

/// Response to `GET /cluster/arbiter`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterArbiter {
    /// The arbiter's error if it refuses this node the parts of the copy of the children. Otherwise `null`.
    pub parts_refused: Option<String>,
}

/// Response to `GET /cluster/arbiter/former-copies`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FormerCopies {
    /// The copies, by place.
    pub copies: Vec<FormerCopy>,
}

/// The arbiter's copy of the children of a former cluster, without which a later cluster began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FormerCopy {
    /// Number of the part whose record holds it, 1 to 4.
    pub place: usize,
    /// The time at which that cluster wrote it. `null` if the copy is unreadable or has no time.
    pub written_unix_ms: Option<u64>,
}

/// Response to `GET /cluster/lease`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterLease {
    /// The length that the leader grants, in milliseconds.
    pub length_ms: u64,
    /// The [reason](crate::LeaseReason) for it: `automatic`, `lengthened`, `set` or `inherited`.
    pub reason: String,
    /// The length after the change that is under way. `null` if there is none.
    pub changing_to_ms: Option<u64>,
    /// The members that are too old to follow a change. The lease can't change while there are any.
    pub older_nodes: Vec<String>,
    /// All of this as a text for people.
    pub message: String,
}
