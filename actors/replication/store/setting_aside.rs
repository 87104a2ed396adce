//! Quarantines replicas before they are deleted without a durable replacement. Each quarantined copy has the layout of
//! a data directory.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tumen_core::ids::PartitionId;
use tumen_core::table::KeyRange;
use tumen_storage::migrations::run_files;

use super::journal::{end_mark, segments};
use super::records::{self, RecordBuffer, StateRecord};
use super::states::STATE_CHUNK_LEN;
use super::{Disk, snapshot};
use crate::clock::Clock;
use crate::replication::replica::LocalReplica;
use crate::store::{Batch, DataDir, NewReplicasFile, REPLICAS_FILE_NAME, StoreError, set_aside};
use crate::{codec, private_files, task};

/// Directory of the tables' files in a data directory.
const TABLES_DIR: &str = "tables";
/// An empty file in the copy of a start that has not succeeded yet.
const STARTING_FILE: &str = "starting";
/// The file with [`AbandonedRows`].
const ABANDONED_ROWS_FILE: &str = "given-up";

/// The ranges that a replica discarded after it was quarantined.
#[derive(Serialize, Deserialize)]
pub(super) struct AbandonedRows {
    pub(super) partition: PartitionId,
    pub(super) ranges: Vec<KeyRange>,
}

impl AbandonedRows {
    /// Returns `None` if the directory was quarantined for another reason, or a crash came before the loss.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(ABANDONED_ROWS_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(codec::read_state(&bytes?).ok()),
        }
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        let mut file = private_files::create(&dir.join(ABANDONED_ROWS_FILE))?;
        file.write_all(&codec::encode_state(self).map_err(io::Error::other)?)?;
        file.sync_all()
    }
}

/// Quarantines all files of the replicas as they are now. Nothing may write to them during this call.
pub(super) fn keep_all_files(path: &Path, reason: &str) -> io::Result<PathBuf> {
    let dir = DataDir::Real(path.to_owned());
    let mut numbers = segments::numbers(&dir)?;
    numbers.sort_unstable();
    // A node that has not started since has no new data, and a copy at each attempt would fill the disk.
    for copy in copies_of_this_start(path)? {
        if !copy.join(set_aside::WHY_FILE).try_exists()? {
            fs::remove_dir_all(copy)?;
        } else if !has_gained_files(path, &numbers, &copy)? {
            return Ok(copy);
        }
    }

    // The node may write to the last segment again, so a link would not keep it.
    let last = numbers.pop().map(segments::file_name);
    set_aside::create(path, "damaged", reason, |to| {
        // This file comes first, so that the next start finds and removes a copy that a crash has interrupted.
        private_files::create(&to.join(STARTING_FILE))?;
        let mark = path.join(end_mark::FILE_NAME).try_exists()?.then(|| end_mark::FILE_NAME.to_owned());
        for name in last.into_iter().chain(mark).chain([REPLICAS_FILE_NAME.to_owned()]) {
            set_aside::copy(&path.join(&name), &to.join(&name))?;
        }
        for name in numbers.into_iter().map(segments::file_name).chain(run_files::files(&dir).into_values()) {
            set_aside::link(&path.join(&name), &to.join(&name))?;
        }

        let tables = to.join(TABLES_DIR);
        private_files::create_dir_all(&tables)?;
        for file in set_aside::paths_in(&path.join(TABLES_DIR))?.into_iter().filter(|file| !file.is_dir()) {
            set_aside::link(&file, &tables.join(file.file_name().unwrap_or_default()))?;
        }
        crate::durable::sync(&tables)
    })
}

/// Called once the replicas are loaded. Later damage then needs a new quarantined copy.
pub(super) fn handle_started(dir: &DataDir) -> io::Result<()> {
    let DataDir::Real(path) = dir else { return Ok(()) };
    for copy in copies_of_this_start(path)? {
        fs::remove_file(copy.join(STARTING_FILE))?;
        crate::durable::sync(&copy)?;
    }
    Ok(())
}

fn copies_of_this_start(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut copies = set_aside::paths_in(&path.join(set_aside::DIR_NAME))?;
    copies.retain(|copy| copy.join(STARTING_FILE).exists());
    Ok(copies)
}

