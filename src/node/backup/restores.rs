//! Begins, advances and finishes a restore, and keeps the notes about backups and restores. See
//! [`tumen_core::cluster::backup::restore`].

#[cfg(feature = "http")]
use std::time::Duration;

#[cfg(feature = "http")]
use futures_util::StreamExt;
use futures_util::{TryStreamExt, stream};
#[cfg(feature = "http")]
use tokio::time::{Instant, sleep};
#[cfg(feature = "http")]
use tumen_actors::codec;
#[cfg(feature = "http")]
use tumen_core::backoff::Backoff;
#[cfg(feature = "http")]
use tumen_core::backup::RENEW;
#[cfg(feature = "http")]
use tumen_core::cluster::backup::restore::Restore;
use tumen_core::cluster::backup::restore::{Confirm, Note};
#[cfg(feature = "http")]
use tumen_core::cluster::configuration::Json;
#[cfg(feature = "http")]
use tumen_core::names::{Claim, FencingToken, Name};
#[cfg(feature = "http")]
use tumen_core::partitions::routing::RouteError;
use tumen_core::{ConfigVersion, Epoch, PartitionId};

#[cfg(feature = "http")]
use crate::error::Error;
use crate::error::Result;
use crate::node::workers::partition_client::PartitionClient;

/// Number of partitions that are asked concurrently.
const CONCURRENCY: usize = 64;
/// Number of partitions that get their next epoch together.
#[cfg(feature = "http")]
const RENEWED_AT_ONCE: usize = 1024;
/// Pauses while a child stops.
#[cfg(feature = "http")]
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
/// Maximum wait until all primaries know that a restore has finished. Calls to a slower primary wait automatically.
#[cfg(feature = "http")]
const ENDED_WITHIN: Duration = Duration::from_secs(2);

/// The part of a node that begins and finishes restores.
pub(crate) struct Restores {
    partitions: PartitionClient,
}

impl Restores {
    pub(crate) const fn new(partitions: PartitionClient) -> Self {
        Self { partitions }
    }

    /// Returns the unfinished restore, as far as this node knows it.
    #[cfg(feature = "http")]
    pub(crate) fn restore(&self) -> Option<Restore> {
        self.partitions.runtime().lease_guard().restore_pause().restore()
    }

    /// Commits the record of a restore in place of the one with the id `previous`. Returns it with its new id.
    #[cfg(feature = "http")]
    pub(crate) async fn write_restore(
        &self,
        previous: Option<ConfigVersion>,
        next: Restore,
    ) -> Result<Restore> {
        let id = self
            .partitions
            .runtime()
            .write_restore(previous, Some(&next), self.partitions.call_options().within)
            .await?;
        Ok(Restore { id, ..next })
    }

    /// Removes the record with this id, so that the application continues.
    #[cfg(feature = "http")]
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
        let mut places = self.partitions.of_users();
        // The directories' primaries reject the saves of children during a restore.
        places.extend(self.partitions.directories());
        self.confirm_in(&places, version).await
    }

    /// The same for these partitions.
    pub(crate) async fn confirm_in(&self, partitions: &[PartitionId], version: ConfigVersion) -> Result<()> {
        let confirm = |partition| async move {
            self.partitions
                .confirm(partition, Confirm { version, epoch: Epoch::ZERO, sequence: 0 })
                .await
                .map(drop)
        };
        let partitions: Vec<Result<PartitionId>> = partitions.iter().copied().map(Ok).collect();
        stream::iter(partitions).try_for_each_concurrent(CONCURRENCY, confirm).await
    }

    /// The text of a note, as far as this node knows it.
    #[cfg(feature = "http")]
    pub(crate) fn note(&self, note: Note) -> Option<String> {
        note.text_in(self.partitions.runtime().configuration().view().configuration()).map(str::to_owned)
    }

    /// Writes or deletes a note.
    pub(crate) async fn write_note(&self, note: Note, text: Option<&str>) -> Result<ConfigVersion> {
        let within = self.partitions.call_options().within;
        Ok(self.partitions.runtime().write_note(note, text.map(Note::value), within).await?)
    }

    /// Sets the [floor of numbers](tumen_core::cluster::configuration::FLOOR_KEY) to the present time.
    #[cfg(feature = "http")]
    pub(crate) async fn raise_number_floor(&self) -> Result<()> {
        let runtime = self.partitions.runtime();
        let floor = runtime.lease_guard().clock().unix().0.saturating_mul(1000);
        let value = Json::new(&floor.to_string()).map_err(Error::failed)?;
        runtime.write_note(Note::NumberFloor, Some(value), self.partitions.call_options().within).await?;
        Ok(())
    }

    /// Time since the moment of the last complete backup.
    #[cfg(feature = "http")]
    pub(crate) fn backup_age(&self) -> Option<Duration> {
        let at_ms: u64 = self.note(Note::LastBackup)?.parse().ok()?;
        Some(Duration::from_millis(
            self.partitions.runtime().lease_guard().clock().unix().0.saturating_sub(at_ms),
        ))
    }

    /// Restarts all workers and children while a restore pauses them. None keeps its memory from before the restore, and all get
    /// fencing tokens of the present time, which exceed those of the backup's cluster.
    #[cfg(feature = "http")]
    pub(crate) async fn restart_all(&self, stop_deadline: Duration) -> Result<()> {
        // The directories come first, because the tokens of children follow from those of their primaries.
        let snapshot = self.partitions.snapshot().ok_or(RouteError::NoPlan)?;
        let renew = |partition: PartitionId| {
            let epoch = snapshot.assignment(partition).map_or(Epoch::ZERO, |it| it.epoch);
            self.partitions.call_until_served("a restart", partition, RENEW, codec::encode(&epoch))
        };
        // All requests run concurrently, so that one snapshot has the next epochs of many partitions.
        let places = [self.partitions.directories(), self.partitions.of_users()].concat();
        let renewed: Vec<_> = places.into_iter().map(renew).collect();
        stream::iter(renewed).buffer_unordered(RENEWED_AT_ONCE).map_ok(drop).try_collect::<()>().await?;

        let names = self.partitions.runtime().names();
        let children = names.table().select(b"", usize::MAX, |_, standing| standing.child().is_some());
        let restart = |(name, claim): (Name, Claim)| self.restart_child(name, claim.number, stop_deadline);
        let restarted: Vec<_> =
            children.into_iter().filter(|(_, claim)| claim.node().is_some()).map(restart).collect();
        stream::iter(restarted).buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Stops the instance with this fencing token. Its successor starts once the restore has written its records.
    #[cfg(feature = "http")]
    async fn restart_child(&self, name: Name, claim_number: FencingToken, within: Duration) -> Result<()> {
        let names = self.partitions.runtime().names();
        names.relocate(&name, self.partitions.call_options().within).await?;

        let begun = Instant::now();
        let mut delay = RETRY_BACKOFF.first;
        while names
            .table()
            .claim(&name)
            .is_some_and(|claim| claim.number == claim_number && claim.node().is_some())
        {
            if begun.elapsed() > within {
                return Err(Error::failed(format!("the child {name} has not stopped within {within:?}")));
            }
            sleep(delay).await;
            delay = RETRY_BACKOFF.next(delay);
        }
        Ok(())
    }
}
