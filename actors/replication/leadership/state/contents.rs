//! Finds the kinds that have data in a replica's state, whether this program has them or not.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;

use bytes::Bytes;
use tumen_core::cluster::deploys::stored_kinds::{DataKind, DataKinds};
use tumen_core::encoding::decode_positional;
use tumen_core::ids::{Kind, KindId};
use tumen_core::partitions::entry::LogEntry;
use tumen_core::table::entities::{WORKER_KIND, split_id};
use tumen_core::table::values::KV_KIND;
use tumen_core::table::{Part, Write, take_sized};

use super::format::KindData;
use super::{KindIdTable, ReplicatedState};
use crate::table::Table;

/// The parts of a state that show which kinds have data. Reading them needs no lock.
pub(crate) struct Contents {
    table: Table,
    kind_ids: Option<KindIdTable>,
    /// The kinds of this program that keep their state outside the table, each with whether it has data.
    workers: BTreeMap<Kind, bool>,
    /// The data of the entities and of the key-value store, if this program doesn't have them.
    unregistered_rows: Vec<(Part, Kind, KindData)>,
    /// The other kinds that have data, and that this program doesn't have.
    unregistered_workers: Vec<Kind>,
    /// The encoded entries that follow the state.
    unapplied: Vec<Bytes>,
}

/// The changes that the table doesn't have. `true`: the row exists afterwards.
#[derive(Default)]
struct LaterRows {
    entities: BTreeMap<String, bool>,
    values: BTreeMap<Vec<u8>, bool>,
    /// True if the key-value store has data that only its own code can read.
    has_unread_values: bool,
}

impl ReplicatedState {
    /// Copies what shows the kinds with data. `unapplied` are the encoded entries that follow this state.
    pub(crate) fn contents(&self, unapplied: Vec<Bytes>) -> Contents {
        let mut workers = BTreeMap::new();
        for (index, kind) in self.kinds.iter().enumerate() {
            if self.table_parts[index].is_none() {
                workers.insert(kind.name.clone(), self.has_data[index]);
            }
        }

        let mut unregistered_rows = Vec::new();
        let mut unregistered_workers = Vec::new();
        for (kind, data) in &self.unregistered {
            match part_of(kind) {
                Some(part) => unregistered_rows.push((part, kind.clone(), data.clone())),
                None => unregistered_workers.push(kind.clone()),
            }
        }

        let table = self.table.clone();
        let kind_ids = self.kind_ids.clone();
        Contents { table, kind_ids, workers, unregistered_rows, unregistered_workers, unapplied }
    }
}

impl Contents {
    /// Returns the kinds that have data, among those that are `wanted`. It may read the table's files.
    pub(crate) async fn kinds(self, wanted: impl Fn(&DataKind) -> bool + Send + 'static) -> DataKinds {
        // This runs at intervals for every replica, and usually has nothing to read.
        let reads_rows = self.kinds_in_table().iter().any(&wanted);
        if !reads_rows && self.unregistered_rows.is_empty() && self.unapplied.is_empty() {
            return self.find_kinds(wanted);
        }
        self.table.clone().run(move |_| self.find_kinds(wanted)).await
    }

    /// The kinds that may have rows, by the table's statistics. Those still count some rows that were deleted.
    fn kinds_in_table(&self) -> DataKinds {
        let mut names = BTreeSet::from_iter(self.table.read().entity_counts().into_keys());
        // The counts are missing the entities since the last checkpoint, and the sizes include tumen's own rows.
        let sized = self.table.lens().into_iter().map(|(name, _)| name.to_string());
        names.extend(sized.filter(|name| name != KV_KIND && !name.starts_with("tumen.")));

        let mut kinds: DataKinds = names.into_iter().map(DataKind::Entity).collect();
        if self.table.read().stored_len(Part::Values) > 0 {
            kinds.insert(DataKind::Worker(KV_KIND.to_owned()));
        }
        kinds
    }

