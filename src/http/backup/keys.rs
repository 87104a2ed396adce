//! The idempotency keys of a backup.
//!
//! The row of a key doesn't state to which entity it belongs, only in which partition it was. So a restore gives the
//! row to each partition that now has some of that partition's entities. It does no harm in the wrong partitions,
//! because a key applies only to its owner.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tumen_core::PartitionId;
use tumen_core::backup::KeyOrder;
use tumen_core::cluster::placement::snapshot::GroupSpec;
use tumen_core::partitioner::Partitioner;
use tumen_core::partitions::routing::RouteError;
use tumen_core::partitions::session::key_rows::CopiedKey;

use super::restoring::parse_records;
use super::selection::Selection;
use super::text::TextBytes;
use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::node::Node;

/// One idempotency key.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyRecord {
    /// Its digest, in hexadecimal digits.
    key: String,
    /// The hash of the entity or key that owns it, likewise.
    owner: Option<String>,
    age_ms: u64,
    /// Index of its partition.
    partition: u32,
    /// Number of partitions in its cluster.
    partitions: u32,
    partitioner: String,
    /// The fingerprint of its request, and the reply.
    value: TextBytes,
}

impl KeyRecord {
    pub(super) fn new(key: CopiedKey, partition: PartitionId, spec: &GroupSpec) -> Self {
        Self {
            key: format!("{:032x}", key.digest),
            owner: key.owner().map(|owner| format!("{owner:016x}")),
            age_ms: key.age_ms,
            partition: partition.index,
            partitions: spec.partitions,
            partitioner: spec.partitioner.to_string(),
            value: TextBytes(key.record),
        }
    }

    /// Returns the key, and the indexes of its partitions in this cluster. `None`: the record is damaged.
    fn place(self, spec: &GroupSpec) -> Option<(CopiedKey, std::ops::Range<u32>)> {
        let previous: Partitioner = self.partitioner.parse().ok()?;
        if self.partition >= self.partitions || previous.validate(self.partitions).is_err() {
            return None;
        }
        let indexes = previous.overlap(self.partition, self.partitions, &spec.partitioner, spec.partitions);
        Some((self.into_key()?, indexes))
    }

    pub(super) fn into_key(self) -> Option<CopiedKey> {
        let digest = u128::from_str_radix(&self.key, 16).ok()?;
        Some(CopiedKey { digest, age_ms: self.age_ms, record: self.value.0 })
    }
}

/// Returns the keys of these owners.
#[cfg(feature = "entities")]
pub(super) fn owned_by(records: Vec<KeyRecord>, owners: &[u64]) -> Result<Vec<CopiedKey>> {
    let keys: Option<Vec<CopiedKey>> = records.into_iter().map(KeyRecord::into_key).collect();
    let mut keys =
        keys.ok_or_else(|| Error::runtime_rejection("the record of an idempotency key is damaged"))?;
    keys.retain(|key| key.owner().is_some_and(|owner| owners.contains(&owner)));
    Ok(keys)
}

pub(super) fn spec_of(node: &Node) -> Result<GroupSpec> {
    Ok(node.snapshot().ok_or(RouteError::NoPlan)?.users().spec.clone())
}

/// Writes records, and returns their number.
pub(super) async fn write(node: &Node, lines: &[u8], selection: &Selection) -> Result<u64, ErrorResponse> {
    let spec = spec_of(node)?;
    let mut keys = BTreeMap::<PartitionId, Vec<CopiedKey>>::new();
    let mut written = 0;
    for record in parse_records::<KeyRecord>(lines)? {
        let (key, indexes) = record
            .place(&spec)
            .ok_or_else(|| Error::runtime_rejection("the record of an idempotency key is damaged"))?;
        let selected: Vec<_> =
            indexes.map(PartitionId::user).filter(|partition| selection.has(*partition)).collect();
        written += u64::from(!selected.is_empty());
        selected.into_iter().for_each(|partition| keys.entry(partition).or_default().push(key.clone()));
    }

    let orders = keys.into_iter().map(|(partition, keys)| (partition, KeyOrder::Write(keys)));
    node.backups()
        .change_keys(orders)
        .await
        .map_err(|err| ErrorResponse::from(err).after_partial_change())?;
    Ok(written)
}
