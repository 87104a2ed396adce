//! JSON types of `/backup` and `/restore`, which `tumen backup` and `tumen restore` use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use tumen_core::cluster::backup::restore::Stage as RestoreStage;

/// Response to `GET /backup`: the data that can be backed up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupContents {
    /// Newest format of records that the node reads and writes.
    pub format: u32,
    /// Name of the cluster.
    pub cluster: String,
    /// Random identity of the cluster, 16 hexadecimal digits.
    pub id: String,
    /// Version of the newest snapshot that the answering node knows.
    pub version: u64,
    /// Number of partitions.
    pub partitions: u32,
    /// Durability mode, which defines what the acknowledgement of a write guarantees: `async`, `sync` or `strong`.
    pub mode: String,
    /// Kinds of worker that keep a state, by name.
    pub kinds: Vec<BackupKind>,
}

/// Further field of the response to `GET /backup`: the data that no backup can contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnregisteredKinds {
    /// Kinds that an earlier release had and this one lacks, and whose data the answering node keeps.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unregistered: Vec<String>,
}

/// A kind of worker that keeps a state. Element of [`BackupContents`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKind {
    /// Name of the kind.
    pub kind: String,
    /// `true` if the kind can be backed up, which means that the program implements `tumen::Backup` for it.
    pub backs_up: bool,
}

/// Response to `GET /backup/kinds/{kind}`: whether the workers of the kind store anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptByKind {
    /// Name of the kind.
    pub kind: String,
    /// Any key with a value. `null` if there is none.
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
pub struct BackupCut {
    /// Id of the copy. Beside older nodes it is `null` if no message was ever sent.
    pub cut: Option<u64>,
    /// `true` if the copy has all data. Beside older nodes it has only the entities and their messages.
    #[serde(default)]
    pub is_one_moment: bool,
}

/// Body of `PUT /backup/last`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompleteBackup {
    /// Identity of the backup's cluster.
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

/// Further field of the response to `GET /backup`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupSettings {
    /// The cluster's settings by name. A restore compares them, and changes none.
    pub settings: BTreeMap<String, String>,
}

/// Further field of the response to `GET /restore`, and the body of `PUT /restore/missing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreMissing {
    /// What the unfinished or abandoned restore has not written, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
}

/// Last line of the records that `GET /backup/..` sends. Without it the records are incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndOfRecords {
    /// Number of records.
    pub end: u64,
}

/// Body of `POST /restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRestore {
    /// Name of the backup. An unfinished restore of the same name is continued.
    pub backup: String,
    /// Place of the backup, which health and status show. Default: its name.
    #[serde(default)]
    pub source: Option<String>,
    /// `true` if the restore replaces existing values, and an unfinished restore of another backup.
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
    /// Number for the parameter `restore` of the next requests. It changes with each of the two requests.
    pub id: u64,
    /// `data` while records are written, then `children`.
    pub stage: RestoreStage,
    /// Name of the backup.
    pub backup: String,
    /// Place of the backup.
    pub source: String,
    /// `true` if the restore replaces existing values.
    pub overwrite: bool,
    /// Its effect and the ways out, for people.
    pub message: String,
}

/// Further fields of the response to `GET /backup`: the restores that the cluster can carry out now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreSupport {
    /// `true` if all nodes can check records, delete data for a restore, and restore single partitions.
    pub can_replace: bool,
    /// `true` if all nodes can copy their data at one moment, restore idempotency keys, and hold all work.
    pub has_cuts: bool,
    /// `true` if all nodes can restore one entity while the application runs.
    pub can_restore_entity: bool,
}

/// Body of `POST /backup/kinds/{kind}/{partition}/clear`, and its response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Cleared {
    /// The last key that was deleted. `null` in the first request, and in the last response.
    pub after: Option<crate::state::Octets>,
}
