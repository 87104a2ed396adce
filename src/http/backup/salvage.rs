//! Turns the data directory of a stopped node into the records of a backup.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use tumen_actors::calls::MachineError;
use tumen_actors::replication::offline::{StoredNode, StoredPartition};
use tumen_actors::table::{OlderRows, Table};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::WORKER_KIND;
use tumen_core::sorting::SharedSort;
use tumen_core::{Kind, PartitionId};

use super::records::{ChildRecord, Page, ValueRecord, text};
use crate::error::{Error, Result};
use crate::http::shapes::MissingData;
use crate::message::backup::Parts;
use crate::node::backup::entity_export::entity_parts;
use crate::worker::backup::value_part;
use crate::worker::kv::Kv;
use crate::worker::{Backup, Replicated, Worker};

/// Approximate length of a piece of records, in bytes.
const PIECE_LEN: usize = 1 << 20;

/// The content of one file of a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// Records of a built-in kind.
    Kind(&'static str),
    /// Records of `config`, `meta` or `children`.
    Subject(&'static str),
    /// The state of a replicated worker, in one piece.
    State {
        /// Its kind.
        kind: Kind,
        /// Its partition.
        partition: PartitionId,
    },
}

/// The next bytes of a file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Piece<'a> {
    /// The file.
    pub content: Content,
    /// Whole lines, or a state.
    pub bytes: &'a [u8],
    /// Number of the records in them.
    pub records: u64,
    /// Share of the partitions that are done.
    pub percent: u64,
}

/// The findings in a data directory.
#[derive(Debug)]
#[non_exhaustive]
pub struct Report {
    /// Its newest snapshot.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The damaged files, for people.
    pub damage: Vec<String>,
    /// The data that may be missing from the pieces.
    pub missing: Vec<MissingData>,
}

/// Receives the pieces.
pub type Sink<'a> = &'a mut dyn FnMut(&Piece<'_>) -> io::Result<()>;

struct Salvage<'a> {
    sink: Sink<'a>,
    older_rows: OlderRows,
    report: Report,
    percent: u64,
}

/// Passes everything that is readable in a data directory to `sink`. It changes nothing.
///
/// # Errors
/// The directory has no data of tumen, a node uses it, it may not be read, or `sink` fails. Damage is no error.
pub fn read(dir: &Path, older_rows: OlderRows, sink: Sink<'_>) -> io::Result<Report> {
    let mut node = StoredNode::read(dir, load_values)?;
    let missing = node.missing.iter().map(|(partition, what)| match partition {
        Some(partition) => MissingData::new(partition, what),
        None => MissingData::new("cluster", what),
    });
    let report =
        Report { snapshot: node.snapshot.clone(), damage: node.damage.clone(), missing: missing.collect() };
    let mut salvage = Salvage { sink, older_rows, report, percent: 0 };
    salvage.write_subjects(&node)?;
    let present: BTreeSet<String> =
        node.partitions.iter().map(|partition| partition.id.to_string()).collect();
    let count = node.partitions.len() as u64;
    for (done, partition) in (0..).zip(node.partitions.drain(..)) {
        salvage.percent = 100 * done / count;
        salvage.write_partition(partition)?;
    }
    // A long list of absent replicas must not hide the gaps in the others.
    salvage.report.missing.shared_sort_by_key(|data| !present.contains(&data.partition));
    Ok(salvage.report)
}

pub(super) fn load_values(state: &[u8], table: &Table) -> Result<(), MachineError> {
    let read = Kv::restore(state).map_err(MachineError::unreadable)?;
    read.values_table().into_iter().for_each(|values| table.replace_values(values));
    Ok(())
}

impl Salvage<'_> {
    fn write_subjects(&mut self, node: &StoredNode) -> io::Result<()> {
        let config = node.configuration.iter().flat_map(|configuration| configuration.of_users(""));
        let config = config.map(|(key, entry)| ValueRecord {
            key: text(key.as_str().as_bytes()),
            value: text(entry.value.as_str().as_bytes()),
        });
        self.write_subject("config", config)?;
        let meta = node.directories.iter().flat_map(|directory| directory.all_meta());
        let meta = meta.filter(|(key, _)| !tumen_core::names::children::records::is_internal(key.as_bytes()));
        self.write_subject(
            "meta",
            meta.map(|(key, meta)| ValueRecord { key: text(key.as_bytes()), value: text(&meta.value) }),
        )?;
        let children = node.directories.iter().flat_map(|directory| {
            directory
                .iter()
                .filter_map(|(name, claim)| ChildRecord::of(name, claim, directory.tree_record(name)))
        });
        self.write_subject("children", children)
    }

    fn write_subject(
        &mut self,
        name: &'static str,
        mut records: impl Iterator<Item = impl serde::Serialize>,
    ) -> io::Result<()> {
        let mut page = Page::default();
        records.try_for_each(|record| page.push(&record)).map_err(io::Error::other)?;
        self.send(Content::Subject(name), page)
    }

    fn write_partition(&mut self, mut partition: StoredPartition) -> io::Result<()> {
        let id = partition.id;
        let readable = partition
            .table
            .check_files()
            .and_then(|()| partition.table.readable_with(self.older_rows))
            .map_err(io::Error::other)?;

        let warning = match self.older_rows {
            OlderRows::Omit => "",
            OlderRows::Include => "; those that are saved may be outdated or deleted",
        };
        self.report.damage.extend(partition.table.damage());
        self.report
            .missing
            .extend(readable.missing.iter().map(|range| MissingData::new(id, format!("{range}{warning}"))));
        partition.table = readable.table;

        let values = partition.table.values(Unbounded).map(|row| {
            let part = value_part(&row.map_err(Error::rejected)?).map_err(Error::rejected)?;
            Ok(Parts { parts: vec![part], ..Parts::default() })
        });
        self.write_kind(Kv::KIND, id, values)?;
        self.write_kind(
            WORKER_KIND,
            id,
            partition.entity_parts().map(|part| entity_parts(vec![part?], None)),
        )?;

        for (kind, lines) in partition.workers {
            self.send(Content::State { kind, partition: id }, Page { lines, records: 1, ..Page::default() })?;
        }
        Ok(())
    }

    fn write_kind(
        &mut self,
        kind: &'static str,
        partition: PartitionId,
        all: impl Iterator<Item = Result<Parts>>,
    ) -> io::Result<()> {
        let mut page = Page::default();
        let mut failure = None;
        for parts in all {
            failure = failure.or(parts.and_then(|parts| page.push_parts(partition, parts)).err());
            if page.lines.len() >= PIECE_LEN {
                self.send(Content::Kind(kind), std::mem::take(&mut page))?;
            }
        }
        if let Some(reason) = failure {
            self.report.damage.push(format!("{kind} in {partition}: {reason}"));
            page.missing.push(MissingData::new(partition, format!("a part of {kind}, which cannot be read")));
        }
        self.send(Content::Kind(kind), page)
    }

    fn send(&mut self, content: Content, page: Page) -> io::Result<()> {
        self.report.missing.extend(page.missing);
        (self.sink)(&Piece { content, bytes: &page.lines, records: page.records, percent: self.percent })
    }
}

/// Returns the part in a line of a backup's file of entities.
pub fn part_in(line: &[u8]) -> Option<Vec<u8>> {
    serde_json::from_slice::<super::records::PartRecord>(line).ok().map(|record| record.change.0.into())
}

/// Returns the identity of the message that a line of a backup's file of idempotency keys protects.
pub fn message_of_key(line: &[u8]) -> Option<u128> {
    serde_json::from_slice::<super::keys::KeyRecord>(line).ok()?.into_key()?.message()
}
