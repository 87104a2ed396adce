//! The table of one replica: entities, collections, the key-value store and idempotency keys.
//!
//! ```text
//!  primary    entry is logged ─▶ overlay ─ entry is committed ─▶ rows        its workers read overlay, then rows
//!  replicas                                entry is committed ─▶ rows        replica reads and snapshots use the rows
//! ```
//!
//! The overlay belongs to one epoch and begins almost empty, so a new primary copies no rows. One lock protects both. It is
//! the innermost lock of a replica, and the application's code never runs under it.
//!
//! | File | Job |
//! |---|---|
//! | `space` | rows of one type, by key and in order |
//! | `rows` | the committed rows, their indexes, and their state snapshots |
//! | `overlay` | the rows that are logged and not yet applied |
//! | `kind_lens` | the size of each kind of entity |
//! | `reminders` | entities by the times of their reminders |
//! | `reader` | lookups and scans |

mod kind_lens;
mod overlay;
mod reader;
mod reminders;
mod rows;
mod space;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{Part, Write};

use self::overlay::Overlay;
pub use self::reader::{Bounds, Reader};
pub use self::rows::Rows;
use crate::codec::STATE_LEN_MAX;

/// Length at which a table accepts no further data, in bytes. It must fit into a state snapshot beside sessions and workers.
pub const TABLE_LEN_MAX: usize = STATE_LEN_MAX / 8 * 7;

const UNREADABLE: &str = "a row is damaged, or a newer version of tumen wrote it";

/// The sizes of a table by kind, in bytes.
pub(crate) type Lens = Vec<(Arc<str>, u64)>;

/// A replica's table at one of two positions: the last applied entry, or the end of a primary's log. Cheap to clone.
#[derive(Clone, Default)]
pub struct Table {
    shared: Arc<Mutex<Contents>>,
    /// Number of the overlay that it reads. `None`: it reads only committed rows.
    overlay: Option<u64>,
}

#[derive(Default)]
struct Contents {
    /// Shared while it is serialised, which happens only while nothing is applied.
    rows: Arc<Rows>,
    overlay: Overlay,
}

/// Writes the overlay of one epoch, which ends when this is dropped.
pub(crate) struct OverlayWriter(Table);

impl Table {
    /// Locks the table for a few lookups.
    #[inline]
    pub fn read(&self) -> Reader<'_> {
        Reader::new(self.lock(), self.overlay)
    }

    /// True if it reads at the end of a primary's log.
    pub const fn is_ahead(&self) -> bool {
        self.overlay.is_some()
    }

    /// The committed rows, without holding the lock. Applying a change while they are borrowed would copy them.
    pub fn committed(&self) -> Arc<Rows> {
        Arc::clone(&self.lock().rows)
    }

    /// The sizes of the committed rows.
    pub(crate) fn lens(&self) -> Lens {
        self.lock().rows.lens()
    }

    /// Applies one write to the committed rows.
    pub fn write(&self, write: Write) {
        Arc::make_mut(&mut self.lock().rows).apply(write);
    }

    /// Replaces the key-value store by that of other rows.
    pub fn replace_values(&self, other: &Self) {
        let values = Arc::make_mut(&mut other.lock().rows).take_values();
        Arc::make_mut(&mut self.lock().rows).set_values(values);
    }

    /// Raises the newest version of the key-value store, which may belong to a deleted key.
    pub fn raise_version(&self, version: u64) {
        Arc::make_mut(&mut self.lock().rows).raise_version(version);
    }

    /// Applies the changes of a committed entry, all or none. The primary has their rows in its overlay.
    pub(crate) fn apply<'a>(
        &self,
        position: Option<LogPosition>,
        changes: impl Iterator<Item = (Part, &'a [u8])>,
    ) -> Result<(), String> {
        let Contents { rows, overlay } = &mut *self.lock();
        let rows = Arc::make_mut(rows);
        if position.is_some() && overlay.first_position() == position {
            while overlay.first_position() == position {
                overlay.pop().into_iter().for_each(|write| rows.apply(write));
            }
            return Ok(());
        }
        let (mut writes, mut version) = (SmallVec::<[Write; 2]>::new(), rows.version());
        for (part, change) in changes {
            part.decode(change, &mut version, |write| writes.push(write)).ok_or(UNREADABLE)?;
        }
        writes.into_iter().for_each(|write| rows.apply(write));
        Ok(())
    }

    /// Adds the rows of a state snapshot. After an error some of them may be there.
    pub(crate) fn load(&self, part: Part, snapshot: &[u8]) -> Result<(), String> {
        Arc::make_mut(&mut self.lock().rows).load(part, snapshot).ok_or_else(|| UNREADABLE.to_owned())
    }

    /// Begins the overlay of a new epoch.
    pub(crate) fn begin_overlay(&self) -> OverlayWriter {
        let Contents { rows, overlay } = &mut *self.lock();
        *overlay = overlay.next(rows);
        OverlayWriter(Self { shared: Arc::clone(&self.shared), overlay: Some(overlay.number) })
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OverlayWriter {
    /// The table at the end of the log.
    pub(crate) const fn table(&self) -> &Table {
        &self.0
    }

    /// Adds the changes of an entry that was logged. A change that consists of the bytes of `record` shares them.
    pub(crate) fn log<'a>(
        &self,
        position: LogPosition,
        changes: impl Iterator<Item = (Part, &'a [u8])>,
        record: Option<&EntityRecord>,
    ) {
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return;
        }
        let overlay = &mut self.0.lock().overlay;
        let (mut writes, mut version) = (SmallVec::<[Write; 2]>::new(), overlay.version);
        for (part, change) in changes {
            match record.filter(|record| std::ptr::eq(record.as_bytes(), change)) {
                Some(record) => writes.push(Write::Entity(record.clone())),
                // The replica reports an unreadable entry when it applies it.
                None if part.decode(change, &mut version, |write| writes.push(write)).is_none() => return,
                None => {}
            }
        }
        overlay.version = version;
        writes.into_iter().for_each(|write| overlay.push(position, write));
    }
}

impl Drop for OverlayWriter {
    fn drop(&mut self) {
        let Contents { rows, overlay } = &mut *self.0.lock();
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
