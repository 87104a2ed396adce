//! Begins, advances and ends a restore. See [`tumen_core::cluster::restore`].

use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use tumen_core::cluster::restore::{Confirm, Restore};
use tumen_core::{ConfigVersion, Epoch, PartitionId};

use super::partition::Partition;
use super::partition_client::PartitionClient;
use crate::error::Result;

/// Number of partitions that are asked concurrently.
const CONCURRENCY: usize = 64;
/// Maximum wait until all primaries know that a restore has ended. Calls wait for a slower one by themselves.
const ENDED_WITHIN: Duration = Duration::from_secs(2);

/// The part of a node that begins and ends restores.
pub(crate) struct Restores {
    partitions: PartitionClient,
}

impl Restores {
    pub(super) const fn new(partitions: PartitionClient) -> Self {
        Self { partitions }
    }

    /// Returns the unfinished restore, as far as this node knows it.
    pub(crate) fn restore(&self) -> Option<Restore> {
        self.partitions.runtime().lease_guard().restore_pause().restore()
    }

    /// Commits the record of a restore in place of the one with the id `former`. Returns it with its new id.
    pub(crate) async fn write_restore(
        &self,
        former: Option<ConfigVersion>,
        next: Restore,
    ) -> Result<Restore> {
        let id = self
            .partitions
            .runtime()
            .write_restore(former, Some(&next), self.partitions.call_options().within)
            .await?;
        Ok(Restore { id, ..next })
    }

    /// Removes the record with this id, so that the application continues.
    pub(crate) async fn end_restore(&self, id: ConfigVersion) -> Result<()> {
        let version = self
            .partitions
            .runtime()
            .write_restore(Some(id), None, self.partitions.call_options().within)
            .await?;
        drop(tokio::time::timeout(ENDED_WITHIN, self.confirm_everywhere(version)).await);
        Ok(())
    }

    /// Waits until the primaries of all partitions follow this version of the configuration.
    pub(crate) async fn confirm_everywhere(&self, version: ConfigVersion) -> Result<()> {
        let confirm = |partition| async move {
            self.partitions
                .confirm(partition, Confirm { version, epoch: Epoch::ZERO, sequence: 0 })
                .await
                .map(drop)
        };
        let known = self.partitions.snapshot().map(|snapshot| Partition::all(&*snapshot)).unwrap_or_default();
        let partitions: Vec<Result<PartitionId>> = known.iter().map(|partition| Ok(partition.id)).collect();
        stream::iter(partitions).try_for_each_concurrent(CONCURRENCY, confirm).await
    }
}
