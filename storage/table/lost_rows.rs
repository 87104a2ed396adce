//! Combines what is left of a table in several directories, and finds the rows that the cluster has lost.
//!
//! ```text
//!  runs, buffers and log entries of all sources ─┐
//!                                                ├─▶ for each key its versions, and a verdict ─▶ the rows to write
//!  the cluster's present rows ───────────────────┘
//! ```
//!
//! Each intact cell proves the value that its key had at one place in the log. So the latest of them is the best one, whatever
//! else is damaged in its source.

mod layers;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::is_index;
use tumen_core::ids::name::Shown;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{CollectionId, Row, Write};

pub use self::layers::{Layers, Origin};
use self::verdict::Verdict;
use super::cell::{self, Cell};
use super::collections::is_resident;
use super::{Arriving, Destination, OlderRows, Rows, Table, TableFiles, is_message_location};

/// Memory in bytes at which entities with collections are moved to files.
const BUFFER_LEN: usize = 16 << 20;

/// A result of [`Layers::compare`].
#[derive(Debug)]
pub enum Difference {
    /// This value or deletion is to be written.
    Value(Row),
    /// An entity without collections is to be written or deleted.
    Entity(EntityRecord),
    /// A later write of this row, which is named for people, may be unreadable. Only [`OlderRows::Include`] writes it.
    MaybeOutdated(String),
    /// This row has lost a write, and stays as it is because it has changed since.
    Changed(String),
}

/// The entities with collections, as they should be.
pub struct Owners {
    /// Their records and items.
    pub table: Table,
    /// The collections whose entities are to be written.
    pub restored: BTreeSet<CollectionId>,
}

struct Comparison<'a> {
    older_rows: OlderRows,
    sink: &'a mut dyn FnMut(Difference) -> io::Result<()>,
    owners: Arriving,
    restored: BTreeSet<CollectionId>,
    /// The collections whose entities have changed since the loss, with their names. Lost items might not fit their states.
    changed: BTreeMap<CollectionId, Option<String>>,
}

impl Layers {
    /// Compares them with the cells of the cluster's table, which arrive in pages. `scratch` receives temporary files.
    ///
    /// # Errors
    /// A page, a file or `sink` fails. Damage that is known is no error.
    pub fn compare(
        mut self,
        pages: impl Iterator<Item = io::Result<Bytes>>,
        older_rows: OlderRows,
        scratch: &Arc<TableFiles>,
        sink: &mut dyn FnMut(Difference) -> io::Result<()>,
    ) -> io::Result<Owners> {
        let owners = Arriving::new(
            Rows::default(),
            LogPosition::ZERO,
            Some(Destination { files: Arc::clone(scratch), buffer_len: BUFFER_LEN }),
        );
        let mut comparison =
            Comparison { older_rows, sink, owners, restored: BTreeSet::new(), changed: BTreeMap::new() };
        for page in pages {
            let page = page?;
            let mut bytes = &*page;
            while !bytes.is_empty() {
                let present = Cell::take(&mut bytes).ok_or_else(malformed)?;
                comparison.add_absent(&mut self, &present.key)?;
                comparison.add(&mut self, present)?;
            }
        }
        comparison.add_absent(&mut self, &[cell::SIZE])?;
        let table = Table::of(comparison.owners.finish(0).map_err(io::Error::other)?);
        Ok(Owners { table, restored: comparison.restored })
    }
}

impl Comparison<'_> {
    /// Handles the keys before `end`, which only the layers have.
    fn add_absent(&mut self, layers: &mut Layers, end: &[u8]) -> io::Result<()> {
        while let Some(key) = layers.next_key().filter(|key| **key < *end) {
            self.add(layers, Cell { key, value: None })?;
        }
        Ok(())
    }

    fn add(&mut self, layers: &mut Layers, present: Cell) -> io::Result<()> {
        let versions = layers.take(&present.key).map_err(io::Error::other)?;
        let collection = cell::collection_of(&present.key);
        // A message that came back could be handled twice. An index follows from the entities.
        if present.cleared().is_some()
            || collection.is_some_and(|id| is_message_location(id) || is_resident(id) || is_index(id))
        {
            return Ok(());
        }
        // No earlier restore has written the items of an entity that it left out.
        let has_restored_owner = collection.is_some_and(|id| self.restored.contains(&id));
        let verdict = match layers.judge(&present, &versions) {
            Verdict::Restore(_) | Verdict::MaybeOutdated(_)
                if !has_restored_owner && layers.was_restored(&present, &versions) =>
            {
                Verdict::Changed
            }
            verdict => verdict,
        };
        let restored = self.follow(verdict, &present.key)?;
        let is_restored = restored.is_some();
        let result = restored.unwrap_or(present);
        match result.to_write().ok_or_else(malformed)? {
            Write::Entity(record) if record.has_collections() => {
                if is_restored {
                    self.restored.extend(record.collections());
                } else if !versions.first().is_some_and(|newest| newest.equals(&result)) {
                    self.changed.extend(record.collections().map(|id| (id, Some(name_of(&result.key)))));
                }
                self.keep(&result)
            }
            Write::Item(id, _) => {
                self.restored.extend(is_restored.then_some(id));
                self.keep(&result)
            }
            Write::Entity(record) if is_restored => (self.sink)(Difference::Entity(record)),
            Write::Value(row) if is_restored => (self.sink)(Difference::Value(row)),
            Write::Entity(_) | Write::Value(_) | Write::Clear(_) | Write::Runtime(_) => Ok(()),
        }
    }

    /// Returns the cell to write, and reports the doubts about it.
    fn follow(&mut self, verdict: Verdict, key: &[u8]) -> io::Result<Option<Cell>> {
        let owner = cell::collection_of(key).and_then(|id| self.changed.get_mut(&id));
        match (verdict, owner) {
            (Verdict::Keep, _) => {}
            // The entity is named once for each collection.
            (_, Some(owner)) => owner.take().map_or(Ok(()), |name| (self.sink)(Difference::Changed(name)))?,
            (Verdict::Changed, None) => (self.sink)(Difference::Changed(name_of(key)))?,
            (Verdict::Restore(cell), None) => return Ok(Some(cell)),
            (Verdict::MaybeOutdated(cell), None) => {
                (self.sink)(Difference::MaybeOutdated(name_of(key)))?;
                return Ok((self.older_rows == OlderRows::Include).then_some(cell));
            }
        }
        Ok(None)
    }

    fn keep(&mut self, cell: &Cell) -> io::Result<()> {
        if cell.value.is_none() {
            return Ok(());
        }
        let mut block = Vec::new();
        cell.encode(&mut block);
        self.owners.add(&block).map_err(io::Error::other)
    }
}

fn name_of(key: &[u8]) -> String {
    match (cell::collection_of(key), key) {
        (Some(id), _) => format!("items of collection {id}"),
        (None, [cell::ENTITY, id @ ..]) => format!("entity \"{}\"", Shown(id)),
        (None, _) => format!("key \"{}\"", Shown(key.get(1..).unwrap_or_default())),
    }
}

fn malformed() -> io::Error {
    io::Error::other(super::UNREADABLE)
}
