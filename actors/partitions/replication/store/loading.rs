//! Reads this node's replicas from disk when it starts.
//!
//! ```text
//!  copies.redb ─ opens ─▶ for each replica: record, log, state, checksums ─ valid ─▶ it continues, with its store id or a
//!      │                                                             │             new one, even if its state is unreadable
//!      │                                                             └ damaged ─▶ deleted, and restored from the others
//!      └─ does not open ─▶ moved aside: all replicas are restored from the others
//! ```

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::ids::{ClusterId, GroupId, NodeName, PartitionId};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, Config, ReplicaLog};
use tumen_core::time::Moment;

use super::Disk;
use super::journal::{self, Journal, MissingWrites};
use super::records::{self, CLUSTER_KEY, DISTRUSTED_KEY, Damage, ReadError, StoredContents, StoredReplica};
use crate::clock::{self, Clock};
use crate::codec;
use crate::partitions::ClusterKinds;
use crate::partitions::replication::leadership::kinds::{ReplicatedKinds, ReplicatedKindsByGroup};
use crate::partitions::replication::leadership::local_replica::{LocalReplica, ReplicaActions};
use crate::partitions::replication::leadership::state::{State, StateError};
use crate::partitions::worker::KindsByGroup;
use crate::store::{
    self, Batch, DataDir, JournalPosition, PreviousExit, REPLICAS_FILE_NAME, Space, Store, StoreError,
};

/// Input of [`Replication::new`](crate::partitions::Replication::new).
pub struct LoadedReplicas {
    pub(crate) disk: Option<Disk>,
    pub(crate) replicas: BTreeMap<PartitionId, Arc<LocalReplica>>,
    /// Cluster to which these replicas belong.
    pub(crate) cluster: Option<ClusterId>,
    /// The node's replicated kinds.
    pub(crate) replicated_kinds: ReplicatedKindsByGroup,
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
        config: &Config,
        clock: Clock,
    ) -> Result<Self, LoadError> {
        let replicated_kinds = ReplicatedKindsByGroup::new(kinds, cluster_kinds);
        let Some(data_dir) = data_dir.filter(|_| !replicated_kinds.is_empty()) else {
            return Ok(Self { disk: None, replicas: BTreeMap::new(), cluster: None, replicated_kinds });
        };
        let (dir, name, config) = (data_dir.clone(), node.clone(), config.clone());
        let moved_kinds = replicated_kinds.clone();
        let blocking =
            tokio::task::spawn_blocking(move || read_replicas(&dir, &name, &moved_kinds, &config, clock));
        let why = match blocking.await {
            Ok(Ok(loaded)) => return Ok(loaded),
            Ok(Err(LoadFailure::Fatal(why))) => return Err(LoadError(why)),
            Ok(Err(LoadFailure::Damaged(why))) => why,
            // The database panicked because of what it found.
            Err(panicked) => panicked.to_string(),
        };
        let DataDir::Real(path) = &data_dir else { return Err(LoadError(why)) };
        set_aside(path, &why)?;
        let store = Store::open_replicas(path, node, &clock);
        let store = store.map_err(|error| LoadError(error.to_string()))?;
        let journal = begin_journal(&data_dir, &store, Batch::new()).map_err(|failure| match failure {
            LoadFailure::Fatal(why) | LoadFailure::Damaged(why) => LoadError(why),
        })?;
        let disk = Some(Disk::new(store, journal, 0, 1));
        Ok(Self { disk, replicas: BTreeMap::new(), cluster: None, replicated_kinds })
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

fn read_replicas(
    dir: &DataDir,
    node: &NodeName,
    kinds: &ReplicatedKindsByGroup,
    config: &Config,
    clock: Clock,
) -> Result<LoadedReplicas, LoadFailure> {
    let store = Store::open_replicas_in(dir, node, &clock)?;
    let data_dir = store.path().and_then(Path::parent).unwrap_or(Path::new(""));
    let previous = store.previous();
    if previous == PreviousExit::RolledBack {
        tracing::warn!(
            data_dir = %data_dir.display(),
            "last write of the replica store was incomplete: its replicas continue from the write before, with new \
             store ids"
        );
    }
    let is_distrusted = store.read(Space::Node, DISTRUSTED_KEY)?.is_some();
    let missing = match previous {
        _ if is_distrusted => Err("the data directory is older than other nodes remember".to_owned()),
        PreviousExit::None | PreviousExit::Clean => Ok(MissingWrites::new()),
        PreviousExit::Crashed | PreviousExit::RolledBack => journal::recover(data_dir, &store),
    };
    if let Err(why) = &missing {
        tracing::warn!(
            data_dir = %data_dir.display(), error = why,
            "replica journal is not usable: replicas that may lack acknowledged entries get new store ids"
        );
    }
    // True if no acknowledged entry can be missing.
    let is_whole = missing.is_ok();
    let journal = begin_journal(dir, &store, missing_changes(&store, missing.unwrap_or_default())?)?;
    let cluster = store.read(Space::Node, CLUSTER_KEY)?;
    let cluster = cluster.and_then(|bytes| codec::decode(&bytes, 64).ok());
    if let Some(snapshot) = cluster.and_then(|cluster| records::read_snapshot(&store, cluster)) {
        kinds.cluster_kinds().handle_stored(snapshot);
    }
    let (mut replicas, mut newest, mut damaged) = (BTreeMap::new(), 0, Vec::new());
    for partition in records::partitions(&store)? {
        let found = match records::read_replica(&store, partition) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(ReadError::Damaged(why)) => {
                tracing::warn!(
                    %partition, error = %why,
                    "replica is damaged: it is deleted, and restored from other nodes with a new store id"
                );
                damaged.push(partition);
                continue;
            }
            Err(ReadError::Foreign(partition, why)) => {
                return Err(LoadFailure::Fatal(unreadable_message(partition, &why)));
            }
            Err(ReadError::Store(error)) => return Err(error.into()),
        };
        newest = newest.max(found.contents.newest_state_number());
        let new_store_id = clock::new_store_id(&clock);
        let replica = restore_replica(
            partition,
            found,
            (previous == PreviousExit::RolledBack || is_distrusted, is_whole),
            new_store_id,
            kinds,
            config,
        );
        replicas.insert(partition, Arc::new(replica));
    }
    if !is_whole {
        // This has to happen now. Otherwise a crash before the first write would bring back store ids that have ended.
        write_store_ids(&store, replicas.values())?;
    }
    let rebuilt = damaged.len() as u64;
    if rebuilt > 0 {
        let delete = |batch, partition| records::delete(partition, batch);
        store.write_blocking(&damaged.into_iter().fold(Batch::new(), delete)).map_err(|error| {
            // Not even the damaged replica could be removed.
            LoadFailure::Damaged(error.to_string())
        })?;
    }
    tracing::info!(replicas = replicas.len(), rebuilt, ?previous, is_whole, "replicas loaded from disk");
    Ok(LoadedReplicas {
        disk: Some(Disk::new(store, journal, newest, rebuilt)),
        replicas,
        cluster,
        replicated_kinds: kinds.clone(),
    })
}

