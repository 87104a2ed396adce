//! The table of one replica: entities, collections, the key-value store and idempotency keys.
//!
//! ```text
//!  write   logged ─▶ overlay ─ committed ─▶ write buffer ─ checkpoint ─▶ a run of files ─ merge ─▶ fewer runs
//!  read    overlay ─▶ write buffers ─▶ cache ─▶ runs, the newest first
//! ```
//!
//! Only a primary has an overlay. It belongs to one epoch and begins almost empty, so a new primary copies no rows. A small
//! table, and any table on a node without a disk, consists of its write buffer, which state snapshots contain.
//!
//! One lock protects all that is in memory. It is the innermost lock of a replica. Neither the application's code nor the
//! disk is ever waited for under it.
//!
//! | Files | Job |
//! |---|---|
//! | `overlay` | the rows that are logged and not yet applied |
//! | `rows` | the committed rows, and their state snapshots |
//! | `buffer`, `row_set`, `collections`, `kind_lens`, `reminders` | the write buffer, its indexes and its counters |
//! | `stored`, `run`, `cell` | the rows in files |
//! | `files`, `file`, `engine`, `cache` | a node's files, their format, and the cache of rows |
//! | `reader`, `layer` | lookups in memory |
//! | `reads`, `scan`, `waiting` | lookups and scans that may read files, and the threads on which they do |
//! | `checkpoint`, `merge`, `stream` | writing files, merging them, and copying a table |
//! | `readable`, `mending`, `rewrite` | reading around damage, filling its gaps, and replacing the damaged files |
//! | `lost_rows` | finding in quarantined data the rows that a loss has cost |

mod buffer;
mod cache;
mod cell;
mod checkpoint;
mod collections;
mod engine;
mod error;
mod file;
mod files;
mod kind_lens;
mod layer;
pub mod lost_rows;
mod mending;
mod merge;
mod overlay;
mod readable;
mod reader;
mod reads;
mod reminders;
mod rewrite;
mod row_set;
mod rows;
mod run;
mod scan;
mod skipping;
mod stored;
mod stream;
#[cfg(test)]
mod tests;
mod unnamed;
mod waiting;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use smallvec::SmallVec;
use tumen_base::codec::STATE_LEN_MAX;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::messages::MessageLocation;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{CollectionId, History, Part, TableChange, Write};

pub use self::error::TableError;
pub use self::file::Outlook;
pub use self::files::FileStats;
pub use self::files::TableFiles;
pub use self::mending::Gaps;
pub use self::merge::{Hold, Merge};
use self::overlay::Overlay;
pub use self::readable::{OlderRows, ReadableTable};
pub use self::reader::{Lookup, Reader, Seen};
pub use self::reads::ReminderOrder;
pub use self::rewrite::Rewrite;
pub use self::rows::Rows;
pub use self::scan::is_empty;
pub use self::skipping::Scanned;
pub use self::stored::Stored;
pub use self::stream::{Arriving, Blocks, Destination};
pub use self::unnamed::UnnamedFiles;
pub use self::waiting::blocking;
pub use self::waiting::from_caches;

/// Length at which a table accepts no further data that has to fit into a state snapshot, in bytes. Sessions and workers need
/// the rest.
pub const TABLE_LEN_MAX: usize = STATE_LEN_MAX / 8 * 7;
/// Maximum length of a partition's entities and collections, in bytes, if they have to fit into a state snapshot
/// together with the other workers.
pub const ENTITIES_LEN_MAX: usize = STATE_LEN_MAX / 2;

const UNREADABLE: &str = "a row is damaged, or a newer version of tumen wrote it";

/// The sizes of a table by kind, in bytes.
pub type Lens = Vec<(Arc<str>, u64)>;

