//! The table and the sizes of one replica, and trimming its log to free space.

use tumen_core::partitions::identity::LogPosition;
use tumen_core::time::MonotonicTime;

use super::{DiskState, Inner, LocalReplica, ReplicaActions, TableUsage};
use crate::overload::capacity::Stored;
use crate::table::Table;

impl LocalReplica {
    /// The committed rows.
    pub(crate) fn table(&self) -> Table {
        self.read().applied.table().clone()
    }

    /// The same, with a position that they have reached.
    pub(crate) fn table_with_position(&self) -> (Table, LogPosition) {
        let inner = self.read();
        (inner.applied.table().clone(), inner.applied.position())
    }

    /// Number of its client sessions. `None` while a state snapshot is written.
    pub(crate) fn session_count(&self) -> Option<usize> {
        Some(self.read().applied.state().try_lock()?.sessions().len())
    }

    /// `None`: it can write no checkpoint.
    pub(crate) fn table_usage(&self) -> Option<TableUsage> {
        let inner = self.read();
        inner.disk_state.as_ref()?.table_usage(&inner.applied)
    }

    /// Adds this replica's sizes to those of its node. It never waits for a state snapshot.
    pub(crate) fn add_to_stored(&self, stored: &mut Stored) {
        let inner = self.read();
        let unsaved = inner.disk_state.as_ref().map_or(0, DiskState::unsaved_len_max);
        let snapshot = inner.snapshot_len();
        let log = inner.role.replica_log().wire_len() as u64;
        let lens = inner.applied.table().lens();
        let sizes = inner.applied.table().sizes();
        lens.iter().for_each(|(kind, len)| *stored.kinds.entry(kind.clone()).or_default() += len);
        // Only a state snapshot shows the size of replicated workers.
        let len = lens.iter().map(|(_, len)| len).sum::<u64>().max(snapshot);
        let workers = inner.applied.workers_len() as u64;
        let in_memory = if sizes.runs.is_some() { sizes.in_memory.max(snapshot) } else { len }.max(workers);
        stored.partitions.insert(self.partition, len);
        stored.in_memory += in_memory;
        stored.largest_in_memory = stored.largest_in_memory.max(in_memory);
        stored.workers += workers;
        stored.garbage += sizes.garbage;
        stored.logs += log;
        stored.unsaved += unsaved.min(log);
        stored.snapshots += snapshot;
    }

    /// Number of bytes that a state snapshot for another replica has in memory.
    pub(crate) fn serialised_len(&self) -> u64 {
        let inner = self.read();
        inner.snapshot_len().max(inner.applied.workers_len() as u64)
    }

    /// Number of bytes that a copy of its whole state would have.
    pub(crate) fn state_len(&self) -> u64 {
        let inner = self.read();
        let snapshot = inner.snapshot_len();
        inner.applied.rows_len().max(snapshot)
    }

    /// Returns whether the table is clearly smaller than the last state snapshot, as it is after deletions.
    pub(crate) fn has_shrunk(&self) -> bool {
        let inner = self.read();
        let snapshot = inner.snapshot_len();
        inner.applied.rows_len() + (64 << 10) < snapshot / 8 * 7
    }

    /// Drops the entries that a state snapshot has, and that the log keeps for replicas that might lag, except the last
    /// `kept_len` bytes.
    pub(crate) fn drop_saved_entries(&self, now: MonotonicTime, kept_len: usize, out: &mut ReplicaActions) {
        self.with(out, |inner, actions, _| {
            // Without a disk, the state in memory is the state snapshot.
            let applied = inner.disk_state.is_none().then_some(inner.applied.position());
            inner.role.drop_saved_entries(now, applied, kept_len, actions);
        });
    }
}

impl Inner {
    /// Length of the last state snapshot on disk, in bytes.
    fn snapshot_len(&self) -> u64 {
        self.disk_state.as_ref().map_or(0, |disk_state| disk_state.contents().state_len())
    }
}
