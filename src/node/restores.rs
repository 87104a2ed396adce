//! Begins, advances and ends a restore. See [`tumen_core::cluster::restore`].

use std::time::Duration;

use futures_util::{TryStreamExt, stream};
use tumen_core::cluster::restore::{CONFIRM, Confirm, Restore};
use tumen_core::encoding::Encoding;
use tumen_core::{ConfigVersion, Epoch, PartitionId};

use super::handle::Node;
use crate::error::{Error, Result};
use crate::worker::{decode, encode};

/// Number of partitions that are asked concurrently.
const CONCURRENCY: usize = 64;
/// Maximum wait until all primaries know that a restore has ended. Calls wait for a slower one by themselves.
const ENDED_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// Returns the unfinished restore, as far as this node knows it.
    pub(crate) fn restore(&self) -> Option<Restore> {
        self.runtime().lease_guard().restore_pause().restore()
    }

    /// Returns an error if a restore is writing its records.
    #[inline]
    pub(crate) fn check_not_restoring(&self) -> Result<()> {
        if self.runtime().lease_guard().restore_pause().blocks_calls() {
            Err(Error::Restoring)
        } else {
            Ok(())
        }
    }

    /// Commits the record of a restore in place of the one with the id `former`. Returns it with its new id.
    pub(crate) async fn write_restore(
        &self,
        former: Option<ConfigVersion>,
        next: Restore,
    ) -> Result<Restore> {
        let id = self.runtime().write_restore(former, Some(&next), self.config().call_deadline).await?;
        Ok(Restore { id, ..next })
    }

    /// Removes the record with this id, so that the application continues.
    pub(crate) async fn end_restore(&self, id: ConfigVersion) -> Result<()> {
        let version = self.runtime().write_restore(Some(id), None, self.config().call_deadline).await?;
        drop(tokio::time::timeout(ENDED_WITHIN, self.confirm_everywhere(version)).await);
        Ok(())
    }

    /// Waits until the primaries of all partitions follow this version of the configuration.
    pub(crate) async fn confirm_everywhere(&self, version: ConfigVersion) -> Result<()> {
        let confirm = |partition| async move {
            self.confirm(partition, Confirm { version, epoch: Epoch::ZERO, sequence: 0 }).await.map(drop)
        };
        let partitions: Vec<Result<PartitionId>> =
            self.admin().list_partitions().iter().map(|partition| Ok(partition.id)).collect();
        stream::iter(partitions).try_for_each_concurrent(CONCURRENCY, confirm).await
    }

    /// Waits for the confirmation of a partition's primary, and returns its epoch.
    pub(super) async fn confirm(&self, partition: PartitionId, request: Confirm) -> Result<Epoch> {
        let body = encode(&request, Encoding::Positional).map_err(Error::rejected)?;
        let (reply, _) = self.call_until_served("a restore", partition, CONFIRM, body).await?;
        decode(&reply, Encoding::Positional).map(Epoch).map_err(Error::failed)
    }
}
