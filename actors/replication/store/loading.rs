//! Reads this node's replicas from disk when it starts.
//!
//! ```text
//!  copies.redb ─ opens ─▶ for each replica: record, log, state, checksums ─ valid ─▶ it continues, with its store id or a
//!      │                  (with the journal)                         │             new one, even if its state is unreadable
//!      │                                                             └ damaged ─▶ its remnant continues, and doesn't count
//!      └─ is damaged ─▶ rebuilt from its intact records
//! ```
//!
//! If anything may be lost, all files are quarantined before the first one is removed. An operating system error
//! doesn't count as damage: it aborts the start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tumen_core::ids::{ClusterId, GroupId, NodeName, PartitionId};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, Config, ReplicaLog};
use tumen_core::storage::MemoryBudget;
use tumen_core::time::MonotonicTime;
use tumen_storage::migrations::run_files;

use super::journal::replay::{self, Found, Replayed};
use super::journal::segments::{self, Manifest};
use super::records::{self, DISTRUSTED_KEY, Damage, ReadError, StoredReplica};
use super::states::NamedFiles;
use super::trimming::Trimming;
use super::{Disk, Journal, SyncedWrites, rebuilding, remnants, setting_aside, snapshot};
use crate::calls::ClusterKinds;
use crate::calls::worker::KindsByGroup;
use crate::clock::{self, Clock};
use crate::migrations::run_files::missing_changes;
use crate::replication::leadership::kinds::{ReplicatedKinds, ReplicatedKindsByGroup};
use crate::replication::leadership::state::{ReplicatedState, StateError};
use crate::replication::replica::{LocalReplica, ReplicaActions};
use crate::replication::state_parts::StateImage;
use crate::store::{Batch, DataDir, Keyspace, PreviousExit, REPLICAS_FILE_NAME, Store, StoreError};
use crate::table::{Rows, Stored, TableFiles};
use crate::task;

/// Input of [`Replication::new`](crate::replication::Replication::new).
pub struct LoadedReplicas {
    pub(crate) disk: Option<Disk>,
    pub(crate) replicas: BTreeMap<PartitionId, Arc<LocalReplica>>,
    /// Cluster to which these replicas belong.
    pub(crate) cluster: Option<ClusterId>,
    /// The node's replicated kinds.
    pub(crate) replicated_kinds: ReplicatedKindsByGroup,
    pub(crate) budget: MemoryBudget,
}

impl std::fmt::Debug for LoadedReplicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").field("cells", &self.replicas.len()).finish_non_exhaustive()
    }
}

/// Reason why the replicas could not be read.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(String);

impl LoadedReplicas {
    /// Reads the replicas in `data_dir`, if this node has replicated workers. Damaged replicas are quarantined, with a
    /// warning in the log. An intact replica that this program can't read is an error.
    ///
    /// # Errors
    /// The reason why the node must not start in this state. Nothing was deleted.
    pub async fn load(
        data_dir: Option<DataDir>,
        node: &NodeName,
        kinds: &KindsByGroup,
        cluster_kinds: ClusterKinds,
        config: &Config,
        budget: MemoryBudget,
        clock: Clock,
    ) -> Result<Self, LoadError> {
        let replicated_kinds = ReplicatedKindsByGroup::new(kinds, cluster_kinds);
        let data_dir = if replicated_kinds.is_empty() { None } else { data_dir };
        let Some(data_dir) = data_dir else {
            return Ok(Self {
                disk: None,
                replicas: BTreeMap::new(),
                cluster: None,
                replicated_kinds,
                budget,
            });
        };

        let reason = match open(&data_dir, node, &replicated_kinds, config, budget, clock, None).await {
            Ok(loaded) => return Ok(loaded),
            Err(LoadFailure::Fatal(reason)) => return Err(LoadError(reason)),
            Err(LoadFailure::Damaged(reason)) => reason,
        };

        let dir = data_dir.clone();
        let owner = node.clone();
        let rebuilding = task::spawn_blocking(move || rebuild(&dir, &reason, &owner, clock));
        let aside = rebuilding.await.map_err(|ended| LoadError(ended.to_string()))??;

        let mut loaded = open(&data_dir, node, &replicated_kinds, config, budget, clock, aside).await?;
        if let Some(disk) = &mut loaded.disk {
            let rebuilt = disk.rebuilt.get_mut();
            *rebuilt = 1.max(*rebuilt);
        }
        Ok(loaded)
    }
}

