//! The sizes of one replica, and the cut of its log that frees the most.

use tumen_core::time::Moment;

use super::{Inner, LocalReplica, ReplicaActions, Role};
use crate::capacity::Stored;
use crate::table::Lens;

impl LocalReplica {
    /// Adds this replica's sizes to those of its node. It never waits for a state snapshot.
    pub(crate) fn add_to_stored(&self, stored: &mut Stored) {
        let mut inner = self.lock();
        let (unsaved, snapshot) = inner.disk_state.as_ref().map_or((0, 0), super::DiskState::lens);
        let log = inner.replica_log().wire_len() as u64;
        let lens = inner.table_lens();
        lens.iter().for_each(|(kind, len)| *stored.kinds.entry(kind.clone()).or_default() += len);
        // Only a state snapshot shows the size of replicated workers.
        stored.partitions.insert(self.partition, lens.iter().map(|(_, len)| len).sum::<u64>().max(snapshot));
        stored.logs += log;
        stored.unsaved += unsaved.min(log);
        stored.snapshots += snapshot;
    }

    /// Returns whether it has never had an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().replica_log().last().sequence == 0
    }

    /// Returns whether the table is clearly smaller than the last state snapshot, as it is after deletions.
    pub(crate) fn has_shrunk(&self) -> bool {
        let mut inner = self.lock();
        let (_, snapshot) = inner.disk_state.as_ref().map_or((0, 0), super::DiskState::lens);
        inner.table_lens().iter().map(|(_, len)| len).sum::<u64>() + (64 << 10) < snapshot / 8 * 7
    }

    /// Drops the entries that a state snapshot has, and that the log keeps for replicas that might lag.
    pub(crate) fn drop_saved_entries(&self, now: Moment, out: &mut ReplicaActions) {
        self.with(out, |inner, effects, _| {
            // Without a disk, the state in memory is the state snapshot.
            let applied = inner.disk_state.is_none().then_some(inner.applied);
            match &mut inner.role {
                Role::Secondary(replica_log) => {
                    if let Some(applied) = applied {
                        replica_log.handle_state_snapshot_saved(applied, 0);
                    }
                    replica_log.drop_saved_entries(u64::MAX);
                }
                Role::Primary(primary) => {
                    if let Some(applied) = applied {
                        effects.extend(
                            primary.logic.handle_state_snapshot_saved(now, applied).unwrap_or_default(),
                        );
                    }
                    effects.extend(primary.logic.drop_saved_entries(now));
                }
                Role::Changing => {}
            }
        });
    }
}

impl Inner {
    /// The sizes of the table by kind. While the state is being serialised, they are the last known ones.
    fn table_lens(&mut self) -> &Lens {
        if let Ok(state) = self.state.try_lock() {
            self.table_lens = state.table().lens();
        }
        &self.table_lens
    }
}