    fn find_kinds(mut self, wanted: impl Fn(&DataKind) -> bool) -> DataKinds {
        let mut later = LaterRows::default();
        for (part, kind, data) in std::mem::take(&mut self.unregistered_rows) {
            later.add_data(part, kind, data);
        }
        let mut workers = std::mem::take(&mut self.workers);
        workers.extend(self.unregistered_workers.drain(..).map(|kind| (kind, true)));

        for entry in self.unapplied.iter().filter_map(|data| LogEntry::decode(data.clone()).ok()) {
            for change in entry.changes() {
                let Some(kind) = self.kind_ids.as_ref().and_then(|ids| ids.kind_of(&change.kind)) else {
                    continue;
                };
                match part_of(kind).filter(|_| !workers.contains_key(kind)) {
                    Some(part) => later.add_change(part, &change.payload.bytes()),
                    None => {
                        workers.insert(kind.clone(), !change.is_reset());
                    }
                }
            }
        }

        workers.retain(|_, has_data| *has_data);
        let mut found: DataKinds = workers.keys().map(|kind| DataKind::Worker(kind.to_string())).collect();
        found.retain(&wanted);

        let mut candidates = self.kinds_in_table();
        let entities = later.entities.keys().filter_map(|id| split_id(id));
        candidates.extend(entities.map(|(name, _)| DataKind::Entity(name.to_owned())));
        if later.has_unread_values || !later.values.is_empty() {
            candidates.insert(DataKind::Worker(KV_KIND.to_owned()));
        }

        let has_rows = |kind: &DataKind| match kind {
            DataKind::Entity(name) => self.has_entities(name, &later),
            DataKind::Worker(_) => self.has_values(&later),
        };
        found.extend(candidates.into_iter().filter(&wanted).filter(has_rows));
        found
    }

    /// A row that can't be read doesn't count, because its kind isn't known. Health reports the damage.
    fn has_entities(&self, kind: &str, later: &LaterRows) -> bool {
        let prefix = format!("{kind}/");
        let mut stored = self.table.entities(&prefix, "").map_while(Result::ok);
        later.entities.iter().any(|(id, exists)| *exists && id.starts_with(&prefix))
            || stored.any(|record| !later.entities.contains_key(record.id()))
    }

    fn has_values(&self, later: &LaterRows) -> bool {
        let mut stored = self.table.values(Unbounded).map_while(Result::ok);
        later.has_unread_values
            || later.values.values().any(|exists| *exists)
            || stored.any(|row| !later.values.contains_key(row.key()))
    }
}

impl LaterRows {
    fn add_data(&mut self, part: Part, kind: Kind, data: KindData) {
        let (state, changes) = data.into_parts(KindId::Name(kind));
        let state = state.map(|state| state.bytes).unwrap_or_default();
        if part == Part::Entities {
            let mut rest = &state[..];
            while let Some(change) = take_sized(&mut rest) {
                self.add_change(part, change);
            }
        } else {
            // The store's state is its map, which begins with its length, and its newest version.
            let is_empty = state.is_empty() || matches!(decode_positional::<(u64, u64)>(&state), Ok((0, _)));
            self.has_unread_values |= !is_empty;
        }

        for change in changes.map_while(|change| change) {
            self.add_change(part, &change.payload.bytes());
        }
    }

    fn add_change(&mut self, part: Part, change: &[u8]) {
        let decoded = part.decode(change, &mut 0, |write| match write {
            Write::Entity(record) => {
                self.entities.insert(record.id().to_owned(), !record.is_deletion());
            }
            Write::Value(row) => {
                self.values.insert(row.key().to_vec(), !row.is_deletion());
            }
            Write::Item(..) | Write::Clear(_) | Write::Runtime(_) => {}
        });
        self.has_unread_values |= decoded.is_none() && part == Part::Values;
    }
}

/// The part of the table in which a built-in kind keeps its data.
fn part_of(kind: &Kind) -> Option<Part> {
    match kind.as_str() {
        WORKER_KIND => Some(Part::Entities),
        KV_KIND => Some(Part::Values),
        _ => None,
    }
}