impl LoadedReplicas {
    /// Cluster to which these replicas belong, if there are any.
    pub fn cluster(&self) -> Option<ClusterId> {
        if self.replicas.is_empty() { None } else { self.cluster }
    }
}

/// Replaces a damaged store. Returns where the old files were quarantined.
fn rebuild(
    dir: &DataDir,
    reason: &str,
    node: &NodeName,
    clock: Clock,
) -> Result<Option<PathBuf>, LoadFailure> {
    let DataDir::Real(path) = dir else { return Err(LoadFailure::Fatal(reason.to_owned())) };
    let reason = format!("{REPLICAS_FILE_NAME} is damaged ({reason})");
    let aside = set_aside(dir, &reason)?;
    rebuilding::replace(path, node, clock).map_err(|error| {
        LoadFailure::Fatal(format!("{reason}, and cannot be rebuilt: {error}; nothing was deleted"))
    })?;
    tracing::warn!(error = reason, "replica store is damaged: it was rebuilt from its intact records");
    Ok(aside)
}

/// Keeps all files as they are now, and returns their place. A simulated disk keeps none.
fn set_aside(dir: &DataDir, reason: &str) -> Result<Option<PathBuf>, LoadFailure> {
    let DataDir::Real(path) = dir else { return Ok(None) };
    let aside = setting_aside::keep_all_files(path, reason).map_err(|error| {
        LoadFailure::Fatal(format!(
            "{reason}, and the files in {} cannot be set aside: {error}; nothing was deleted; make room or check the disk, and \
             start again",
            path.display()
        ))
    })?;
    tracing::warn!(
        error = reason,
        "data directory is damaged: all its files were set aside; `tumen doctor` shows whether a partition is lost, and \
         `tumen data check {}` what can be saved",
        aside.display()
    );
    Ok(Some(aside))
}

#[derive(Debug)]
pub(super) enum LoadFailure {
    Fatal(String),
    Damaged(String),
}

impl From<LoadFailure> for LoadError {
    fn from(failure: LoadFailure) -> Self {
        let (LoadFailure::Fatal(reason) | LoadFailure::Damaged(reason)) = failure;
        Self(reason)
    }
}

impl From<ReadError> for LoadFailure {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Damaged(reason) => Self::Damaged(reason.to_string()),
            ReadError::Foreign(partition, reason) => Self::Fatal(unreadable_message(partition, &reason)),
            ReadError::Store(error) => error.into(),
        }
    }
}

impl From<StoreError> for LoadFailure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged { reason, .. } => Self::Damaged(reason),
            other => Self::Fatal(other.to_string()),
        }
    }
}

impl From<io::Error> for LoadFailure {
    fn from(error: io::Error) -> Self {
        Self::Fatal(format!(
            "the journal in the data directory cannot be used ({error}); no data was lost by this; check the disk, and \
             start again"
        ))
    }
}

