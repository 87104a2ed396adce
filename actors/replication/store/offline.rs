//! Reads what is left in the data directory of a stopped node. It opens every file only for reading.
//!
//! ```text
//!  tumen.redb ──▶ configuration, snapshot
//!  copies.redb ─▶ states ─▶ their files in tables/ ─┬─▶ replicas, each with what it may lack
//!  segments ────▶ logs ─────────────────────────────┘
//! ```
//!
//! States and logs are in memory, as on a node. The tables' files are read as streams.

mod logs;
mod lost_rows;
mod rebuilding;
mod restore_mark;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::consensus::control::ControlState;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::messages::{MARKS, Marks, MessageLocation, Number};
use tumen_core::ids::{GroupId, Kind, PartitionId};
use tumen_core::names::Directory;
use tumen_core::partitions::replication::Body;
use tumen_core::partitions::request::Reply;
use tumen_core::partitions::routing::RoutingTable;
use tumen_core::storage::MemoryBudget;
use tumen_core::table::Write;

use self::logs::{Log, Logs};
pub use self::lost_rows::LostRows;
use self::rebuilding::{Rebuilt, Sources};
pub use self::restore_mark::RestoreMark;
use super::records::SNAPSHOT_KEY;
use super::snapshot;
use crate::calls::export_parts::all_parts;
use crate::cluster::consensus::{check_stored_state, read_stored_state};
use crate::codec;
use crate::replication::leadership::state::detached::DetachedState;
pub(crate) use crate::replication::leadership::state::detached::VALUES_KIND;
pub use crate::replication::leadership::state::detached::{LoadValues, load_worker};
use crate::store::{DataDir, FILE_NAME, Keyspace, REPLICAS_FILE_NAME, Store, StoreCopy};
use crate::table::{Table, TableFiles, UnnamedFiles};

/// Memory for the caches of the tables.
const BUDGET: MemoryBudget = MemoryBudget(64 << 20);
/// A file that only a directory under `set-aside` has.
const SET_ASIDE_NOTE: &str = "why.txt";

/// The readable contents of a data directory.
#[derive(Default)]
pub struct StoredNode {
    /// The newest snapshot.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The cluster's configuration.
    pub configuration: Option<Arc<Configuration>>,
    /// The replicas of the users' partitions.
    pub partitions: Vec<StoredPartition>,
    /// The replicas of the names.
    pub directories: Vec<Directory>,
    /// Readable descriptions of the damage outside the tables' files.
    pub damage: Vec<String>,
    /// Readable descriptions of the data that may be missing, by partition. `None` means that it concerns the whole
    /// cluster.
    pub missing: Vec<(Option<PartitionId>, String)>,
    /// Their locks keep a node from starting.
    _stores: Vec<StoreCopy>,
}

/// The replica of one of the users' partitions.
#[derive(Debug)]
pub struct StoredPartition {
    /// Its partition.
    pub id: PartitionId,
    /// Entities, messages and the key-value store. Its files are not checked yet.
    pub table: Table,
    /// The data of each replicated worker, for [`load_worker`].
    pub workers: Vec<(Kind, Vec<u8>)>,
    /// The last sent message that each other partition has accepted from this partition.
    accepted: BTreeMap<u32, Number>,
}

impl StoredPartition {
    /// Its entities and messages, as the parts of a backup.
    pub fn entity_parts(&self) -> impl Iterator<Item = Reply> {
        all_parts(self.table.clone(), self.id.index, self.accepted.clone())
    }
}

impl StoredNode {
    /// Reads the states and logs in a directory.
    ///
    /// # Errors
    /// It has no data of tumen, a node uses it, or it may not be read. Damage is no error.
    pub fn read(path: &Path, load_values: LoadValues) -> io::Result<Self> {
        let dir = DataDir::Real(path.to_owned());
        let votes = StoreCopy::read(&path.join(FILE_NAME))?;
        let replicas = StoreCopy::read(&path.join(REPLICAS_FILE_NAME))?;
        let mut logs = Logs::read(&dir, &replicas)?;

        let mut node = Self { damage: std::mem::take(&mut logs.damage), ..Self::default() };
        for (name, copy) in [(FILE_NAME, &votes), (REPLICAS_FILE_NAME, &replicas)] {
            if copy.exists() || !path.join(SET_ASIDE_NOTE).exists() {
                node.damage.extend(copy.damage.as_ref().map(|reason| format!("{name}: {reason}")));
            }
        }

        if votes.damage.is_none()
            && let Err(reason) = check_stored_state(&votes.store)
        {
            node.damage.push(format!("{FILE_NAME}: {reason}"));
        }
        node.read_cluster(&votes, &replicas);
        let files = Arc::new(TableFiles::new(dir, BUDGET));
        if let Some(snapshot) = node.snapshot.clone() {
            let routing = RoutingTable::new(&snapshot);
            let sources = Sources {
                dir: path,
                store: &replicas.store,
                files,
                unnamed: OnceCell::new(),
                routing,
                load_values,
            };
            node.read_replicas(&snapshot, &sources, logs);
        } else {
            let rows = UnnamedFiles::read(&files, path).rows(|_| true);
            if rows.is_none() && logs.replicas.is_empty() && !votes.exists() && !replicas.exists() {
                return Err(io::Error::other("this is no data directory of tumen"));
            }
            node.read_without_snapshot(Table::of(rows.unwrap_or_default()), logs);
        }

        Ok(Self { _stores: vec![votes, replicas], ..node })
    }

