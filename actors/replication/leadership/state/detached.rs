//! A replica's state outside of a node, without the application's code. The states of its workers stay bytes.

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::entities::WORKER_KIND;
use tumen_core::ids::Kind;
use tumen_core::names::Directory;
use tumen_core::partitions::entry::{Change, KindId, LogEntry};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::session::Sessions;
use tumen_core::table::{Part, RUNTIME_KIND};

use super::format::{self, KindData, ReadError};
use crate::calls::{MachineError, StateMachine};
use crate::codec;
use crate::table::{Rows, Table, TableError};

/// Kind of the built-in key-value store.
pub(crate) const VALUES_KIND: &str = "kv";

/// Reads the serialised state of the key-value store into a table.
pub type LoadValues = fn(&[u8], &Table) -> Result<(), MachineError>;

#[derive(Default)]
pub(crate) struct DetachedState {
    pub(crate) applied: LogPosition,
    pub(crate) table: Table,
    workers: BTreeMap<Kind, KindData>,
}

impl DetachedState {
    /// Reads a state snapshot, whose files have these rows.
    pub(crate) fn read(
        mut bytes: Bytes,
        rows: Rows,
        kind_ids: &KindIdTable,
        load_values: LoadValues,
    ) -> Result<Self, ReadError> {
        let sessions = format::take_part(&mut bytes).ok_or(ReadError::Truncated)?;
        let (applied, _): (LogPosition, Sessions) =
            codec::read_state(&sessions).map_err(|err| ReadError::Malformed(err.to_string()))?;
        let mut state = Self { applied, table: Table::of(rows), workers: BTreeMap::new() };
        if applied == LogPosition::ZERO {
            return Ok(state);
        }

        for (kind, data) in format::read(kind_ids, bytes)? {
            let Some(part) = part_of(&kind) else {
                state.workers.insert(kind, data.detached());
                continue;
            };
            let (stored, changes) = data.into_parts(KindId::Name(kind));
            match stored {
                Some(stored) if part == Part::Values => {
                    load_values(&stored.bytes, &state.table)
                        .map_err(|err| ReadError::Malformed(err.to_string()))?;
                }
                Some(stored) => state.table.load(part, &stored.bytes)?,
                None => {}
            }
            for change in changes {
                state.apply_to_table(part, &change.ok_or(ReadError::Truncated)?)?;
            }
        }
        Ok(state)
    }

    /// Applies a log entry. A row is whole in each entry, but a worker's change can depend on all earlier ones.
    pub(crate) fn apply(
        &mut self,
        entry: Bytes,
        kind_ids: &KindIdTable,
        is_for_workers: bool,
    ) -> Result<(), ReadError> {
        for change in LogEntry::decode(entry).map_err(|err| ReadError::Malformed(err.to_string()))?.changes()
        {
            let kind = kind_ids.kind_of(&change.kind).ok_or(ReadError::UnknownKind)?;
            match part_of(kind) {
                Some(part) => self.apply_to_table(part, change)?,
                None if is_for_workers => self.workers.entry(kind.clone()).or_default().push(change),
                None => {}
            }
        }
        Ok(())
    }

    fn apply_to_table(&self, part: Part, change: &Change) -> Result<(), TableError> {
        self.table.apply(None, std::iter::once((part, &change.payload)))
    }

    /// The data of each replicated worker, as [`load_worker`] reads it.
    pub(crate) fn into_workers(self) -> Vec<(Kind, Vec<u8>)> {
        let encode = |(kind, data): (Kind, KindData)| {
            let mut parts = Vec::new();
            format::write(&KindIdTable::new([]), BTreeMap::from([(kind.clone(), data)]), &mut parts);
            (kind, parts.concat())
        };
        self.workers.into_iter().map(encode).collect()
    }

    /// The state of a partition of the names.
    pub(crate) fn into_directory(mut self) -> Option<Directory> {
        let Some((kind, data)) = self.workers.pop_first() else { return Some(Directory::default()) };
        let (stored, changes) = data.into_parts(KindId::Name(kind));
        let mut directory: Directory =
            stored.map(|it| codec::read_state(&it.bytes)).transpose().ok()?.unwrap_or_default();
        for change in changes {
            directory.apply(&codec::decode_body(&change?.payload.bytes()).ok()?);
        }
        Some(directory)
    }
}

/// Reads the salvaged data of a replicated worker into a new one.
///
/// # Errors
/// The reason why this program cannot read it.
pub fn load_worker(salvaged: Bytes, worker: &mut dyn StateMachine) -> Result<(), MachineError> {
    let truncated = || MachineError::unreadable(ReadError::Truncated);
    let mut kinds = format::read(&KindIdTable::new([]), salvaged).map_err(MachineError::unreadable)?;
    let (kind, data) = kinds.pop().ok_or_else(truncated)?;
    data.load_into(KindId::Name(kind), worker)
}

/// The changes of rows in a log entry. `None`: it cannot be read.
pub(crate) fn row_changes(entry: Bytes, kind_ids: &KindIdTable) -> Option<Vec<(Part, Vec<u8>)>> {
    let mut changes = Vec::new();
    for change in LogEntry::decode(entry).ok()?.changes() {
        changes.extend(
            part_of(kind_ids.kind_of(&change.kind)?).map(|part| (part, change.payload.bytes().to_vec())),
        );
    }
    Some(changes)
}

fn part_of(kind: &Kind) -> Option<Part> {
    match kind.as_str() {
        VALUES_KIND => Some(Part::Values),
        WORKER_KIND => Some(Part::Entities),
        RUNTIME_KIND => Some(Part::Runtime),
        _ => None,
    }
}