/// Reads the replicas, and persists their current store ids. `aside` is where this start has already quarantined the
/// files.
pub(super) async fn open(
    dir: &DataDir,
    node: &NodeName,
    kinds: &ReplicatedKindsByGroup,
    config: &Config,
    budget: MemoryBudget,
    clock: Clock,
    aside: Option<PathBuf>,
) -> Result<LoadedReplicas, LoadFailure> {
    let is_simulated = matches!(dir, DataDir::Simulated(_));
    let dir = dir.clone();
    let node = node.clone();
    let replicated_kinds = kinds.clone();
    let config = config.clone();
    let read =
        move || Reader::open(dir, &node, budget, clock, aside)?.read(&replicated_kinds, &config, clock);
    let Contents { disk, replicas, cluster, cleanup } = if is_simulated {
        read()?
    } else {
        // A panic of the application's code is no damage.
        task::spawn_blocking(read).await.map_err(|panicked| LoadFailure::Fatal(panicked.to_string()))??
    };

    replicas.values().for_each(|replica| disk.queue_write(replica, false));
    confirm_writes(&disk, disk.save().await?);
    if !cleanup.is_empty() {
        disk.store.write(cleanup).await?;
    }
    // The disk has the records that name the open files.
    disk.files.remove_unopened()?;
    disk.trim(|| replicas.values().cloned().collect()).await?;

    // This comes last, so that repeated starts that fail share one copy and don't fill the disk.
    setting_aside::handle_started(&disk.journal.dir)?;
    Ok(LoadedReplicas { disk: Some(disk), replicas, cluster, replicated_kinds: kinds.clone(), budget })
}

/// The replicas of a data directory.
struct Contents {
    disk: Disk,
    replicas: BTreeMap<PartitionId, Arc<LocalReplica>>,
    cluster: Option<ClusterId>,
    /// Deletions in the store that have to wait until the segments have the replicas' present store ids.
    cleanup: Batch,
}

/// A store, and what its journal adds to it.
struct Reader {
    dir: DataDir,
    store: Store,
    files: Arc<TableFiles>,
    named_files: NamedFiles,
    /// `None`: the directory is new, or has format 1 or 2.
    manifest: Option<Manifest>,
    segments: Replayed,
    /// Set if the journal may be missing entries that no fsync has covered, with the reason.
    distrusted: Option<String>,
    /// True if even entries that were acknowledged after an fsync may be missing, unless the journal is whole.
    is_rolled_back: bool,
    /// Where this start has quarantined the files.
    aside: Option<PathBuf>,
}

impl Reader {
    fn open(
        dir: DataDir,
        node: &NodeName,
        budget: MemoryBudget,
        clock: Clock,
        aside: Option<PathBuf>,
    ) -> Result<Self, LoadFailure> {
        let store = Store::open_replicas_in(&dir, node, &clock)?;
        let manifest = Manifest::read(&store)?;

        let has_crashed = matches!(store.previous(), PreviousExit::Crashed | PreviousExit::RolledBack);
        if has_crashed {
            // Rewrite the last segments, because the page cache may have records that the disk doesn't. Only two
            // segments can have such records, and an empty segment may follow them.
            let mut numbers = segments::numbers(&dir)?;
            numbers.sort_unstable();
            numbers.iter().rev().take(3).try_for_each(|number| dir.rewrite(&segments::file_name(*number)))?;
        }

        let segments = manifest.as_ref().map(|manifest| replay::replay(&dir, manifest)).transpose()?;
        let files = Arc::new(TableFiles::new(dir.clone(), budget));
        let mut reader = Self {
            dir,
            files,
            named_files: NamedFiles::default(),
            store,
            manifest,
            segments: segments.unwrap_or_default(),
            distrusted: None,
            is_rolled_back: false,
            aside,
        };

        if reader.store.read(Keyspace::Node, DISTRUSTED_KEY)?.is_some() {
            reader.is_rolled_back = true;
            reader.distrust("an earlier start found that the replicas went back in time");
        }
        reader.check_segments(has_crashed)?;
        // A conversion forgets the run files in its first commit, when the store has their contents.
        let has_applied_run_files = reader.manifest.is_some() && reader.store.journal_position().is_none();
        if has_crashed && reader.has_logs_in_store() && !has_applied_run_files {
            reader.apply_run_files()?;
        }
        Ok(reader)
    }

    /// Returns whether replicas may still have format 1 or 2.
    fn has_logs_in_store(&self) -> bool {
        self.manifest.as_ref().is_none_or(|manifest| manifest.is_migrating && !self.segments.has_gap)
    }