    fn read_cluster(&mut self, votes: &StoreCopy, replicas: &StoreCopy) {
        let states =
            votes.readings(Keyspace::Raft, |_| true, |store| Some(read_stored_state(store).ok()?.state));
        let ControlState { snapshot, configuration, .. } = states
            .into_iter()
            .max_by_key(|state| (state.configuration.version(), state.version()))
            .unwrap_or_default();
        let read = |store: &Store| {
            let stored: Snapshot =
                codec::decode(&store.read(Keyspace::Node, SNAPSHOT_KEY).ok()??, usize::MAX).ok()?;
            snapshot::read(store, stored.cluster)
        };
        let stored = replicas.readings(Keyspace::Node, |key| key == SNAPSHOT_KEY, read);
        self.snapshot =
            stored.into_iter().max_by_key(|it| (it.generation, it.order())).or_else(|| snapshot.clone());
        let is_own = snapshot
            .zip(self.snapshot.as_ref())
            .is_some_and(|(voted, stored)| voted.cluster == stored.cluster);
        self.configuration = is_own.then_some(configuration);
        if !is_own {
            self.missing.push((None, format!("the configuration, which a voter has in {FILE_NAME}")));
        } else if votes.damage.is_some() {
            self.missing.push((None, "perhaps changes of the configuration".into()));
        }
    }

    fn read_replicas(&mut self, snapshot: &Snapshot, sources: &Sources<'_>, mut logs: Logs) {
        let users = KindIdTable::recorded_in(snapshot).unwrap_or_else(|| self.guess_kind_ids(snapshot));
        let names = KindIdTable::new(Kind::new("directory"));
        for (id, _) in snapshot.partitions() {
            let remains = || (logs.has_gap && sources.has_remains(id)).then(Log::default);
            let Some(log) = logs.replicas.remove(&id).or_else(remains) else {
                // The stored snapshot can be older than the partition's first write, so even an unopened one is named.
                if snapshot.group(id.group).is_some_and(|group| group.spec.replicated) {
                    self.missing.push((Some(id), "all of it: this directory has no replica".into()));
                }
                continue;
            };

            let is_directory = id.group == GroupId::Names;
            let Rebuilt { state, mut missing } =
                sources.rebuild(id, log, if is_directory { &names } else { &users });
            if !is_directory {
                let table = state.table.clone();
                self.partitions.push(StoredPartition {
                    id,
                    table,
                    workers: state.into_workers(),
                    accepted: BTreeMap::new(),
                });
            } else if let Some(directory) = state.into_directory() {
                self.directories.push(directory);
            } else {
                missing.push("all of it: another program wrote it".into());
            }

            if self.damage.is_empty() {
                self.damage.extend(missing.first().map(|what| format!("{id} lacks {what}")));
            }
            self.missing.extend(missing.into_iter().map(|what| (Some(id), what)));
        }

        self.exchange_marks();
    }

    /// The partitions of keys are unknown, so one table gets all files and the rows of all logs.
    fn read_without_snapshot(&mut self, table: Table, logs: Logs) {
        let mut state = DetachedState::default();
        state.table = table;
        // The first kind is the key-value store, or else the entities. A change of another kind fails to decode.
        let numberings = [KindIdTable::new(Kind::new(VALUES_KIND)), KindIdTable::new([])];
        let logs = logs.replicas.into_iter().filter(|(id, _)| id.group == GroupId::Users);
        for entry in logs.flat_map(|(_, log)| log.entries.into_values()) {
            if let Body::Data(data) = entry.body
                && state.apply(data.clone(), &numberings[0], false).is_err()
            {
                drop(state.apply(data, &numberings[1], false));
            }
        }
        // Without their partitions' marks, sent messages could be delivered twice.
        MessageLocation::COLLECTIONS
            .into_iter()
            .for_each(|location| state.table.write(Write::Clear(location)));
        let id = PartitionId::user(0);
        self.partitions.push(StoredPartition {
            id,
            table: state.table,
            workers: Vec::new(),
            accepted: BTreeMap::new(),
        });
        let what = "its snapshot: only entities and kv are read, and any of their rows may be absent, outdated or deleted";
        self.missing.push((None, what.into()));
    }

    /// Tells each partition which messages in its outbox have already arrived.
    fn exchange_marks(&mut self) {
        let mut by_source = BTreeMap::<u32, BTreeMap<u32, Number>>::new();
        for target in &self.partitions {
            let rows: Vec<_> = target.table.all_items(MARKS).flatten().collect();
            for (source, mark) in Marks::of(rows.iter()).accepted {
                by_source.entry(source).or_default().insert(target.id.index, mark);
            }
        }
        for source in &mut self.partitions {
            source.accepted = by_source.remove(&source.id.index).unwrap_or_default();
        }
    }
}
