//! Reads the directories that nodes have quarantined, and determines whether their rows date from before or after the
//! cluster's losses.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::accepted_losses::AcceptedLosses;
use tumen_core::entities::backup::ExportPart;
use tumen_core::ids::{Epoch, PartitionId};
use tumen_core::partitions::replication::Body;
use tumen_core::partitions::request::Reply;
use tumen_core::partitions::routing::RoutingTable;

use super::super::records;
use super::super::setting_aside::AbandonedRows;
use super::logs::{Log, Logs};
use super::rebuilding::Sources;
use super::{BUDGET, LoadValues, RestoreMark};
use crate::calls::export_parts::all_parts;
use crate::replication::leadership::state::detached::row_changes;
use crate::store::{DataDir, REPLICAS_FILE_NAME, StoreCopy};
use crate::table::lost_rows::{Difference, Layers, Origin, Owners};
use crate::table::{OlderRows, TableFiles};

/// What the directories have of a partition that has lost rows or entries.
pub struct LostRows {
    /// The partition.
    pub partition: PartitionId,
    layers: Layers,
}

struct Directory<'a> {
    sources: Sources<'a>,
    logs: Logs,
    abandoned: Option<AbandonedRows>,
    marks: Vec<RestoreMark>,
}

/// Collects the layers of one partition.
struct Collector<'a> {
    partition: PartitionId,
    losses: AcceptedLosses,
    kind_ids: &'a KindIdTable,
    /// Sequence number of the first known entry of each epoch.
    epochs: BTreeMap<Epoch, u64>,
    layers: Layers,
}

impl LostRows {
    /// Reads directories for the cluster with this snapshot. Those of another cluster are left out.
    ///
    /// # Errors
    /// A directory may not be read. Damage is no error.
    pub fn read(paths: &[PathBuf], snapshot: &Snapshot, load_values: LoadValues) -> io::Result<Vec<Self>> {
        let kind_ids = KindIdTable::recorded_in(snapshot).ok_or_else(|| {
            io::Error::other("the cluster has not recorded its kinds yet; finish its upgrade")
        })?;
        let stores = paths.iter().map(|path| StoreCopy::read(&path.join(REPLICAS_FILE_NAME)));
        let stores = stores.collect::<io::Result<Vec<_>>>()?;

        let mut directories = Vec::new();
        for (path, copy) in paths.iter().zip(&stores) {
            if records::read_cluster(&copy.store).ok().flatten().is_some_and(|id| id != snapshot.cluster) {
                continue;
            }

            let dir = DataDir::Real(path.clone());
            let logs = Logs::read(&dir, copy)?;
            let sources = Sources {
                dir: path,
                store: &copy.store,
                files: Arc::new(TableFiles::new(dir, BUDGET)),
                unnamed: OnceCell::new(),
                routing: RoutingTable::new(snapshot),
                load_values,
            };
            directories.push(Directory {
                sources,
                logs,
                abandoned: AbandonedRows::read(path)?,
                marks: RestoreMark::read_all(path)?,
            });
        }

        let losses = AcceptedLosses::recorded_in(snapshot);
        let mut all = Vec::new();
        for partition in (0..snapshot.users().spec.partitions).map(PartitionId::user) {
            let losses = losses.of(partition);
            let mut abandoned = directories.iter().filter_map(|directory| directory.abandoned.as_ref());
            if losses.partitions().next().is_none() && !abandoned.any(|rows| rows.partition == partition) {
                continue;
            }

            let epochs = first_entries(&directories, partition);
            let mut collector =
                Collector { partition, losses, kind_ids: &kind_ids, epochs, layers: Layers::default() };
            for (source, directory) in directories.iter_mut().enumerate() {
                collector.add(source, directory)?;
            }
            if collector.layers.has_losses() {
                all.push(Self { partition, layers: collector.layers });
            }
        }

        Ok(all)
    }

