//! Reads this node's replicas from disk when it starts.
//!
//! ```text
//!  copies.redb ─ opens ─▶ for each replica: record, log, state, checksums ─ valid ─▶ it continues, with its store id or a
//!      │                  (with the journal)                         │             new one, even if its state is unreadable
//!      │                                                             └ damaged ─▶ deleted, and restored from the others
//!      └─ does not open ─▶ moved aside: all replicas are restored from the others
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use tumen_core::cluster::capacity::MemoryBudget;
use tumen_core::ids::{ClusterId, GroupId, NodeName, PartitionId};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, Config, ReplicaLog};
use tumen_core::time::Moment;

use super::Disk;
use super::journal::Journal;
use super::journal::replay::{self, Found, Replayed};
use super::journal::run_files::{self, MissingWrites};
use super::journal::segments::{self, Manifest};
use super::records::{self, CLUSTER_KEY, DISTRUSTED_KEY, Damage, ReadError, StoredContents, StoredReplica};
use super::states::NamedFiles;
use super::trimming::Trimming;
use crate::clock::{self, Clock};
use crate::codec;
use crate::partitions::ClusterKinds;
use crate::partitions::replication::leadership::kinds::{ReplicatedKinds, ReplicatedKindsByGroup};
use crate::partitions::replication::leadership::local_replica::{LocalReplica, ReplicaActions};
use crate::partitions::replication::leadership::state::{State, StateError};
use crate::partitions::replication::state_parts::StateImage;
use crate::partitions::worker::KindsByGroup;
use crate::store::{
    self, Batch, DataDir, JournalPosition, PreviousExit, REPLICAS_FILE_NAME, Space, Store, StoreError,
};
use crate::table::{Rows, Stored, TableFiles};
use crate::task;

/// Input of [`Replication::new`](crate::partitions::Replication::new).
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
    /// Reads the replicas in `data_dir`, if this node has replicated workers. Damaged ones are deleted, with a warning
    /// in the log. An intact replica that this program can't read is an error.
    ///
    /// # Errors
    /// The reason why the node must not start in this state. Nothing was deleted.
    pub async fn load(
        data_dir: Option<DataDir>,
        node: &NodeName,
        (kinds, cluster_kinds): (&KindsByGroup, ClusterKinds),
        (config, budget): (&Config, MemoryBudget),
        clock: Clock,
    ) -> Result<Self, LoadError> {
        let replicated_kinds = ReplicatedKindsByGroup::new(kinds, cluster_kinds);
        let Some(data_dir) = data_dir.filter(|_| !replicated_kinds.is_empty()) else {
            return Ok(Self {
                disk: None,
                replicas: BTreeMap::new(),
                cluster: None,
                replicated_kinds,
                budget,
            });
        };
        let why = match open(&data_dir, node, &replicated_kinds, (config, budget), clock).await {
            Ok(loaded) => return Ok(loaded),
            Err(LoadFailure::Fatal(why)) => return Err(LoadError(why)),
            Err(LoadFailure::Damaged(why)) => why,
        };
        let DataDir::Real(path) = &data_dir else { return Err(LoadError(why)) };
        set_aside(path, &why)?;
        let mut loaded =
            open(&data_dir, node, &replicated_kinds, (config, budget), clock).await.map_err(|failure| {
                match failure {
                    LoadFailure::Fatal(why) | LoadFailure::Damaged(why) => LoadError(why),
                }
            })?;
        if let Some(disk) = &mut loaded.disk {
            disk.rebuilt = 1.into();
        }
        Ok(loaded)
    }
}

impl LoadedReplicas {
    /// Cluster to which these replicas belong, if there are any.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.filter(|_| !self.replicas.is_empty())
    }
}

/// Moves an unusable file aside, so that operators can examine it.
fn set_aside(data_dir: &Path, why: &str) -> Result<(), LoadError> {
    let file = data_dir.join(REPLICAS_FILE_NAME);
    let aside = store::set_aside(&file)
        .map_err(|error| LoadError(format!("{} cannot be moved aside: {error}", file.display())))?;
    tracing::warn!(
        file = %file.display(), aside = %aside.display(), error = why,
        "replica store is damaged: the file was moved aside, and all replicas are restored from other nodes"
    );
    Ok(())
}

#[derive(Debug)]
pub(super) enum LoadFailure {
    Fatal(String),
    Damaged(String),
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
            "the journal in the data directory cannot be used ({error}): check the disk, and start again"
        ))
    }
}

