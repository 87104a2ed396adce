//! The disk as the rest of the node sees it. On a node without a disk, the methods return whatever lets the caller
//! continue.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::PartitionId;
use tumen_core::storage::{StoreMark, Writes};

use super::{Disk, records, snapshot, with_records};
use crate::overload::capacity::Stored;
use crate::replication::local_node::LocalNode;
use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;
use crate::store::{Batch, Store, StoreError};

/// The disk of the replicas, if the node has one.
pub(crate) struct ReplicaStorage {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    disk: Option<Arc<Disk>>,
    /// The replicas whose workers are in [`Self::write_journal_together`].
    gathered: Mutex<Vec<Arc<LocalReplica>>>,
}

impl ReplicaStorage {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        disk: Option<Arc<Disk>>,
    ) -> Self {
        Self { local: Arc::clone(local), replicas: Arc::clone(replicas), disk, gathered: Mutex::default() }
    }

    pub(in crate::replication) const fn disk(&self) -> Option<&Arc<Disk>> {
        self.disk.as_ref()
    }

    /// Returns whether the disk lags so far that acknowledgements have to wait for it.
    pub(in crate::replication) fn check_lag(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.lag.check())
    }

    /// Writes the changes of these replicas to the journal, so that they survive a killed process. Callers do this
    /// before anything that depends on them leaves the node. `false`: the disk accepts no further writes, and nothing may
    /// leave.
    pub(in crate::replication) fn write_journal(&self, replicas: &[Arc<LocalReplica>]) -> bool {
        self.write_journal_for(replicas, replicas)
    }

    /// As [`Self::write_journal`], if the journal has already taken the changes of all but the `unwritten` replicas.
    pub(in crate::replication) fn write_journal_for(
        &self,
        replicas: &[Arc<LocalReplica>],
        unwritten: &[Arc<LocalReplica>],
    ) -> bool {
        let Some(disk) = &self.disk else { return true };
        if disk.is_distrusted.load(Ordering::Acquire) {
            return false;
        }
        // In `strong`, the disk writer does all writing, and holds the journal's lock meanwhile.
        if disk.failed().is_none() && !replicas.iter().any(|replica| replica.may_ack_before_disk()) {
            return true;
        }

        let result = disk.journal.write_changes(unwritten).map_err(|error| disk.journal.error(&error));
        if let Err(error) = &result {
            self.handle_disk_failed(disk, error);
        }
        result.is_ok()
    }

    /// Yields to the other tasks, and then appends the changes of all replicas that were passed here in the meantime
    /// with one write. It reports no failure, so the caller still needs [`Self::write_journal`] before a reply is sent.
    pub(in crate::replication) async fn write_journal_together(&self, replica: &Arc<LocalReplica>) {
        self.gathered.lock().push(Arc::clone(replica));
        tokio::task::yield_now().await;
        let gathered = std::mem::take(&mut *self.gathered.lock());
        if !gathered.is_empty() {
            // After a failure every later write fails too, and so no reply leaves.
            self.write_journal(&gathered);
        }
    }

    /// The store of the replicas, if there is a disk.
    pub(crate) fn store(&self) -> Option<&Store> {
        self.disk.as_ref().map(|disk| &disk.store)
    }

    /// The data directory, if the replicas are on a real disk.
    pub(crate) fn data_dir(&self) -> Option<&Path> {
        self.store()?.path()?.parent()
    }

    /// Progress of each writer to the disk. It never waits for the disk.
    pub(crate) fn disk_writes(&self) -> Vec<Writes> {
        self.disk.iter().flat_map(|disk| [disk.store.writes(), disk.journal.writes()]).collect()
    }

    /// Age of the oldest change to a replica that is not on disk yet.
    pub(crate) fn unsynced_age(&self) -> Duration {
        self.disk.as_ref().map_or(Duration::ZERO, |disk| disk.lag.age())
    }

    /// The newest snapshot that was stored for the cluster of these replicas.
    pub(crate) fn stored_snapshot(&self) -> Option<Arc<Snapshot>> {
        let cluster = (*self.replicas.cluster())?;
        snapshot::read(&self.disk.as_ref()?.store, cluster)
    }

    /// Progress mark of the store. Everything up to it is on disk.
    pub(crate) fn store_mark(&self) -> Option<StoreMark> {
        let disk = self.disk.as_ref()?;
        Some(with_records(disk.store.mark()?, &disk.journal))
    }

    /// Returns whether a mark that another node remembers proves that the store has lost writes.
    pub(crate) fn is_rolled_back(&self, remembered: StoreMark) -> bool {
        self.store().is_some_and(|store| store.is_rolled_back(remembered))
    }

    /// The node's stores are older than other nodes remember. From now on nothing that depends on a replica leaves this
    /// node.
    pub(crate) fn distrust(&self) {
        if let Some(disk) = &self.disk {
            disk.is_distrusted.store(true, Ordering::Release);
        }
    }

    /// Makes the next run give new store ids to all replicas that it reads from this disk.
    ///
    /// # Errors
    /// As [`Store::write`].
    pub(crate) async fn distrust_after_restart(&self) -> Result<(), StoreError> {
        match self.store() {
            Some(store) => store.write(records::put_distrusted(Batch::new())).await,
            None => Ok(()),
        }
    }

    /// Waits until the disk accepts no further writes, and returns the reason. Later requests get an error that states
    /// whether the outcome is unknown or nothing changed. Earlier promises still hold: the next run or other nodes have
    /// those changes.
    pub(crate) async fn disk_failed(&self) -> StoreError {
        let Some(disk) = &self.disk else { return std::future::pending().await };
        loop {
            // Listening begins before the check, so that a failure in between is not missed.
            let failure = disk.failure_signal.notified();
            if let Some(error) = disk.failed.get() {
                return error.clone();
            }
            failure.await;
        }
    }

    /// Records that the disk accepts no further writes.
    pub(in crate::replication) fn handle_disk_failed(&self, disk: &Disk, error: &StoreError) {
        if self.local.stopping.is_cancelled() || disk.failed.set(error.clone()).is_err() {
            return;
        }
        disk.files.close();
        tracing::error!(%error, "replica store failed, it accepts no further writes");
        for replica in self.replicas.all().iter() {
            replica.end_writes();
        }
        // The signal comes last, so that a task that it wakes finds that no replica logs any more.
        disk.failure_signal.notify_waiters();
    }

    /// Adds up the counters of the replicas.
    pub(crate) fn stored(&self) -> Stored {
        let segments = self.disk.as_ref().map(|disk| disk.segments_len());
        let files = self.disk.as_ref().map(|disk| disk.files.stats()).unwrap_or_default();
        let mut stored = Stored { segments, files, ..Stored::default() };
        self.replicas.all().iter().for_each(|replica| replica.add_to_stored(&mut stored));
        stored
    }

    /// The table of this node's replica, if reading it may wait for the disk.
    pub(crate) fn table_with_files(&self, partition: PartitionId) -> Option<crate::table::Table> {
        self.disk.as_ref()?;
        Some(self.replicas.get(partition)?.table()).filter(|table| table.read().has_files())
    }

    /// Writes a durable copy of a replica, and returns its directory. The replica does not change. `None`: the node has no
    /// real disk.
    pub(in super::super) async fn set_aside(
        &self,
        replica: &Arc<LocalReplica>,
        reason: &str,
    ) -> Result<Option<PathBuf>, StoreError> {
        let Some(disk) = &self.disk else { return Ok(None) };
        disk.set_aside_together(
            self.local.clock,
            vec![Arc::clone(replica)],
            format!("{}: {reason}", replica.partition),
            None,
        )
        .await
    }

    /// Like [`Self::set_aside`], for the replicas of these partitions.
    pub(crate) async fn set_partitions_aside(
        &self,
        partitions: Vec<PartitionId>,
        reason: &str,
    ) -> Result<Option<PathBuf>, StoreError> {
        let replicas = partitions.into_iter().filter_map(|partition| self.replicas.get(partition)).collect();
        let Some(disk) = &self.disk else { return Ok(None) };
        disk.set_aside_together(self.local.clock, replicas, reason.to_owned(), None).await
    }

    /// Quarantines the replicas of another cluster. Returns `false` if that failed, in which case the node shuts down
    /// and deletes nothing.
    pub(in super::super) fn set_foreign_replicas_aside(&self, disk: &Disk) -> bool {
        // This blocks, because no snapshot may be applied before. The node serves nothing yet.
        let kept = disk.set_aside_blocking(
            self.local.clock,
            &self.replicas.all(),
            "the replicas belong to another cluster",
            None,
        );
        if let Err(error) = &kept {
            self.distrust();
            self.handle_disk_failed(disk, error);
        }
        kept.is_ok()
    }
}