    /// See [`Layers::compare`]. Returns the entities with collections that are to be written, as the parts of a backup.
    ///
    /// # Errors
    /// A page, a file or `sink` fails.
    pub fn compare(
        self,
        pages: impl Iterator<Item = io::Result<Bytes>>,
        older_rows: OlderRows,
        scratch: &Path,
        sink: &mut dyn FnMut(Difference) -> io::Result<()>,
    ) -> io::Result<Box<dyn Iterator<Item = Reply>>> {
        let files = Arc::new(TableFiles::new(DataDir::Real(scratch.to_owned()), BUDGET));
        let Owners { table, restored } = self.layers.compare(pages, older_rows, &files, sink)?;
        // The items of an entity follow its record.
        let mut is_restored = false;
        Ok(Box::new(all_parts(table, self.partition.index, BTreeMap::new()).filter(move |part| {
            if let Some(ExportPart::Record(record)) = part.as_deref().ok().and_then(ExportPart::decode) {
                is_restored = record.collections().any(|id| restored.contains(&id));
            }
            is_restored || part.is_err()
        })))
    }
}

impl Collector<'_> {
    fn add(
        &mut self,
        source: usize,
        Directory { sources, logs, abandoned, marks }: &mut Directory<'_>,
    ) -> io::Result<()> {
        let partition = self.partition;
        if let Some(written) = marks.iter().rev().find_map(|mark| mark.written(partition, &self.losses)) {
            self.layers.add_use(source, written);
        }
        if let Some(rows) = abandoned.take_if(|rows| rows.partition == partition) {
            self.layers.add_abandoned(source, rows.ranges);
        }

        let Some(log) = logs.replicas.remove(&partition).or_else(|| logs.has_gap.then(Log::default)) else {
            return Ok(());
        };
        let losses = &self.losses;
        let origin = |epoch, sequence| Origin {
            branch: losses.branch_of(partition, epoch, sequence),
            sequence,
            source,
        };

        let state = sources.best_state(partition, &log, self.kind_ids).unwrap_or_default();
        let applied = state.applied;
        self.layers
            .add_table(&state.table, applied.sequence, |sequence| origin(applied.epoch, sequence))
            .map_err(io::Error::other)?;

        let needed = log.state_position;
        let lacks_state = applied.sequence < needed.sequence || applied.sequence == 0 && !log.is_whole;
        // The order of unnamed files is a guess, so a log with every entry is better.
        let has_all_entries =
            needed.sequence > 0 && log.entries.range(..=needed.sequence).count() as u64 == needed.sequence;
        if lacks_state
            && !has_all_entries
            && let Some(rows) = sources.rows_by_keys(partition)
        {
            self.layers
                .add_unnamed(&rows, origin(needed.epoch, needed.sequence.max(1)))
                .map_err(io::Error::other)?;
        }

        for (sequence, entry) in log.entries {
            let origin = origin(entry.epoch, sequence);
            // A later primary of the same branch has replaced such an entry, so it was never committed.
            let is_replaced = self.epochs.range(entry.epoch.next()..).any(|(epoch, first)| {
                *first <= sequence && origin.branch.is_none_or(|branch| *epoch < branch.ended_by)
            });
            let changes = match entry.body {
                _ if is_replaced => None,
                Body::Data(data) => row_changes(data, self.kind_ids),
                Body::Opening => Some(Vec::new()),
            };
            if let Some(changes) = changes {
                self.layers.add_entry(&sources.files, origin, &changes);
            }
        }
        Ok(())
    }
}

fn first_entries(directories: &[Directory<'_>], partition: PartitionId) -> BTreeMap<Epoch, u64> {
    let mut epochs = BTreeMap::new();
    let logs = directories.iter().filter_map(|directory| directory.logs.replicas.get(&partition));
    for (&sequence, entry) in logs.flat_map(|log| &log.entries) {
        let first = epochs.entry(entry.epoch).or_insert(sequence);
        *first = sequence.min(*first);
    }
    epochs
}