/// A range of keys.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The sizes by which a node decides about a table's checkpoints and merges, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes {
    /// Memory of the write buffers.
    pub buffered: u64,
    /// Length of the rows that are in memory.
    pub in_memory: u64,
    /// Length of the replaced and deleted rows in files.
    pub garbage: u64,
    /// Number of runs. `None`: the table has no files.
    pub runs: Option<usize>,
}

impl Sizes {
    /// Returns whether the write buffer is worth a stream. A smaller one costs less in a state snapshot.
    pub const fn is_large(&self) -> bool {
        self.buffered >= 256 << 10
    }
}

/// A replica's table at one of two positions: the last applied entry, or the end of a primary's log. Cheap to clone.
#[derive(Clone, Default)]
pub struct Table {
    shared: Arc<Mutex<Contents>>,
    /// Number of the overlay that it reads. `None`: it reads only committed rows.
    overlay: Option<u64>,
}

#[derive(Default)]
struct Contents {
    rows: Rows,
    overlay: Overlay,
    /// Number of its entries in the node's cache, once it has any.
    cache_number: Option<u64>,
    /// True if it keeps another table's rows at one moment. It leaves the cache alone.
    is_copy: bool,
    /// True while it receives a stream.
    is_arriving: bool,
    /// See [`Hold`].
    holds: Vec<Weak<u64>>,
}

/// Writes the overlay of one epoch. Dropping it discards the overlay.
pub struct OverlayWriter(Table);

impl Table {
    /// Creates a table with these rows.
    pub fn of(rows: Rows) -> Self {
        Self { shared: Arc::new(Mutex::new(Contents { rows, ..Contents::default() })), overlay: None }
    }

    /// Locks the table for a few lookups.
    #[inline]
    pub fn read(&self) -> Reader<'_> {
        Reader::new(self.shared.lock(), self.overlay)
    }

    /// True if it reads at the end of a primary's log.
    pub const fn is_ahead(&self) -> bool {
        self.overlay.is_some()
    }

    /// The committed rows as they are now. Applying a change while they are kept copies the write buffer.
    pub fn committed(&self) -> Rows {
        self.shared.lock().rows.clone()
    }

    /// Its sizes now.
    pub fn sizes(&self) -> Sizes {
        let rows = &self.shared.lock().rows;
        let buffered = rows.buffers().map(|buffer| buffer.memory_len() as u64).sum();
        let in_memory =
            rows.buffers().map(|buffer| buffer.entities_len() + buffer.values_len()).sum::<usize>()
                + rows.resident_len(Part::Entities)
                + rows.resident_len(Part::Runtime);
        let runs = rows.stored.as_ref().map(|stored| &stored.runs);
        let garbage = runs.into_iter().flatten().map(|run| run.size.garbage).sum();
        Sizes { buffered, in_memory: in_memory as u64, garbage, runs: runs.map(Vec::len) }
    }

    /// Returns whether these are its files.
    pub fn has_only(&self, stored: &Arc<Stored>) -> bool {
        self.shared.lock().rows.stored.as_ref().is_some_and(|own| Arc::ptr_eq(own, stored))
    }

    /// The first entry of an epoch was applied.
    pub fn handle_epoch(&self, first: LogPosition) {
        self.shared.lock().rows.history.handle_epoch(first);
    }

    /// The table may be missing changes up to this position, so no other replica may rely on its history before that
    /// position.
    pub fn restart_history(&self, position: LogPosition) {
        self.shared.lock().rows.history = History::starting_at(position);
    }

    /// The sizes of the committed rows.
    pub fn lens(&self) -> Lens {
        self.shared.lock().rows.lens()
    }

    /// Applies one write to the committed rows.
    pub fn write(&self, write: Write) {
        self.shared.lock().rows.apply(write);
    }

    /// Takes over the key-value store of a table without files. Its own files must have no values.
    pub fn replace_values(&self, other: &Self) {
        // The other lock is released at the end of this statement, so no thread holds the locks of two tables.
        let Rows { mut buffer, version, .. } = std::mem::take(&mut other.shared.lock().rows);
        let rows = &mut self.shared.lock().rows;
        Arc::make_mut(&mut rows.buffer).values = std::mem::take(&mut Arc::make_mut(&mut buffer).values);
        rows.version = version;
    }

    /// Raises the newest version of the key-value store, which may belong to a deleted key.
    pub fn raise_version(&self, version: u64) {
        let rows = &mut self.shared.lock().rows;
        rows.version = rows.version.max(version);
    }

    /// Applies the changes of a committed entry, all or none. The primary has their rows in its overlay.
    pub fn apply<'a, C: TableChange + ?Sized + 'a>(
        &self,
        position: Option<LogPosition>,
        changes: impl Iterator<Item = (Part, &'a C)>,
    ) -> Result<(), TableError> {
        let Contents { rows, overlay, .. } = &mut *self.shared.lock();
        // The rows leave the overlay and reach the buffer under one lock, or a reader could see their previous values.
        if position.is_some() && overlay.first_position() == position {
            while overlay.first_position() == position {
                overlay.pop().into_iter().for_each(|write| rows.apply(write));
            }
            return Ok(());
        }
        // All changes are decoded first, so that an unreadable one leaves the rows as they were.
        let mut writes = SmallVec::<Write, 2>::new();
        let mut version = rows.version();
        for (part, change) in changes {
            change
                .writes(part, &mut version, |write| writes.push(write))
                .ok_or_else(TableError::unreadable)?;
        }
        writes.into_iter().for_each(|write| rows.apply(write));
        Ok(())
    }

    /// Adds the rows of a state snapshot. After an error some of them may be there.
    pub fn load(&self, part: Part, snapshot: &[u8]) -> Result<(), TableError> {
        self.shared.lock().rows.load(part, snapshot).ok_or_else(TableError::unreadable)
    }

    /// Begins the overlay of a new epoch.
    pub fn begin_overlay(&self) -> OverlayWriter {
        let Contents { rows, overlay, .. } = &mut *self.shared.lock();
        *overlay = overlay.next(rows);
        OverlayWriter(Self { shared: Arc::clone(&self.shared), overlay: Some(overlay.number) })
    }
}

