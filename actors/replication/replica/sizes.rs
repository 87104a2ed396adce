//! The sizes of one replica, and the cut of its log that frees the most.

use tumen_core::time::Moment;

use tumen_core::partitions::identity::LogPosition;

use super::{DiskState, LocalReplica, ReplicaActions, Role};
use crate::capacity::Stored;
use crate::table::{Sizes, Table};

/// The figures by which a node decides about a replica's checkpoints, in bytes.
pub(crate) struct TableUsage {
    pub(crate) table: Sizes,
    /// Length of the log since the last state snapshot.
    pub(crate) log_len: u64,
    /// Length of that snapshot, without the rows in files.
    pub(crate) state_len: u64,
    /// True if the next one is on its way.
    pub(crate) is_writing: bool,
    /// True if the log has fields that the state lacks.
    pub(crate) is_partial: bool,
}

impl LocalReplica {
    /// The committed rows.
    pub(crate) fn table(&self) -> Table {
        self.lock().applied.table().clone()
    }

    /// The same, with a position that they have reached.
    pub(crate) fn table_with_position(&self) -> (Table, LogPosition) {
        let inner = self.lock();
        (inner.applied.table().clone(), inner.applied.position())
    }

    /// `None`: it can write no checkpoint.
    pub(crate) fn table_usage(&self) -> Option<TableUsage> {
        let inner = self.lock();
        let is_usable = inner.applied.error().is_none() && inner.applied.position().sequence > 0;
        let disk_state = inner.disk_state.as_ref().filter(|it| is_usable && !it.is_closed())?;
        let (log_len, is_writing) = disk_state.unsaved();
        let (_, state_len) = disk_state.lens();
        Some(TableUsage {
            table: inner.applied.table().sizes(),
            log_len,
            state_len,
            is_writing,
            is_partial: inner.applied.is_partial(),
        })
    }

    /// Adds this replica's sizes to those of its node. It never waits for a state snapshot.
    pub(crate) fn add_to_stored(&self, stored: &mut Stored) {
        let inner = self.lock();
        let (unsaved, snapshot) = inner.disk_state.as_ref().map_or((0, 0), DiskState::lens);
        let log = inner.role.replica_log().wire_len() as u64;
        let lens = inner.applied.table().lens();
        let sizes = inner.applied.table().sizes();
        lens.iter().for_each(|(kind, len)| *stored.kinds.entry(kind.clone()).or_default() += len);
        // Only a state snapshot shows the size of replicated workers.
        let len = lens.iter().map(|(_, len)| len).sum::<u64>().max(snapshot);
        let in_memory = if sizes.runs.is_some() { sizes.in_memory.max(snapshot) } else { len };
        stored.partitions.insert(self.partition, len);
        stored.in_memory += in_memory;
        stored.largest_in_memory = stored.largest_in_memory.max(in_memory);
        stored.garbage += sizes.garbage;
        stored.logs += log;
        stored.unsaved += unsaved.min(log);
        stored.snapshots += snapshot;
    }

    /// Number of bytes that a copy of its whole state would have.
    pub(crate) fn state_len(&self) -> u64 {
        let inner = self.lock();
        let (_, snapshot) = inner.disk_state.as_ref().map_or((0, 0), DiskState::lens);
        inner.applied.table().lens().iter().map(|(_, len)| len).sum::<u64>().max(snapshot)
    }

    /// Returns whether it has never had an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().role.replica_log().last().sequence == 0
    }

    /// Returns whether the table is clearly smaller than the last state snapshot, as it is after deletions.
    pub(crate) fn has_shrunk(&self) -> bool {
        let inner = self.lock();
        let (_, snapshot) = inner.disk_state.as_ref().map_or((0, 0), DiskState::lens);
        inner.applied.table().lens().iter().map(|(_, len)| len).sum::<u64>() + (64 << 10) < snapshot / 8 * 7
    }

    /// Drops the entries that a state snapshot has, and that the log keeps for replicas that might lag, except the last
    /// `kept_len` bytes.
    pub(crate) fn drop_saved_entries(&self, now: Moment, kept_len: usize, out: &mut ReplicaActions) {
        self.with(out, |inner, effects, _| {
            // Without a disk, the state in memory is the state snapshot.
            let applied = inner.disk_state.is_none().then_some(inner.applied.position());
            match &mut inner.role {
                Role::Secondary(replica_log) => {
                    if let Some(applied) = applied {
                        replica_log.handle_state_snapshot_saved(applied, 0);
                    }
                    replica_log.drop_saved_entries(kept_len, u64::MAX);
                }
                Role::Primary(primary) => {
                    if let Some(applied) = applied {
                        effects.extend(
                            primary.logic.handle_state_snapshot_saved(now, applied).unwrap_or_default(),
                        );
                    }
                    effects.extend(primary.logic.drop_saved_entries(now, kept_len));
                }
                Role::Changing => {}
            }
        });
    }
}