/// Reads the replicas, and brings their present store ids to the disk.
pub(super) async fn open(
    dir: &DataDir,
    node: &NodeName,
    kinds: &ReplicatedKindsByGroup,
    (config, budget): (&Config, MemoryBudget),
    clock: Clock,
) -> Result<LoadedReplicas, LoadFailure> {
    let is_simulated = matches!(dir, DataDir::Simulated(_));
    let (dir, node, replicated_kinds, config) = (dir.clone(), node.clone(), kinds.clone(), config.clone());
    let read = move || Reader::open(dir, &node, budget, clock)?.read(&replicated_kinds, &config, clock);
    let Contents { disk, replicas, cluster, cleanup } = if is_simulated {
        read()?
    } else {
        // The database may panic because of what it finds.
        task::spawn_blocking(read).await.map_err(|panicked| LoadFailure::Damaged(panicked.to_string()))??
    };
    if disk.has_segments() {
        replicas.values().for_each(|replica| disk.queue_write(replica, false));
        confirm_writes(disk.save().await?);
        if !cleanup.is_empty() {
            disk.store.write(cleanup).await?;
        }
        // The disk has the records that name the open files.
        disk.files.remove_unopened()?;
        disk.trim(|| replicas.values().cloned().collect()).await?;
    }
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
    /// `None` before the switch of formats.
    manifest: Option<Manifest>,
    segments: Replayed,
    /// True if no acknowledged entry can be missing.
    is_whole: bool,
    /// True if even entries that were acknowledged after an fsync may be missing, unless the journal is whole.
    is_rolled_back: bool,
}

impl Reader {
    fn open(dir: DataDir, node: &NodeName, budget: MemoryBudget, clock: Clock) -> Result<Self, LoadFailure> {
        let store = Store::open_replicas_in(&dir, node, &clock)?;
        let manifest = Manifest::read(&store)?;
        let segments = manifest.as_ref().map(|manifest| replay::replay(&dir, manifest)).transpose()?;
        let files = Arc::new(TableFiles::new(dir.clone(), budget));
        if manifest.is_none()
            && let Some(aside) = files.set_aside()?
        {
            tracing::warn!(aside = %aside.display(), "replica store does not know the tables beside it, which are moved aside");
        }
        let mut reader = Self {
            dir,
            files,
            named_files: NamedFiles::default(),
            store,
            manifest,
            segments: segments.unwrap_or_default(),
            is_whole: true,
            is_rolled_back: false,
        };
        let has_crashed = matches!(reader.store.previous(), PreviousExit::Crashed | PreviousExit::RolledBack);
        if reader.store.read(Space::Node, DISTRUSTED_KEY)?.is_some() {
            reader.is_rolled_back = true;
            reader.distrust("the data directory is older than other nodes remember");
        }
        reader.check_segments(has_crashed)?;
        if has_crashed && reader.has_logs_in_store() {
            reader.apply_run_files()?;
        }
        Ok(reader)
    }

    /// Returns whether replicas may have the format before the switch.
    fn has_logs_in_store(&self) -> bool {
        self.manifest.as_ref().is_none_or(|manifest| manifest.is_migrating && !self.segments.has_gap)
    }

    fn distrust(&mut self, why: &str) {
        if std::mem::take(&mut self.is_whole) {
            tracing::warn!(
                data_dir = %self.dir.path_of("").display(), error = why,
                "replica journal is not usable: replicas that may lack acknowledged entries get new store ids"
            );
        }
    }

