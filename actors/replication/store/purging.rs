//! Rewrites this node's files, so that they no longer contain anything that was deleted or replaced up to a given
//! position of each log.
//!
//! ```text
//!  each replica: state snapshot ─▶ log cut ─▶ all runs merged ─▶ state snapshot
//!  then: old segments, states and table files removed ─▶ copies.redb rewritten
//! ```
//!
//! Only the usual trimming removes files, so each stays until its replacement is durable. Each step checks its result.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::identity::LogPosition;

use super::Disk;
use super::journal::segments;
use crate::replication::Parts;
use crate::replication::perform::Perform;
use crate::replication::replica::LocalReplica;
use crate::store::StoreError;
use crate::table::TableError;
use crate::task;

/// Longest wait for one step, and the same once the purge is incomplete anyway.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_AFTER_FAILURE: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Reason why files may still have deleted data.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("its replica lags, or this program cannot read it")]
    Behind,
    #[error("it keeps changes for another version of the application")]
    OtherVersion,
    #[error("its log stays, because another replica needs it or its state was not written")]
    LogNeeded,
    #[error("a backup, a copy or a repair still uses old files, or they cannot be removed")]
    FilesInUse,
    #[error("the disk has no room for {0} bytes of new files")]
    NoRoom(u64),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// One purge of a node's files.
struct Purge<'a> {
    parts: &'a Parts,
    disk: &'a Disk,
    patience: Duration,
}

/// See [`Replication::purge_files`](crate::replication::Replication::purge_files).
pub(in crate::replication) async fn run(
    parts: &Parts,
    through: &BTreeMap<PartitionId, LogPosition>,
) -> Vec<String> {
    let Some(disk) = parts.storage.disk() else { return Vec::new() };

    let mut purge = Purge { parts, disk, patience: PATIENCE };
    let mut left = Vec::new();
    for (partition, position) in through {
        let Some(replica) = parts.replicas.get(*partition) else { continue };
        if let Err(err) = purge.rewrite_replica(&replica, *position).await
            // The files of a replica that has moved away are removed.
            && parts.replicas.get(*partition).is_some()
        {
            left.push(format!("{partition}: {err}"));
            purge.patience = PATIENCE_AFTER_FAILURE;
        }
    }

    if let Err(err) = purge.remove_old_files().await {
        left.push(format!("segments and tables: {err}"));
    }
    if let Err(err) = purge.rewrite_store().await {
        left.push(format!("copies.redb: {err}"));
    }
    left
}

impl Purge<'_> {
    async fn rewrite_replica(
        &self,
        replica: &Arc<LocalReplica>,
        through: LogPosition,
    ) -> Result<(), Obstacle> {
        if through.sequence == 0 {
            return Ok(());
        }
        self.wait_for(|| {
            if replica.table_with_position().1 >= through { Ok(()) } else { Err(Obstacle::Behind) }
        })
        .await?;
        // Such a log has fields that would be missing from the state.
        if replica.table_usage().ok_or(Obstacle::Behind)?.is_partial {
            return Err(Obstacle::OtherVersion);
        }

        self.write_state(replica).await?;
        let trim_log = || {
            self.parts
                .driver
                .drive(replica, |out| replica.drop_saved_entries(self.parts.local.now(), 0, out));
            if replica.log_start() >= through { Ok(()) } else { Err(Obstacle::LogNeeded) }
        };
        self.wait_for(trim_log).await?;

        self.merge_runs(replica).await?;
        if replica.has_replay() { Err(Obstacle::OtherVersion) } else { Ok(()) }
    }

    async fn merge_runs(&self, replica: &Arc<LocalReplica>) -> Result<(), Obstacle> {
        let old = replica.table().file_ids();
        let Some(merge) = self.wait_for(|| Ok(replica.table().begin_full_merge()?)).await? else {
            return Ok(());
        };
        let len = merge.input_len().saturating_sub(replica.table().sizes().garbage);
        self.wait_for(|| self.check_capacity(len)).await?;
        self.disk.files.write(move || merge.run()).await?;

        // A repair or a transfer that has begun in the meantime discards the merged run.
        if replica.table().file_ids().iter().any(|id| old.contains(id)) {
            return Err(Obstacle::FilesInUse);
        }
        self.write_state(replica).await?;
        // The next merge may need the space.
        self.trim().await
    }

    async fn write_state(&self, replica: &Arc<LocalReplica>) -> Result<(), Obstacle> {
        self.wait_for(|| if replica.request_state_write() { Ok(()) } else { Err(Obstacle::LogNeeded) })
            .await?;
        self.parts.state_writer.write_state(self.disk, replica).await;
        Ok(())
    }

    /// Trims until the directory has none of the current segments, and none of the files that the tables no longer use.
    async fn remove_old_files(&self) -> Result<(), Obstacle> {
        let first = {
            let mut trimming = self.disk.trimming.lock().await;
            trimming.intact_from = trimming.manifest.last + 1;
            trimming.intact_from
        };

        let (_, mut old) = self.list_files().await?;
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            self.trim().await?;
            let (segments, on_disk) = self.list_files().await?;
            let used: BTreeSet<u64> =
                self.parts.replicas.all().iter().flat_map(|replica| replica.table().file_ids()).collect();
            old.retain(|id| on_disk.contains(id) && !used.contains(id));
            if old.is_empty() && segments.iter().all(|number| *number >= first) {
                return Ok(());
            }
            sleep(CHECK_EVERY).await;
        }
        Err(Obstacle::FilesInUse)
    }

    /// Returns the numbers of the segments and the ids of the table files in the directory.
    async fn list_files(&self) -> io::Result<(Vec<u64>, BTreeSet<u64>)> {
        let dir = self.disk.journal.dir.clone();
        let files = Arc::clone(&self.disk.files);
        task::spawn_blocking(move || {
            Ok((segments::numbers(&dir)?, BTreeSet::from_iter(files.ids_on_disk()?)))
        })
        .await?
    }

    async fn rewrite_store(&self) -> Result<(), Obstacle> {
        let len: u64 = self.parts.replicas.all().iter().map(|replica| replica.disk_usage().state_len).sum();
        // redb doubles a file that is full.
        self.wait_for(|| self.check_capacity(2 * len)).await?;
        let store = self.disk.store.clone();
        Ok(task::spawn_blocking(move || store.rewrite()).await.map_err(io::Error::from)??)
    }

    async fn trim(&self) -> Result<(), Obstacle> {
        self.check_running()?;
        let trimmed = self.disk.free_space(&self.parts.replicas, false).await;
        Ok(trimmed.inspect_err(|error| self.parts.storage.handle_disk_failed(self.disk, error))?)
    }

    /// Retries a step until it succeeds, or returns its last obstacle.
    async fn wait_for<T>(&self, step: impl Fn() -> Result<T, Obstacle>) -> Result<T, Obstacle> {
        let deadline = Instant::now() + self.patience;
        loop {
            self.check_running()?;
            match step() {
                Err(_) if Instant::now() < deadline => {}
                result => return result,
            }
            sleep(CHECK_EVERY).await;
        }
    }

    fn check_capacity(&self, len: u64) -> Result<(), Obstacle> {
        if len > self.parts.capacity.capacity_for_files() { Err(Obstacle::NoRoom(len)) } else { Ok(()) }
    }

    fn check_running(&self) -> Result<(), StoreError> {
        if self.parts.local.stopping.is_cancelled() {
            return Err(StoreError::Closed);
        }
        self.disk.failed().cloned().map_or(Ok(()), Err)
    }
}
