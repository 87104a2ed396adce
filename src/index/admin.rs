//! The progress of builds, and the comparison of indexes with the states.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::task;
use tumen_core::PartitionId;
use tumen_core::entities::indexes::requests::{
    Check, CheckCursor, Checked, Find, Findings, NAMED_MAX, RowRange, Wanted,
};

use super::IndexInfo;
use crate::error::Result;
use crate::node::Admin;

/// Maximum wait for the status of an index.
const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// Number of partitions that are compared concurrently.
const CHECKED_TOGETHER: usize = 8;

/// The state of an index in the cluster. See [`Admin::indexes`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The entity kind that has the index.
    pub kind: String,
    /// Name of the index.
    pub name: String,
    /// Number of the cluster's partitions.
    pub partitions: u32,
    /// Number of partitions in which the index is ready for lookups.
    pub ready: u32,
    /// Number of those in which it is still [compared](super::Page::is_checked) with a new build.
    #[serde(default)]
    pub unchecked: u32,
    /// Number of entities that have been indexed so far in the partitions that are still building the index.
    pub indexed: u64,
    /// Estimated total number of entities in the partitions that are still building the index.
    pub entities: u64,
    /// Up to 10 entities that couldn't be indexed, and that have therefore stopped a build.
    pub failed: Vec<FailedEntity>,
    /// A human-readable reason why lookups are rejected.
    pub reason: Option<String>,
}

/// An entity that can't be indexed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedEntity {
    /// The entity's key.
    pub key: String,
    /// A human-readable reason.
    pub error: String,
}

/// The result of [`Admin::verify_indexes`] for one index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexCheck {
    /// The entity kind that has the index.
    pub kind: String,
    /// Name of the index.
    pub name: String,
    /// Number of entities that were compared.
    pub entities: u64,
    /// Number of partitions in which the index was wrong. These partitions rebuild the index.
    pub wrong: u32,
    /// For up to 10 of those partitions, the key of the first entity with a missing or wrong value.
    pub wrong_keys: Vec<String>,
    /// Number of partitions that were not checked, because the index is not ready there.
    pub unchecked: u32,
}

impl IndexStatus {
    /// Returns whether the index is ready for lookups.
    pub const fn is_ready(&self) -> bool {
        self.reason.is_none()
    }
}

/// # Indexes
impl Admin<'_> {
    /// Returns the state of each [index](crate::index) that this node registers. A partition that doesn't respond
    /// within 2 s counts as not ready.
    pub async fn indexes(&self) -> Vec<IndexStatus> {
        let all: Vec<_> =
            self.node.indexes().all().map(|(kind, index)| self.index_status(kind, index)).collect();
        task::join_all(all).await
    }

    /// Compares each [index](crate::index) that this node registers with the states of all entities, while writes
    /// continue. If the index is wrong in a partition, that partition rebuilds it, and lookups are rejected in the
    /// meantime.
    ///
    /// # Errors
    /// A partition did not respond. See [`Node::call`](crate::Node::call).
    pub async fn verify_indexes(&self) -> Result<Vec<IndexCheck>> {
        let indexes: Vec<_> = self.node.indexes().all().collect();
        let mut checks = Vec::new();
        for (kind, index) in indexes {
            checks.push(self.verify_index(kind, index).await?);
        }
        Ok(checks)
    }

    async fn index_status(&self, kind: &str, index: IndexInfo) -> IndexStatus {
        let client = self.node.index_client();
        let partitions = client.partition_count().unwrap_or(0);
        let find = Find { index: index.fingerprint, range: RowRange::default(), wanted: Wanted::Status };
        let findings =
            client.find(&find, STATUS_WITHIN).await.unwrap_or_else(|err| Findings::hindered(err.to_string()));
        IndexStatus {
            kind: kind.into(),
            name: index.name.into(),
            partitions,
            ready: partitions.saturating_sub(findings.unready),
            unchecked: findings.unchecked,
            indexed: findings.indexed,
            entities: findings.entities,
            reason: findings.rejection(),
            failed: findings.failed.into_iter().map(|(key, error)| FailedEntity { key, error }).collect(),
        }
    }

    async fn verify_index(&self, kind: &str, index: IndexInfo) -> Result<IndexCheck> {
        let partitions: Vec<_> =
            (0..self.node.index_client().partition_count()?).map(PartitionId::user).collect();
        let mut check = IndexCheck { kind: kind.into(), name: index.name.into(), ..IndexCheck::default() };
        for chunk in partitions.chunks(CHECKED_TOGETHER) {
            let checks: Vec<_> =
                chunk.iter().map(|it| self.verify_index_in(*it, index.fingerprint)).collect();
            for checked in task::join_all(checks).await {
                match checked? {
                    Some(Checked { entities, wrong, .. }) => {
                        check.entities += entities;
                        check.wrong += u32::from(wrong.is_some());
                        check.wrong_keys.extend(wrong);
                    }
                    None => check.unchecked += 1,
                }
            }
            check.wrong_keys.truncate(NAMED_MAX);
        }
        Ok(check)
    }

    /// `None`: the index is not ready.
    async fn verify_index_in(&self, partition: PartitionId, index: u64) -> Result<Option<Checked>> {
        let mut total = Checked { next: Some(CheckCursor::START), ..Checked::default() };
        while let Some(after) = total.next.take() {
            let checked = self.node.index_client().check(partition, &Check { index, after }).await?;
            let Some(checked) = checked else { return Ok(None) };
            total = Checked { entities: total.entities + checked.entities, ..checked };
        }
        Ok(Some(total))
    }
}
