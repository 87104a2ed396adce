//! The state of this node's workers, as the partition manager publishes it.

use std::collections::BTreeMap;

use tumen_core::ids::{GroupId, Kind, PartitionId, Version};

/// Progress towards the newest snapshot, for operators and the readiness check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Version of the newest snapshot that was applied.
    pub version: Version,
    /// Number of partitions that this node has to serve by that snapshot.
    pub wanted: usize,
    /// Number of partitions whose workers have all started.
    pub running: usize,
    /// The newest snapshot under which all workers of one of the users' partitions have started.
    pub started: Version,
    /// Partitions whose workers failed and wait for a restart, with the last failure.
    pub failing: BTreeMap<PartitionId, String>,
    /// The workers whose starts keep failing, with the last error.
    pub failed_starts: BTreeMap<Kind, BTreeMap<PartitionId, String>>,
}

impl SnapshotProgress {
    /// Returns whether all partitions are served.
    pub const fn is_complete(&self) -> bool {
        self.wanted == self.running
    }

    /// Records that all workers of a partition have started under this snapshot. Returns whether that is new.
    pub(super) fn record_start(&mut self, partition: PartitionId, version: Version) -> bool {
        let is_newer = partition.group == GroupId::Users && self.started < version;
        if is_newer {
            self.started = version;
        }
        is_newer
    }

    /// Returns whether the partition had failures.
    pub(super) fn forget_failures(&mut self, partition: PartitionId) -> bool {
        self.forget_failed_starts(partition, None) | self.failing.remove(&partition).is_some()
    }

    /// Forgets the failed starts of one kind, or of all. Returns whether there were any.
    pub(super) fn forget_failed_starts(&mut self, partition: PartitionId, only: Option<&Kind>) -> bool {
        let mut has_changed = false;
        self.failed_starts.retain(|kind, partitions| {
            has_changed |= only.is_none_or(|only| only == kind) && partitions.remove(&partition).is_some();
            !partitions.is_empty()
        });
        has_changed
    }
}