    /// Returns whether the journal has every entry that was written to it.
    const fn is_whole(&self) -> bool {
        self.distrusted.is_none()
    }

    fn distrust(&mut self, reason: &str) {
        self.distrusted.get_or_insert_with(|| reason.to_owned());
    }

    /// Reports that the journal may be missing entries that these replicas have acknowledged, and quarantines the run
    /// files, which may still have some of them.
    fn report_doubtful(&mut self, replicas: usize) -> Result<(), LoadFailure> {
        tracing::warn!(
            data_dir = %self.dir.path_of("").display(), error = self.distrusted.as_deref(), replicas,
            "replica journal is not usable: replicas that may be missing acknowledged entries get new store ids"
        );
        if self.has_logs_in_store() && !run_files::files(&self.dir).is_empty() {
            self.set_aside("the journal of the last run cannot be used, and may have further changes")?;
        }
        Ok(())
    }

    fn set_aside(&mut self, reason: &str) -> Result<(), LoadFailure> {
        if self.aside.is_none() {
            self.aside = set_aside(&self.dir, reason)?;
        }
        Ok(())
    }

    /// Quarantines the segments and tables that exist although the store has no manifest.
    fn set_unknown_files_aside(&mut self, numbers: Vec<u64>) -> Result<(), LoadFailure> {
        let mut has_data = self.files.has_unopened()?;
        for number in &numbers {
            // An empty one is left by a crash at the start of the migration.
            has_data = has_data || !self.dir.read(&segments::file_name(*number))?.is_empty();
        }
        if has_data {
            let reason = format!(
                "{REPLICAS_FILE_NAME} was missing, or does not know the segments and tables beside it"
            );
            self.set_aside(&reason)?;
            self.is_rolled_back = true;
            self.distrust(&reason);
            // Persist the distrust. Only these files show that the store is outdated, and this start may fail before it
            // has new store ids (K2).
            self.store.write_blocking(&records::put_distrusted(Batch::new()))?;
            self.files.remove_unopened()?;
        }
        // A segment that stayed would later be emptied, together with its link.
        Ok(numbers.into_iter().try_for_each(|number| self.dir.remove(&segments::file_name(number)))?)
    }

    fn damaged_segments(&self) -> String {
        Vec::from_iter(self.segments.damaged.iter().map(|number| segments::file_name(*number))).join(", ")
    }

    fn check_segments(&mut self, has_crashed: bool) -> Result<(), LoadFailure> {
        let numbers = segments::numbers(&self.dir)?;
        let Some(manifest) = self.manifest.clone() else { return self.set_unknown_files_aside(numbers) };

        if !self.segments.damaged.is_empty() {
            let files = self.damaged_segments();
            let lacks_records = self.segments.has_gap
                || self.segments.replicas.values().any(|it| matches!(it, Found::Damaged));
            tracing::warn!(
                data_dir = %self.dir.path_of("").display(), files, lacks_records,
                "replica journal is damaged: its intact records are written again"
            );
            if lacks_records {
                self.set_aside(&format!("records of {files} are changed or missing"))?;
            }
        }

        for number in numbers.into_iter().filter(|number| *number < manifest.first) {
            segments::free(&self.dir, number);
        }

        if segments::failed_sync(&self.dir).is_set()? {
            // The operator has to know this even if no replica is missing anything.
            tracing::warn!(data_dir = %self.dir.path_of("").display(), "an fsync of the last run failed, check the disk");
            self.distrust("an fsync of the last run failed");
        }
        if has_crashed && self.dir.machine_boot().as_ref() != Some(&manifest.machine_boot) {
            self.distrust("the machine has restarted since");
        } else if has_crashed && self.segments.is_torn {
            self.distrust("its end is torn");
        }
        Ok(())
    }

