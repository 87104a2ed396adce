//! Lets a lookup read the indexes of all this node's partitions in one loop. A call to each partition's worker would cost
//! several times as much as reading its rows.
//!
//! A worker publishes the indexes that it would admit lookups to. Where anything is unusual, the lookup gets no result for
//! that partition, and calls the worker instead.

use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use tumen_actors::cluster::LeaseGuard;
use tumen_actors::partitions::worker_table::WorkerSlot;
use tumen_actors::replication::WorkerLog;
use tumen_actors::table::{Table, from_caches};
use tumen_core::entities::indexes::requests::{Find, Findings, Wanted};
use tumen_core::ids::PartitionId;

use super::index_rows::ReadyIndex;

/// The open partitions of a node, by their index.
#[derive(Debug, Default)]
pub(crate) struct OpenIndexes(RwLock<Vec<Weak<OpenPartition>>>);

/// A partition's indexes that are complete, and have passed their samples and checks. Its worker owns it, and replaces it whenever the
/// state of an index changes.
pub(crate) struct OpenPartition {
    pub(crate) slot: Arc<WorkerSlot>,
    pub(crate) log: Arc<WorkerLog>,
    pub(crate) table: Table,
    pub(crate) lease_guard: LeaseGuard,
    /// Number of differences that the node had found in any index. After a further one, the worker has to decide again.
    pub(crate) differences: usize,
    /// Each with its address.
    pub(crate) indexes: Vec<(u64, ReadyIndex)>,
}

impl OpenIndexes {
    pub(crate) fn publish(&self, partition: &Arc<OpenPartition>) {
        let place = partition.slot.fence().partition.index as usize;
        let mut all = self.0.write();
        if all.len() <= place {
            all.resize_with(place + 1, Weak::new);
        }
        all[place] = Arc::downgrade(partition);
    }

    /// Returns the findings of each of these partitions that can be read without its worker.
    pub(crate) fn find(
        &self,
        partitions: &[PartitionId],
        find: &Find,
        differences: usize,
    ) -> Vec<Option<Findings>> {
        let open = |id: &PartitionId| self.0.read().get(id.index as usize)?.upgrade();
        partitions.iter().map(|id| open(id).filter(|it| it.differences == differences)?.find(find)).collect()
    }
}

impl OpenPartition {
    fn find(&self, find: &Find) -> Option<Findings> {
        // A count can take long, so it runs on a reader thread.
        if find.wanted == Wanted::Count
            || !self.slot.is_open()
            || self.lease_guard.restore_pause().blocks_calls()
        {
            return None;
        }

        let (_, index) = self.indexes.iter().find(|(address, _)| *address == find.index)?;
        let findings = from_caches(|| index.find(&self.table, find))?.ok()?;
        // The lease is checked after the rows were read, so no later primary can have changed them before (L10).
        self.log.confirm_reads().map(|_| findings)
    }
}
