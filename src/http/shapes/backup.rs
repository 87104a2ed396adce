//! JSON types of `/backup` and `/restore`, which `tumen backup` and `tumen restore` use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use tumen_core::cluster::backup::restore::Stage as RestoreStage;
use tumen_core::cluster::deploys::stored_names::{NameRecord, ProgramNames};

/// Response to `GET /backup`: the data that can be backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupContents {
    /// Newest format of records that the node reads and writes.
    pub format: u32,
    /// Name of the cluster.
    pub cluster: String,
    /// Random identity of the cluster, 16 hexadecimal digits.
    pub id: String,
    /// Version of the newest snapshot that the responding node knows.
    pub version: u64,
    /// Number of partitions.
    pub partitions: u32,
    /// Durability mode, which defines what the acknowledgement of a write guarantees: `async`, `sync` or `strong`.
    pub mode: String,
    /// Kinds of worker that keep a state, by name.
    pub kinds: Vec<BackupKind>,
}

/// An additional field in the response to `GET /backup`: the data that no backup can include.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnregisteredKinds {
    /// Kinds whose data the cluster stores, but that the program of the responding node doesn't register.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unregistered: Vec<String>,
    /// The primaries that didn't respond. They may store further such kinds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
}

/// A kind of worker that keeps a state. Element of [`BackupContents`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKind {
    /// Name of the kind.
    pub kind: String,
    /// `true` if the kind can be backed up, which means that the program implements `tumen::worker::Backup` for it.
    pub backs_up: bool,
}

/// Response to `GET /backup/kinds/{kind}`: whether the workers of the kind store anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptByKind {
    /// Name of the kind.
    pub kind: String,
    /// An arbitrary key that has a value. `null` if the workers store nothing.
    pub example: Option<String>,
}

/// Response to `POST /backup/kinds/{kind}` and `POST /backup/{subject}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restored {
    /// Number of records that were written.
    pub written: u64,
    /// Number of records whose key had the same value already.
    pub same: u64,
    /// Number of records whose key had a different value.
    pub different: u64,
    /// One of the keys with a different value.
    pub example: Option<String>,
}

/// Response to `POST /backup/cuts`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConsistentSnapshot {
    /// Id of the point-in-time copy that the backup reads.
    pub cut: u64,
    /// Always `true`: the copy is a consistent snapshot of all data. The command of 0.2.0 reads the field.
    #[serde(default)]
    pub is_one_moment: bool,
}

/// Body of `PUT /backup/last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompleteBackup {
    /// Id of the cluster that was backed up.
    pub id: String,
    /// Time since the backup began, in milliseconds.
    pub age_ms: u64,
}

impl CompleteBackup {
    /// Creates the body.
    pub const fn new(id: String, age_ms: u64) -> Self {
        Self { id, age_ms }
    }
}

/// Response to `GET /backup/last`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LastBackup {
    /// Time since the last complete backup began, in milliseconds. `null` if the cluster never had one.
    pub age_ms: Option<u64>,
}

/// An additional field in the response to `GET /backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupSettings {
    /// The cluster's settings, by name. A restore compares these settings, but doesn't change any.
    pub settings: BTreeMap<String, String>,
}

/// Additional fields in the response to `GET /backup`: the names of fields, variants and parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupNames {
    /// The names that the cluster's programs have had. A backup contains them.
    pub recorded_names: NameRecord,
    /// The names of the responding node's program. A restore checks them against those of the backup.
    pub program_names: ProgramNames,
}

/// An additional field in the response to `GET /backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct EarlierIds {
    /// The ids that this cluster had before all its nodes stopped, and new ones took its data over from the arbiter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_ids: Vec<String>,
}

/// An additional field in the response to `GET /restore`, and the body of `PUT /restore/missing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreMissing {
    /// A human-readable description of the data that the unfinished or abandoned restore has not written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
}

/// The last line of the records that `GET /backup/..` sends. If this line is missing, the records are
/// incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndOfRecords {
    /// Number of records.
    pub end: u64,
}

/// Body of `POST /restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRestore {
    /// Name of the backup. If an unfinished restore has the same name, that restore is resumed.
    pub backup: String,
    /// Location of the backup, which the health check and the status display. Default: the backup's name.
    #[serde(default)]
    pub source: Option<String>,
    /// If `true`, the restore replaces existing values, and also replaces an unfinished restore of a
    /// different backup.
    #[serde(default)]
    pub overwrite: bool,
}

/// Response to `GET /restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The unfinished restore. `null` if there is none.
    pub unfinished: Option<UnfinishedRestore>,
}

/// A restore that has begun. Response to `POST /restore` and `POST /restore/children`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRestore {
    /// The value to pass as the parameter `restore` in subsequent requests. Each of the two requests above
    /// returns a new value.
    pub id: u64,
    /// `data` while records are written, then `children`.
    pub stage: RestoreStage,
    /// Name of the backup.
    pub backup: String,
    /// Location of the backup.
    pub source: String,
    /// `true` if the restore replaces existing values.
    pub overwrite: bool,
    /// A human-readable description of how the unfinished restore affects the cluster, and how to resolve it.
    pub message: String,
}

/// An additional field in the response to `GET /backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreSupport {
    /// Always `true`. Without it, the command of 0.2.0 rejects a restore.
    pub has_cuts: bool,
}

/// Body of `POST /backup/kinds/{kind}/{partition}/clear`, and its response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Cleared {
    /// The last key that was deleted. `null` in the first request, and in the last response.
    pub after: Option<crate::state::Octets>,
}