    /// Writes the changes to the store that the run files have and the segments don't replace.
    fn apply_run_files(&mut self) -> Result<(), LoadFailure> {
        if self.store.previous() == PreviousExit::RolledBack {
            self.is_rolled_back = true;
            tracing::warn!(
                data_dir = %self.dir.path_of("").display(),
                "last write of the replica store was incomplete: its replicas continue from the write before, with new \
                 store ids"
            );
        }

        // A disk error must abort the start, because unusable files are removed.
        run_files::files(&self.dir).values().try_for_each(|file| self.dir.read(file).map(drop))?;
        match run_files::recover(&self.dir, &self.store) {
            Ok(mut missing) if self.is_whole() => {
                missing.retain(|partition, _| !self.segments.replicas.contains_key(partition));
                self.store.write_blocking(&missing_changes(&self.store, missing)?)?;
            }
            Ok(_) => {}
            Err(err) => self.distrust(&err.to_string()),
        }

        if self.is_rolled_back && !self.is_whole() {
            // Persist the distrust. The next start no longer sees the torn commit, and this start may fail before it
            // has new store ids (K2).
            self.store.write_blocking(&records::put_distrusted(Batch::new()))?;
        }
        Ok(())
    }

    /// Reads one replica. `None`: there is none.
    fn read_replica(&mut self, partition: PartitionId) -> Result<Option<StoredReplica>, ReadError> {
        match self.segments.replicas.remove(&partition) {
            Some(Found::Written(found)) => {
                let (write, state, mut spans) = *found;
                if !self.segments.damaged.is_empty() {
                    // The log is written again, so that it needs none of these segments.
                    spans = records::Spans::default();
                }
                records::complete_replica(&self.store, partition, write, state, spans).map(Some)
            }
            Some(Found::Damaged) => Err(Damage::Missing("journal").into()),
            None if self.has_logs_in_store() => records::read_replica(&self.store, partition),
            None if self.segments.has_gap => Err(Damage::Missing("journal").into()),
            Some(Found::Deleted) | None => Ok(None),
        }
    }

    /// Quarantines the files, and reads what is left of a damaged replica.
    fn read_remnant(
        &mut self,
        partition: PartitionId,
        reason: &Damage,
        clock: Clock,
    ) -> Result<Option<StoredReplica>, LoadFailure> {
        self.set_aside(&format!("the replica of {partition} is damaged: {reason}"))?;
        // Only a record in a segment can replace all earlier data of a replica.
        let mut remnant = match self.manifest {
            Some(_) => remnants::read(&self.store, partition, &mut self.segments)?,
            None => None,
        };
        if let Some(StoredReplica { saved, .. }) = &mut remnant {
            // A remnant may be missing acknowledged entries, so none of its store ids may count again (K2).
            saved.id.life = clock::new_store_id(&clock);
            saved.former_store_ids.clear();
        }
        tracing::warn!(
            %partition, error = %reason, kept_entries = remnant.as_ref().map_or(0, |it| it.saved.commit_index),
            "replica is damaged: it keeps its intact beginning under a new store id, and receives the rest from other nodes"
        );
        Ok(remnant)
    }

    /// Takes the state out of a replica, and opens the files that it names.
    fn open_state(
        &self,
        partition: PartitionId,
        found: &mut StoredReplica,
    ) -> Result<Option<StateImage>, ReadError> {
        let Some(mut bytes) = found.state.take() else { return Ok(None) };
        let stored = Stored::open(&self.files, &mut bytes)
            .map_err(|error| StoreError::Failed { path: self.dir.path_of(""), reason: error.to_string() })?;
        if let Some((stored, number)) = stored.clone().zip(found.contents.state_number()) {
            self.named_files.insert(partition, number, stored);
        }
        Ok(Some(StateImage { bytes, rows: stored.map(Rows::of) }))
    }