    fn check_segments(&mut self, has_crashed: bool) -> Result<(), LoadFailure> {
        let numbers = segments::numbers(&self.dir)?;
        let Some(manifest) = &self.manifest else {
            for number in numbers {
                // An empty one is left by a crash at the start of the migration.
                let has_records = !self.dir.read(&segments::file_name(number))?.is_empty();
                if has_records {
                    self.is_rolled_back = true;
                    self.distrust("the store does not know the segments beside it, which are moved aside");
                }
                segments::free(&self.dir, number, has_records);
            }
            return Ok(());
        };
        for number in numbers.into_iter().filter(|number| *number < manifest.first) {
            segments::free(&self.dir, number, false);
        }
        if self.segments.is_damaged {
            tracing::warn!(
                data_dir = %self.dir.path_of("").display(), lacks_records = self.segments.has_gap,
                "replica journal is damaged: its segments are moved aside, and its intact replicas continue"
            );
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
        match run_files::recover(&self.dir, &self.store) {
            Ok(mut missing) if self.is_whole => {
                missing.retain(|partition, _| !self.segments.replicas.contains_key(partition));
                self.store.write_blocking(&missing_changes(&self.store, missing)?)?;
            }
            Ok(_) => {}
            Err(why) => self.distrust(&why),
        }
        Ok(())
    }

    /// Reads one replica. `None`: there is none.
    fn read_replica(&mut self, partition: PartitionId) -> Result<Option<StoredReplica>, ReadError> {
        match self.segments.replicas.remove(&partition) {
            Some(Found::Written(mut found)) => {
                if self.segments.is_damaged {
                    // The log is written again, so that it needs none of these segments.
                    found.2 = records::Spans::default();
                }
                records::complete_replica(&self.store, partition, *found).map(Some)
            }
            Some(Found::Damaged) => Err(Damage::Changed("in the journal").into()),
            None if self.has_logs_in_store() => records::read_replica(&self.store, partition),
            Some(Found::Deleted) | None => Ok(None),
        }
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
        let cluster = self.store.read(Space::Node, CLUSTER_KEY)?;
        let cluster = cluster.and_then(|bytes| codec::decode(&bytes, 64).ok());
        if let Some(snapshot) = cluster.and_then(|cluster| records::read_snapshot(&self.store, cluster)) {
            kinds.cluster_kinds().handle_stored(snapshot);
        }
        let in_store: BTreeSet<PartitionId> = records::partitions(&self.store)?.into_iter().collect();
        let all: BTreeSet<PartitionId> = self.segments.replicas.keys().chain(&in_store).copied().collect();
        let (mut replicas, mut newest, mut damaged, mut cleanup) =
            (BTreeMap::new(), 0, Vec::new(), Batch::new());
        for partition in all {
            let found = self.read_replica(partition).and_then(|found| {
                found.map(|mut found| Ok((self.open_state(partition, &mut found)?, found))).transpose()
            });
            match found {
                Ok(Some((state, found))) => {
                    newest = newest.max(found.contents.newest_state_number());
                    let (trust, new_store_id) =
                        ((self.is_rolled_back, self.is_whole), clock::new_store_id(&clock));
                    let replica =
                        restore_replica(partition, (found, state), trust, new_store_id, kinds, config);
                    replicas.insert(partition, Arc::new(replica));
                    continue;
                }
                Ok(None) => {}
                Err(ReadError::Damaged(why)) => {
                    tracing::warn!(
                        %partition, error = %why,
                        "replica is damaged: it is deleted, and restored from other nodes with a new store id"
                    );
                    damaged.push(partition);
                }
                Err(ReadError::Foreign(partition, why)) => {
                    return Err(LoadFailure::Fatal(unreadable_message(partition, &why)));
                }
                Err(ReadError::Store(error)) => return Err(error.into()),
            }
            if in_store.contains(&partition) {
                cleanup = records::delete(partition, cleanup);
            }
        }
        if !self.is_whole {
            cleanup = cleanup.remove(Space::Node, DISTRUSTED_KEY.to_vec()..[DISTRUSTED_KEY, &[0]].concat());
        }
        let (journal, trimming) = match self.manifest.take() {
            Some(manifest) => self.continue_segments(manifest).map(|(journal, it)| (journal, Some(it)))?,
            None => (self.begin_run_files(&replicas, std::mem::take(&mut cleanup))?, None),
        };
        damaged.iter().for_each(|partition| journal.add_deletion(*partition));
        let (rebuilt, previous, is_whole) = (damaged.len() as u64, self.store.previous(), self.is_whole);
        tracing::info!(replicas = replicas.len(), rebuilt, ?previous, is_whole, "replicas loaded from disk");
        let mut disk =
            Disk::new(self.store, (journal, trimming), (self.files, self.named_files), newest, rebuilt);
        // The missing records explain a newer mark at a peer, and no replica relies on them.
        disk.mark_at_open.take_if(|_| self.segments.has_gap);
        Ok(Contents { disk, replicas, cluster, cleanup })
    }

    /// Starts the journal of this run in a new segment.
    fn continue_segments(&mut self, mut manifest: Manifest) -> Result<(Journal, Trimming), LoadFailure> {
        let Replayed { records, next_segment, is_damaged, .. } = self.segments;
        let lens = std::mem::take(&mut self.segments.lens);
        // After a kill the operating system may have records that the disk lacks.
        lens.keys().rev().take(2).try_for_each(|number| self.dir.sync_file(&segments::file_name(*number)))?;
        let file = segments::create(&self.dir, next_segment)?;
        (manifest.last, manifest.records) = (next_segment, records);
        // Until the disk has the new store ids, a crash must not bring back those that have ended.
        manifest.machine_boot = self.dir.machine_boot().filter(|_| self.is_whole).unwrap_or_default();
        self.store.write_blocking(&manifest.put(Batch::new()))?;
        let journal =
            Journal::with_segments((self.dir.clone(), self.store.boot()), (&manifest, file), records, lens)?;
        Ok((journal, Trimming { manifest, has_damage: is_damaged }))
    }

    /// Starts the journal of this run before the switch of formats. The store refers to it, and has `batch` and the
    /// replicas' new store ids, by one commit. Otherwise a crash in between would bring back store ids that have ended.
    fn begin_run_files(
        &self,
        replicas: &BTreeMap<PartitionId, Arc<LocalReplica>>,
        mut batch: Batch,
    ) -> Result<Journal, LoadFailure> {
        let (run, mut writes) = (self.store.boot(), Vec::new());
        let journal = Journal::with_run_files(self.dir.clone(), run)?;
        for replica in replicas.values().filter(|_| !self.is_whole) {
            let ticket;
            (batch, ticket, _) = replica.take_write(false, batch);
            writes.extend(ticket.map(|ticket| (Arc::clone(replica), ticket)));
        }
        let followed = JournalPosition { boot: run, records: 0 };
        self.store.write_blocking(&self.store.put_journal_position(Some(followed), batch))?;
        confirm_writes(writes);
        run_files::remove_except(&self.dir, Some(run));
        Ok(journal)
    }
}

/// The disk has these writes. No request has reached their replicas yet, so there are no effects.
fn confirm_writes(writes: segments::SyncedWrites) {
    for (replica, ticket) in writes {
        replica.handle_written(Moment::ZERO, ticket, &mut ReplicaActions::default());
    }
}

/// Creates a batch with the changes that the journal has and the store lacks.
pub(super) fn missing_changes(store: &Store, missing: MissingWrites) -> Result<Batch, LoadFailure> {
    let mut batch = Batch::new();
    for (partition, (write, state)) in missing {
        let mut contents = match records::read_replica(store, partition) {
            Ok(found) => found.map(|found| found.contents).unwrap_or_default(),
            // A new replica whose state was written before its record. If more is missing, reading the replica will
            // show it.
            Err(ReadError::Damaged(Damage::Missing("records"))) => StoredContents::default(),
            // Reading the replica finds the damage again and restores it from the others.
            Err(ReadError::Damaged(_)) => continue,
            Err(ReadError::Foreign(partition, why)) => {
                return Err(LoadFailure::Fatal(unreadable_message(partition, &why)));
            }
            Err(ReadError::Store(error)) => return Err(error.into()),
        };
        if let Some(state) = state {
            contents.adopt_state(write.snapshot_position, state);
        }
        batch = contents.put(partition, &write, batch);
    }
    Ok(batch)
}

fn unreadable_message(partition: PartitionId, why: &str) -> String {
    format!(
        "this program cannot read the replica of {partition} on this node, although it is intact ({why}); nothing \
         was changed; start the program that wrote it, or, if the other nodes have the data, move \
         {REPLICAS_FILE_NAME} away and start again"
    )
}

fn restore_replica(
    partition: PartitionId,
    (found, state): (StoredReplica, Option<StateImage>),
    (is_rolled_back, is_whole): (bool, bool),
    new_store_id: tumen_core::ids::Life,
    kinds: &ReplicatedKindsByGroup,
    config: &Config,
) -> LocalReplica {
    let StoredReplica { saved, acks, contents, .. } = found;
    let kinds = kinds.of(partition.group);
    let (state, state_error) = match state {
        Some(image) => read_state(kinds, partition, saved.snapshot_position, image),
        None => (State::new(kinds.clone(), partition), None),
    };
    // The rolled-back part may have had entries that this store id acknowledged.
    let replica_acks = if is_rolled_back && !is_whole { AckPolicy::BeforeDisk } else { acks };
    let replica_log = ReplicaLog::restore(saved, replica_acks, is_whole, new_store_id);
    let config = Config { sends_commit_index_at_once: partition.group == GroupId::Names, ..config.clone() };
    LocalReplica::restored(partition, replica_log, state, contents, config, kinds.clone(), state_error)
}

/// Reads a state of this position. If this program can't read it, the bytes still count as before, and replicas that
/// can read them receive them.
fn read_state(
    kinds: &ReplicatedKinds,
    partition: PartitionId,
    position: LogPosition,
    image: StateImage,
) -> (State, Option<StateError>) {
    let why = match State::restore(kinds.clone(), partition, image.clone()) {
        Ok(state) if state.applied() == position => return (state, None),
        Ok(state) => {
            StateError::Snapshot(format!("it is at position {}, expected {position}", state.applied()))
        }
        Err(why) => why,
    };
    (State::unreadable(kinds.clone(), partition, position, image), Some(why))
}
