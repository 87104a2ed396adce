//! Before the switch of formats: a batch goes into `copies.redb` while the next one fills.

use std::sync::Arc;

use super::DiskWriter;
use crate::replication::store::Disk;
use crate::store::StoreError;

impl DiskWriter {
    /// Submits the queued changes to the store, and returns before the disk has them.
    pub(super) async fn begin_copy(self: &Arc<Self>, disk: &Arc<Disk>) -> Result<(), StoreError> {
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
