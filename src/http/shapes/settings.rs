//! JSON types of `/cluster/settings`, which contains the settings of the users' partitions that the whole cluster shares.

use serde::{Deserialize, Serialize};

/// Response to `GET /cluster/settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Version of the current snapshot. Before the first snapshot, the version is 0, and the values are those
    /// with which the responding node was started.
    pub version: u64,
    /// The settings. All but `partitions` and `partitioner` can be changed.
    pub settings: Vec<ClusterSetting>,
}

/// A setting in [`ClusterSettings`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSetting {
    /// Name of the setting, as in its flag.
    pub name: String,
    /// Current value.
    pub value: String,
    /// The value with which the responding node was started, if it differs from the current value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_with: Option<String>,
    /// Human-readable advice on how to resolve the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
}

/// Body of `PUT /cluster/settings/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetClusterSetting {
    /// The new value, as a string or a number.
    pub value: serde_json::Value,
}

/// Response to `PUT /cluster/settings/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettingChanged {
    /// Name of the setting.
    pub name: String,
    /// Current value.
    pub value: String,
    /// Version of the current snapshot, which contains the new value.
    pub version: u64,
    /// `true` if the setting had a different value before.
    pub changed: bool,
}

/// Response to `GET /cluster/arbiter`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterArbiter {
    /// The arbiter stores its copy of the children in several parts. If the arbiter denies this node access
    /// to those parts, this field contains its error. Otherwise the field is `null`.
    pub parts_refused: Option<String>,
}

/// Response to `GET /cluster/arbiter/former-copies`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FormerCopies {
    /// The copies, sorted by `place`.
    pub copies: Vec<FormerCopy>,
}

/// The arbiter's copy of the children of a previous cluster. A later cluster started without using this copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FormerCopy {
    /// Number of the part whose record contains this copy, from 1 to 4.
    pub place: usize,
    /// The time at which the previous cluster wrote the copy, in milliseconds since 1970. `null` if the copy
    /// is unreadable or has no timestamp.
    pub written_unix_ms: Option<u64>,
}

/// Response to `GET /cluster/lease`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterLease {
    /// Length of the lease that the leader grants, in milliseconds.
    pub length_ms: u64,
    /// The [reason](crate::admin::LeaseReason) for this length: `automatic`, `lengthened`, `set` or `inherited`.
    pub reason: String,
    /// The length that the lease will have after the change that is in progress. `null` if no change is in
    /// progress.
    pub changing_to_ms: Option<u64>,
    /// Always empty. The command of 0.2.0 requires the field.
    pub older_nodes: Vec<String>,
    /// A human-readable summary of the other fields.
    pub message: String,
}