    fn read(
        mut self,
        kinds: &ReplicatedKindsByGroup,
        config: &Config,
        clock: Clock,
    ) -> Result<Contents, LoadFailure> {
        let cluster = records::read_cluster(&self.store)?;
        if let Some(snapshot) = cluster.and_then(|cluster| snapshot::read(&self.store, cluster)) {
            kinds.cluster_kinds().handle_stored(snapshot);
        }

        let in_store: BTreeSet<PartitionId> = records::partitions(&self.store)?.into_iter().collect();
        let all: BTreeSet<PartitionId> = self.segments.replicas.keys().chain(&in_store).copied().collect();
        let mut replicas = BTreeMap::new();
        let mut newest = 0;
        let mut damaged = Vec::new();
        let mut doubtful = 0;
        let mut cleanup = Batch::new();

        for partition in all {
            let found = match self.read_replica(partition) {
                Err(ReadError::Damaged(reason)) => {
                    damaged.push(partition);
                    self.read_remnant(partition, &reason, clock)?
                }
                found => found?,
            };

            if let Some(mut found) = found {
                let state = self.open_state(partition, &mut found)?;
                newest = newest.max(found.contents.newest_state_number());
                let trust = Trust { is_rolled_back: self.is_rolled_back, is_whole: self.is_whole() };
                doubtful += usize::from(trust.may_have_lost(found.acks));
                let replica = restore_replica(
                    partition,
                    found,
                    state,
                    trust,
                    clock::new_store_id(&clock),
                    kinds,
                    config,
                );
                // A remnant's state may be truncated.
                if damaged.last() != Some(&partition) || replica.unreadable().is_none() {
                    replicas.insert(partition, Arc::new(replica.stored_in(Some(self.store.clone()))));
                    continue;
                }
                tracing::warn!(%partition, "rest of a damaged replica is unreadable, it is only quarantined");
                self.named_files.release(partition, 0..=u64::MAX);
            }

            if in_store.contains(&partition) {
                cleanup = records::delete(partition, cleanup);
            }
        }

        // A power cut costs nothing if all replicas acknowledge only after an fsync.
        if doubtful > 0 || (self.is_rolled_back && !self.is_whole()) {
            self.report_doubtful(doubtful)?;
        }
        if self.files.has_damage() && self.files.has_unopened()? {
            self.set_aside(
                "a table file is damaged or missing, and files that no state names may have its rows",
            )?;
        }
        if !self.is_whole() {
            cleanup =
                cleanup.remove(Keyspace::Node, DISTRUSTED_KEY.to_vec()..[DISTRUSTED_KEY, &[0]].concat());
        }

        let (journal, trimming) = self.continue_segments(!in_store.is_empty())?;
        damaged
            .iter()
            .filter(|partition| !replicas.contains_key(*partition))
            .for_each(|partition| journal.add_deletion(*partition));

        let rebuilt = damaged.len() as u64;
        let previous = self.store.previous();
        let is_whole = self.is_whole();
        tracing::info!(replicas = replicas.len(), rebuilt, ?previous, is_whole, "replicas loaded from disk");

        let disk = Disk::new(self.store, journal, trimming, self.files, self.named_files, newest, rebuilt);
        Ok(Contents { disk, replicas, cluster, cleanup })
    }

    /// Starts the journal of this run in a new segment.
    /// If that is the first segment, the logs that the store has (`has_logs`) move into it
    /// before the node starts.
    fn continue_segments(&mut self, has_logs: bool) -> Result<(Journal, Trimming), LoadFailure> {
        let Replayed { records, next_segment, .. } = self.segments;
        let is_first = self.manifest.is_none();
        let next_segment = if is_first { 1 } else { next_segment };
        let mut manifest = self.manifest.take().unwrap_or_else(|| Manifest {
            salt: clock::random_u64(),
            first: 1,
            last: 1,
            records: 0,
            machine_boot: String::new(),
            is_migrating: has_logs,
        });

        let lens = std::mem::take(&mut self.segments.lens);
        // Create the file first, because a start treats a segment that is in the manifest but not on disk as damage.
        let file = segments::create(&self.dir, next_segment)?;
        manifest.last = next_segment;
        manifest.records = records;
        // Until the new store ids are on disk, a crash must not bring back the retired ones.
        manifest.machine_boot =
            if self.is_whole() { self.dir.machine_boot().unwrap_or_default() } else { String::new() };
        let mut batch = if self.segments.has_gap {
            // No replica relies on the missing records.
            self.store.put_records_unknown(manifest.put(Batch::new()))
        } else {
            self.store.put_records_at_open(records, manifest.put(Batch::new()))
        };
        if is_first {
            batch = self.store.put_journal_position(None, batch);
        }
        self.store.write_blocking(&batch)?;
        // A crash or a power cut may have kept the files of a complete conversion.
        if is_first || !manifest.is_migrating {
            run_files::remove_all(&self.dir);
        }
        // The mark goes after that write. Otherwise a start after a crash in between would trust the journal (K2).
        segments::failed_sync(&self.dir).clear()?;
        let journal = Journal::with_segments(self.dir.clone(), &manifest, file, records, lens)?;
        Ok((journal, Trimming { manifest, intact_from: 0 }))
    }
}