/// Writes all replicas with their present store ids.
fn write_store_ids<'a>(
    store: &Store,
    replicas: impl Iterator<Item = &'a Arc<LocalReplica>>,
) -> Result<(), StoreError> {
    let distrusted = DISTRUSTED_KEY.to_vec()..[DISTRUSTED_KEY, &[0]].concat();
    let (mut batch, mut writes) = (Batch::new().remove(Space::Node, distrusted), Vec::new());
    for replica in replicas {
        let ticket;
        (batch, ticket, _) = replica.take_write(false, batch);
        writes.extend(ticket.map(|ticket| (replica, ticket)));
    }
    store.write_blocking(&batch)?;
    for (replica, ticket) in writes {
        // No request has reached them yet, so there are no effects.
        replica.handle_written(Moment::ZERO, ticket, &mut ReplicaActions::default());
    }
    Ok(())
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

/// Starts the journal of this run. The store refers to it as soon as `batch` is on disk.
fn begin_journal(dir: &DataDir, store: &Store, batch: Batch) -> Result<Option<Journal>, LoadFailure> {
    let DataDir::Real(data_dir) = dir else { return Ok(None) };
    let journal = Journal::create(data_dir, store.boot()).map_err(|error| {
        LoadFailure::Fatal(format!("cannot create a file in {}: {error}", data_dir.display()))
    })?;
    let followed = journal.as_ref().map(|_| JournalPosition { boot: store.boot(), records: 0 });
    store.write_blocking(&store.put_journal_position(followed, batch))?;
    journal::remove_others(data_dir, journal.as_ref());
    Ok(journal)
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
    found: StoredReplica,
    (is_rolled_back, is_whole): (bool, bool),
    new_store_id: tumen_core::ids::Life,
    kinds: &ReplicatedKindsByGroup,
    config: &Config,
) -> LocalReplica {
    let StoredReplica { saved, acks, contents, state } = found;
    let kinds = kinds.of(partition.group);
    let (state, state_error) = match state {
        Some(bytes) => read_state(kinds, partition, saved.snapshot_position, bytes),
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
    bytes: Bytes,
) -> (State, Option<StateError>) {
    let why = match State::restore(kinds.clone(), partition, bytes.clone()) {
        Ok(state) if state.applied() == position => return (state, None),
        Ok(state) => {
            StateError::Snapshot(format!("it is at position {}, expected {position}", state.applied()))
        }
        Err(why) => why,
    };
    (State::unreadable(kinds.clone(), partition, position, bytes), Some(why))
}
