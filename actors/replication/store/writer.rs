//! The task that writes the queued changes of all replicas to disk, and the operations that must not run concurrently
//! with it.

use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::storage::ReplicaStorage;
use super::{Disk, Queue, SyncedWrites};
use crate::replication::driver::Driver;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::Perform;
use crate::replication::replica_table::ReplicaTable;
use crate::store::{DataDir, StoreError};
use crate::task;

/// Maximum number of batches that are being saved. Only a slow disk gets more than one.
const SAVES_MAX: u32 = 2;

/// Saves the changes of the replicas, and tells them when the disk has these.
pub(crate) struct DiskWriter {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    /// Each save holds a permit. A copy of the store takes all, so that it sees no save in progress.
    saves: Arc<Semaphore>,
    /// Held for as long as `run_disk_writer` runs, so that `close` never saves concurrently with it.
    write_lock: tokio::sync::Mutex<()>,
}

impl DiskWriter {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            saves: Arc::new(Semaphore::new(SAVES_MAX as usize)),
            write_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Writes the changes of all replicas for the node's whole lifetime. Changes that no response is waiting for are
    /// delayed, even under load, because each batch costs an fsync.
    pub(in crate::replication) async fn run_disk_writer(self: &Arc<Self>, disk: Arc<Disk>) {
        let stopping = self.local.stopping.clone();
        let _writing = self.write_lock.lock().await;
        let mut in_flight = None;
        // Only the wait is cancelled. A cancelled save would drop the changes that it has taken from the queue.
        while stopping.run_until_cancelled(disk.wait_for_changes()).await.is_some() {
            let permit = Arc::clone(&self.saves).acquire_owned().await;
            let batch = disk.take_batch();
            let may_overlap = disk.may_overlap(&batch);

            let saving = Arc::clone(self).save(Arc::clone(&disk), batch, in_flight.take());
            if may_overlap {
                in_flight = Some(task::spawn(saving.inspect(|_| drop(permit))));
            } else if !saving.await {
                return;
            }
        }
        OptionFuture::from(in_flight).await;
    }

    /// Saves a batch, and tells its replicas after those of the `earlier` batch. Returns false if either has failed.
    async fn save(self: Arc<Self>, disk: Arc<Disk>, batch: Queue, earlier: Option<JoinHandle<bool>>) -> bool {
        let saved =
            disk.save_batch(batch).await.inspect_err(|error| self.storage.handle_disk_failed(&disk, error));
        let is_earlier_saved = OptionFuture::from(earlier).await.is_none_or(|it| it.unwrap_or(false));
        match saved {
            Ok(writes) if is_earlier_saved => self.handle_written(writes),
            Ok(_) | Err(_) => return false,
        }
        true
    }

    fn handle_written(&self, writes: SyncedWrites) {
        let now = self.local.now();
        for (replica, ticket) in writes {
            self.driver.drive(&replica, |out| replica.handle_written(now, ticket, out));
        }
    }

    /// Writes all queued changes, and copies the store's files into `dir`. No other write runs during this call.
    ///
    /// # Errors
    /// The error of the disk. Nothing changed here.
    pub(crate) async fn copy_to(&self, dir: &Path) -> Result<(), StoreError> {
        let Some(disk) = self.storage.disk().cloned() else { return Ok(()) };

        let saving = self.saves.acquire_many(SAVES_MAX).await;
        for replica in self.replicas.all().iter() {
            disk.queue_write(replica, false);
        }
        self.handle_written(disk.save().await?);

        // This keeps segments and states from being freed during the copy.
        let trimming = disk.trimming.lock().await;
        let to = DataDir::Real(dir.to_owned());
        disk.journal.run(move |journal| journal.copy_segments(&to)).await?;

        // The store comes last, so that it has each state that the copied records name.
        let store = disk.store.clone();
        let to = dir.to_owned();
        task::spawn_blocking_io(move || store.copy_to(&to)).await.unwrap_or(Err(StoreError::Closed))?;

        // Take this after the store's copy and before the lock is released, so that it has the files of every copied
        // state (T2).
        let tables = disk.named_files.all();
        let to = dir.to_owned();
        // Table files never change, and `tables` keeps them, so writes may continue.
        drop((saving, trimming));

        let copying =
            task::spawn_blocking_io(move || tables.iter().try_for_each(|stored| stored.copy_to(&to)));
        copying.await.map_err(|_| StoreError::Closed)?.map_err(|error| StoreError::Failed {
            path: dir.to_owned(),
            reason: format!("the files of the tables cannot be copied there: {error}"),
        })
    }

    /// Writes all changes that aren't on disk yet, and closes the store cleanly. There must be no further requests.
    pub(crate) async fn close(&self) {
        let Some(disk) = self.storage.disk() else { return };
        // Changes that `run_disk_writer` has already taken must reach the store first.
        let _written = self.write_lock.lock().await;
        for replica in self.replicas.all().iter() {
            disk.queue_write(replica, false);
        }

        let closing = async {
            while !disk.save().await?.is_empty() {}
            disk.trim(|| self.replicas.all()).await?;
            disk.store.close().await
        };
        let closed = closing.await;
        disk.files.close();

        // The next run sees a crash, and that is correct.
        if let Err(error) = closed {
            tracing::warn!(%error, "replica store was not closed cleanly, the next start recovers as after a crash");
        }
    }
}