/// Tells the replicas that these writes are on disk. No request has reached them yet, so their only actions are further writes.
fn confirm_writes(disk: &Disk, writes: SyncedWrites) {
    for (replica, ticket) in writes {
        let mut out = ReplicaActions::default();
        replica.handle_written(MonotonicTime::ZERO, ticket, &mut out);
        disk.queue_requested(&replica, out.disk_write, out.needs_state_write);
    }
}

fn unreadable_message(partition: PartitionId, reason: &str) -> String {
    format!(
        "this program cannot read the replica of {partition} on this node, although it is intact ({reason}); nothing \
         was changed; start the program that wrote it, or, if the other nodes have the data, move \
         {REPLICAS_FILE_NAME} away and start again"
    )
}

fn restore_replica(
    partition: PartitionId,
    found: StoredReplica,
    state: Option<StateImage>,
    Trust { is_rolled_back, is_whole }: Trust,
    new_store_id: tumen_core::ids::StoreId,
    kinds: &ReplicatedKindsByGroup,
    config: &Config,
) -> LocalReplica {
    let StoredReplica { saved, acks, contents, .. } = found;
    let kinds = kinds.of(partition.group);
    let (state, state_error) = match state {
        Some(image) => read_state(kinds, partition, saved.snapshot_position, image),
        None => (ReplicatedState::new(kinds.clone(), partition), None),
    };
    // The rolled-back part may have had entries that this store id acknowledged.
    let replica_acks = if is_rolled_back && !is_whole { AckPolicy::BeforeDisk } else { acks };
    let replica_log = ReplicaLog::restore(saved, replica_acks, is_whole, new_store_id);
    let config = Config { sends_commit_index_at_once: partition.group == GroupId::Names, ..config.clone() };
    LocalReplica::restored(partition, replica_log, state, contents, config, kinds.clone(), state_error)
}

/// What the start has found out about how the previous run exited.
#[derive(Clone, Copy)]
struct Trust {
    is_rolled_back: bool,
    is_whole: bool,
}

impl Trust {
    /// Returns whether a replica with this policy may be missing entries that it has acknowledged.
    fn may_have_lost(self, acks: AckPolicy) -> bool {
        !self.is_whole && (self.is_rolled_back || acks != AckPolicy::AfterDisk)
    }
}

/// Reads a state of this position. If this program can't read it, the bytes still count as before, and replicas that
/// can read them receive them.
fn read_state(
    kinds: &ReplicatedKinds,
    partition: PartitionId,
    position: LogPosition,
    image: StateImage,
) -> (ReplicatedState, Option<StateError>) {
    let reason = match ReplicatedState::restore(kinds.clone(), partition, image.clone()) {
        Ok(state) if state.applied() == position => return (state, None),
        Ok(state) => {
            StateError::Snapshot(format!("it is at position {}, expected {position}", state.applied()))
        }
        Err(reason) => reason,
    };
    (ReplicatedState::unreadable(kinds.clone(), partition, position, image), Some(reason))
}