impl OverlayWriter {
    /// The table at the end of the log.
    pub const fn table(&self) -> &Table {
        &self.0
    }

    /// Adds the changes of an entry that was logged.
    pub fn log<'a, C: TableChange + ?Sized + 'a>(
        &self,
        position: LogPosition,
        changes: impl Iterator<Item = (Part, &'a C)>,
    ) {
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return;
        }
        let overlay = &mut self.0.shared.lock().overlay;
        let mut writes = SmallVec::<Write, 2>::new();
        let mut version = overlay.version;
        for (part, change) in changes {
            if change.writes(part, &mut version, |write| writes.push(write)).is_none() {
                // The replica reports an unreadable entry when it applies it.
                return;
            }
        }
        overlay.version = version;
        writes.into_iter().for_each(|write| overlay.push(position, write));
    }
}

impl Drop for OverlayWriter {
    fn drop(&mut self) {
        let Contents { rows, overlay, .. } = &mut *self.0.shared.lock();
        // The overlay of the next epoch may have begun already.
        if Some(overlay.number) == self.0.overlay {
            *overlay = overlay.next(rows);
        }
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("is_ahead", &self.is_ahead()).finish_non_exhaustive()
    }
}

/// Returns whether a collection has durable messages and can be in files.
fn is_message_location(id: CollectionId) -> bool {
    [MessageLocation::DELAYED, MessageLocation::DEAD].contains(&id)
}

/// Counts the write of an entity. `existed`: it had a record before.
fn recount(counts: &mut BTreeMap<String, u64>, record: &EntityRecord, existed: bool) {
    if existed == record.is_deletion() {
        let count = counts.entry(record.kind_and_key().0.to_owned()).or_default();
        *count = if existed { count.saturating_sub(1) } else { *count + 1 };
    }
}