/// Returns whether an operator has put back a table file or one of these segments. A start only adds later segments.
fn has_gained_files(path: &Path, numbers: &[u64], copy: &Path) -> io::Result<bool> {
    let kept = segments::numbers(&DataDir::Real(copy.to_owned()))?;
    let is_put_back = |number: &u64| !kept.contains(number) && Some(number) < kept.iter().max();
    let is_kept =
        |file: &PathBuf| file.is_dir() || file.strip_prefix(path).is_ok_and(|name| copy.join(name).exists());
    Ok(numbers.iter().any(is_put_back) || !set_aside::paths_in(&path.join(TABLES_DIR))?.iter().all(is_kept))
}

impl Disk {
    /// Quarantines a replica, with a note of the ranges that the replica is about to discard.
    pub(in super::super) async fn set_aside_with_gaps(
        self: &Arc<Self>,
        clock: Clock,
        replica: &Arc<LocalReplica>,
        ranges: Vec<KeyRange>,
    ) -> Result<Option<PathBuf>, StoreError> {
        let partition = replica.partition;
        let reason = format!("{partition}: its damaged rows were given up");
        self.set_aside_together(
            clock,
            vec![Arc::clone(replica)],
            reason,
            Some(AbandonedRows { partition, ranges }),
        )
        .await
    }

    pub(super) async fn set_aside_together(
        self: &Arc<Self>,
        clock: Clock,
        replicas: Vec<Arc<LocalReplica>>,
        reason: String,
        abandoned: Option<AbandonedRows>,
    ) -> Result<Option<PathBuf>, StoreError> {
        if !self.is_real() {
            return Ok(None);
        }
        // Under this lock the trimming deletes no state, and only one is in memory.
        let _trimming = self.trimming.lock().await;
        let this = Arc::clone(self);
        task::spawn_blocking(move || this.set_aside_blocking(clock, &replicas, &reason, abandoned.as_ref()))
            .await
            .unwrap_or(Err(StoreError::Closed))
    }

    pub(super) fn set_aside_blocking(
        &self,
        clock: Clock,
        replicas: &[Arc<LocalReplica>],
        reason: &str,
        abandoned: Option<&AbandonedRows>,
    ) -> Result<Option<PathBuf>, StoreError> {
        if !self.is_real() || replicas.is_empty() {
            return Ok(None);
        }
        let write = |to: &Path| {
            self.write_replicas(replicas, to, clock)?;
            abandoned.map_or(Ok(()), |rows| rows.write(to))
        };
        let aside = set_aside::create(&self.journal.dir.path_of(""), "replica", reason, write)
            .map_err(|error| self.failure_of(format!("a replica cannot be set aside: {error}")))?;
        tracing::warn!(aside = %aside.display(), why = reason, "data was set aside, `tumen data salvage` reads it");
        Ok(Some(aside))
    }

    pub(in crate::replication) fn is_real(&self) -> bool {
        matches!(self.journal.dir, DataDir::Real(_))
    }

    /// Writes a data directory with only these replicas.
    fn write_replicas(&self, replicas: &[Arc<LocalReplica>], to: &Path, clock: Clock) -> io::Result<()> {
        let mut file = NewReplicasFile::create(&to.join(REPLICAS_FILE_NAME), Batch::new())?;
        if let Some(cluster) = records::read_cluster(&self.store).map_err(io::Error::other)? {
            file.add(|batch| records::put_cluster(cluster, batch))?;
            if let Some(snapshot) = snapshot::read(&self.store, cluster) {
                file.add(|batch| snapshot::put(&snapshot, batch))?;
            }
        }
        let mut logs = RecordBuffer::default();
        for replica in replicas {
            if let Some(state) = replica.copy_log(&mut logs) {
                self.copy_state(replica.partition, state, &mut file)?;
                self.named_files
                    .get(replica.partition, state.number)
                    .map_or(Ok(()), |files| files.copy_to(to))?;
            }
        }
        let manifest = segments::write_only_segment(&DataDir::Real(to.to_owned()), logs)?;
        file.add(|batch| manifest.put(batch))?;
        file.finish(self.store.node(), &clock)
    }

    fn copy_state(
        &self,
        partition: PartitionId,
        state: StateRecord,
        to: &mut NewReplicasFile,
    ) -> io::Result<()> {
        let bytes = records::read_state(&self.store, partition, state).map_err(io::Error::other)?;
        (0..).zip(bytes.chunks(STATE_CHUNK_LEN)).try_for_each(|(nth, chunk)| {
            to.add(|batch| records::put_chunk(partition, state.number, nth, bytes.slice_ref(chunk), batch))
        })
    }
}
