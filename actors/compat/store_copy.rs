//! Until the cluster switches its data format, the changes of all replicas are also copied into `copies.redb`, where
//! version 0.1.1 expects them.

use tumen_storage::compat::run_files::JournalRotation;
use tumen_storage::journal::records;

use crate::replication::store::lag::Unsynced;
use crate::replication::store::{Disk, SyncedWrites};
use crate::store::{Batch, StoreError};

/// A batch that is being written to the store.
pub(crate) struct PendingCopy {
    /// The replicas in the batch, each with its last write.
    writes: SyncedWrites,
    /// `None`: the batch is empty.
    rotation: Option<JournalRotation>,
    /// Makes the batch count as lag until the store has it.
    _since: Option<Unsynced>,
}

impl Disk {
    /// Takes all queued changes as one batch.
    pub(crate) fn take_batch(&self) -> Result<(Batch, PendingCopy), StoreError> {
        let queue = self.with_queue(std::mem::take);
        // The journal comes first, because the store must never contain a change that is missing from the journal.
        let (ahead_of_store, rotation) =
            self.journal.rotate(&queue.dirty).map_err(|error| self.journal.error(&error))?;
        let mut batch = queue.put_cluster(Batch::new());
        for (partition, states) in queue.deleted {
            batch = records::delete_states(partition, states, records::delete_log(partition, batch));
        }
        let mut writes = Vec::with_capacity(queue.dirty.len());
        for replica in ahead_of_store.into_iter().chain(queue.dirty) {
            let taken = replica.take_write(true, batch);
            batch = taken.batch;
            if taken.must_queue {
                self.queue_write(&replica, false);
            }
            writes.extend(taken.ticket.map(|ticket| (replica, ticket)));
        }
        self.journal.wait_for_writer();
        let rotation = (!batch.is_empty()).then_some(rotation);
        if let Some(rotation) = rotation {
            batch = self.store.put_journal_position(Some(rotation.followed), batch);
        }
        Ok((batch, PendingCopy { writes, rotation, _since: queue.since }))
    }

    /// Called once the store has the batch. The store then has everything that the journal recorded before the batch,
    /// so that part of the journal is removed.
    pub(crate) fn finish_copy(&self, copy: PendingCopy) -> SyncedWrites {
        if let Some(rotation) = copy.rotation {
            self.journal.remove_before(rotation);
        }
        copy.writes
    }
}
