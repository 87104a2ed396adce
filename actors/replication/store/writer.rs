//! The task that writes the queued changes of all replicas to disk, and the operations that must not run concurrently
//! with it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Semaphore;
use tumen_storage::compat::run_files;

use super::storage::ReplicaStorage;
use super::{Disk, SyncedWrites};
use crate::replication::driver::Driver;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::Perform;
use crate::replication::replica_table::ReplicaTable;
use crate::store::{DataDir, StoreError};
use crate::task;

/// Maximum number of batches in flight to `copies.redb`. While one is being written, the next one fills.
const BATCHES_MAX: usize = 2;

/// Saves the changes of the replicas, and tells them when the disk has these.
pub(crate) struct DiskWriter {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    /// One permit for each batch in flight. A task that holds all permits writes alone.
    batches: Arc<Semaphore>,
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
            batches: Arc::new(Semaphore::new(BATCHES_MAX)),
            write_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Writes the changes of all replicas for the node's whole lifetime. Changes that no response is waiting for are
    /// delayed, even under load, because each batch costs an fsync.
    pub(in crate::replication) async fn run_disk_writer(self: &Arc<Self>, disk: Arc<Disk>) {
        let stopping = self.local.stopping.clone();
        let _writing = self.write_lock.lock().await;
        // Only the wait is cancelled. A cancelled save would drop the changes that it has taken from the queue.
        while stopping.run_until_cancelled(disk.wait_for_changes()).await.is_some() {
            let result = if disk.has_segments() || disk.wants_segments.load(Ordering::SeqCst) {
                self.save_to_segments(&disk).await
            } else {
                self.begin_copy(&disk).await
            };
            if let Err(error) = result {
                return self.storage.handle_disk_failed(&disk, &error);
            }
        }
    }

    /// Saves the queued changes, and migrates to segments if that has not happened yet.
    async fn save_to_segments(&self, disk: &Disk) -> Result<(), StoreError> {
        // Batches that are in flight to the store must arrive before the segments begin.
        let _permits = self.batches.acquire_many(BATCHES_MAX as u32).await;
        self.handle_written(disk.save().await?);
        if !disk.has_segments() && disk.begin_segments().await? {
            disk.trim(|| self.replicas.all()).await?;
            tracing::info!(
                "replica logs moved to the journal's segments, versions before 0.1.2 reject this data"
            );
        }
        Ok(())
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

        // A writer holds a permit from the moment at which it takes changes. With all permits taken, no write is in
        // progress.
        let permits = self.batches.acquire_many(BATCHES_MAX as u32).await;
        for replica in self.replicas.all().iter() {
            disk.queue_write(replica, false);
        }
        self.handle_written(disk.save().await?);

        // This keeps segments and states from being freed during the copy. It follows the permits, as in
        // `save_to_segments`, because the other order could deadlock.
        let trimming = disk.trimming.lock().await;
        if trimming.is_some() {
            let to = DataDir::Real(dir.to_owned());
            disk.journal.run(move |journal| journal.copy_segments(&to)).await?;
        }

        // The store comes last, so that it has each state that the copied records name.
        let store = disk.store.clone();
        let to = dir.to_owned();
        task::spawn_blocking_io(move || store.copy_to(&to)).await.unwrap_or(Err(StoreError::Closed))?;

        // Take this after the store's copy and before the lock is released, so that it has the files of every copied
        // state (T2).
        let tables = disk.named_files.all();
        let to = dir.to_owned();
        // Table files never change, and `tables` keeps them, so writes may continue.
        drop((permits, trimming));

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

        match closed {
            Ok(()) => run_files::remove_except(&disk.journal.dir, None),
            // The next run sees a crash, and that is correct.
            Err(error) => {
                tracing::warn!(
                    %error,
                    "replica store was not closed cleanly, the next start recovers as after a crash"
                );
            }
        }
    }

    /// Before the switch of formats: submits the queued changes to the store, and returns before the disk has them.
    async fn begin_copy(self: &Arc<Self>, disk: &Arc<Disk>) -> Result<(), StoreError> {
        let permit = Arc::clone(&self.batches).acquire_owned().await;
        let (batch, copy) = disk.take_batch()?;
        if batch.is_empty() {
            return Ok(());
        }

        let written = disk.store.submit(batch).await;
        let this = Arc::clone(self);
        let disk = Arc::clone(disk);
        self.local.spawn(async move {
            let result = written.done().await;
            // The permit covers the write itself, because `submit` only queues it.
            drop(permit);
            match result {
                Ok(()) => this.handle_written(disk.finish_copy(copy)),
                Err(error) => this.storage.handle_disk_failed(&disk, &error),
            }
        });
        Ok(())
    }
}
