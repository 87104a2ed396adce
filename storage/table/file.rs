//! One file of a table, and what is known about its faults.
//!
//! ```text
//!  intact ─ a read fails ─▶ suspected ─ check ─▶ only its remains are read ─ a later check passes ─▶ intact
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tumen_core::table::KeyRange;
use tumen_core::table::ranges::successor;

use super::cell::{Cell, Cells, Slice};
use super::engine::{Engine, INDEXED_LEN, Remains, SortedFile};
use super::error::{Result, TableError};

/// One open file.
pub(super) struct File {
    pub(super) id: u64,
    /// In bytes.
    pub(super) len: u64,
    keys: KeyBounds,
    /// Empty while it doesn't open.
    sorted: OnceLock<Box<dyn SortedFile>>,
    fault: Mutex<Option<Fault>>,
    /// Lets the reads of an intact file skip the lock of the fault.
    has_fault: AtomicBool,
    any_fault: Arc<AtomicBool>,
}

/// No key of a file has an indexed part outside of these.
pub(super) struct KeyBounds {
    pub(super) first: Slice,
    pub(super) last: Slice,
}

#[derive(Clone)]
pub(super) struct Fault {
    pub(super) error: TableError,
    /// `None` until the file is checked.
    pub(super) remains: Option<Arc<Remains>>,
    pub(super) outlook: Outlook,
}

/// What a repair has found out about a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// Disk errors may be transient.
    Unknown,
    /// The fault persists, so checkpoints don't wait for it to clear.
    Lasting,
    /// No replica provides the rows, so requests don't wait either.
    Unrepairable,
}

impl KeyBounds {
    pub(super) fn of(sorted: &dyn SortedFile) -> Self {
        let (first, last) = sorted.key_range();
        Self { first: Slice::new(first), last: Slice::new(last) }
    }
}

impl File {
    pub(super) fn new(
        id: u64,
        len: u64,
        keys: KeyBounds,
        opened: Result<Box<dyn SortedFile>>,
        any_fault: Arc<AtomicBool>,
    ) -> Self {
        let file = Self {
            id,
            len,
            keys,
            sorted: OnceLock::new(),
            fault: Mutex::default(),
            has_fault: false.into(),
            any_fault,
        };
        match opened {
            Ok(sorted) => drop(file.sorted.set(sorted)),
            Err(error) => drop(file.record(error)),
        }
        file
    }

    /// See [`SortedFile::key_range`]. For a file that did not open, these are the keys between its neighbours.
    pub(super) fn key_range(&self) -> (&[u8], &[u8]) {
        (&self.keys.first, &self.keys.last)
    }

    /// The whole keys that it can have.
    pub(super) fn keys(&self) -> KeyRange {
        let KeyBounds { first, last } = &self.keys;
        let end = if last.len() < INDEXED_LEN { successor(last) } else { KeyRange::with_prefix(last).end };
        KeyRange { start: first.to_vec(), end }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Cell>> {
        let by_index = || self.sorted()?.get(key);
        // A read that fails with a disk error is retried once, so that a brief error doesn't make the file suspected
        // (T8).
        let found = match self.remains() {
            // The filter proves for most keys in a gap that the file never had them.
            Some(remains) => remains.get(key).or_else(|error| {
                by_index().map_err(|other| {
                    if other.is_damage() || self.sorted.get().is_none() { error } else { other }
                })
            }),
            None => match by_index() {
                Err(TableError::Unavailable(_)) => by_index(),
                found => found,
            },
        };
        found.map_err(|error| self.record(error))
    }

    /// See [`SortedFile::from`], and without `start` [`SortedFile::all`].
    pub(super) fn cells(self: Arc<Self>, start: Option<&[u8]>, is_descending: bool) -> Cells {
        let cells = match (self.remains(), self.sorted()) {
            (Some(remains), _) => remains.cells(start.unwrap_or_default(), is_descending),
            (None, Ok(sorted)) => {
                start.map_or_else(|| sorted.all(), |start| sorted.from(start, is_descending))
            }
            (None, Err(error)) => Box::new(std::iter::once(Err(error))),
        };
        Box::new(cells.map(move |cell| cell.map_err(|error| self.record(error))))
    }

    /// Reads all of it. The result replaces all that was known, so a fault that has passed is forgotten.
    pub(super) fn check(&self, engine: &dyn Engine) -> Result<()> {
        // This reads the whole file, so it runs before the lock that lookups take.
        let remains = engine.check(self.id, self.len)?.map(Arc::new);
        if remains.is_none() && self.fault().is_some() {
            match self.sorted.get() {
                Some(sorted) => sorted.reopen(),
                None => drop(self.sorted.set(engine.open(self.id, self.len)?)),
            }
        }
        let mut fault = self.fault.lock();
        let outlook = fault.as_ref().map_or(Outlook::Unknown, |fault| fault.outlook);
        *fault =
            remains.map(|remains| Fault { error: remains.error.clone(), remains: Some(remains), outlook });
        // The flag changes under the lock. Otherwise it could hide a fault that a read records concurrently.
        self.publish(fault.is_some());
        Ok(())
    }

    /// Returns whether a read has failed in a way that no check has explained.
    pub(super) fn is_suspected(&self) -> bool {
        self.fault().is_some_and(|fault| fault.remains.is_none_or(|remains| remains.is_outdated()))
    }

    #[inline]
    pub(super) fn fault(&self) -> Option<Fault> {
        self.has_fault.load(Ordering::Relaxed).then(|| self.fault.lock().clone())?
    }

    #[inline]
    pub(super) fn remains(&self) -> Option<Arc<Remains>> {
        self.fault()?.remains
    }

    pub(super) fn set_outlook(&self, outlook: Outlook) {
        self.fault.lock().iter_mut().for_each(|fault| fault.outlook = outlook);
    }

    /// See [`SortedFile::reopen`].
    pub(super) fn reopen(&self) {
        self.sorted.get().into_iter().for_each(|sorted| sorted.reopen());
    }

    fn sorted(&self) -> Result<&dyn SortedFile> {
        match self.sorted.get() {
            Some(sorted) => Ok(&**sorted),
            None => Err(self
                .fault()
                .map_or_else(|| TableError::Postponed("a table file opens".into()), |it| it.error)),
        }
    }

    /// Notes the error of a read, and returns the one for its caller.
    fn record(&self, error: TableError) -> TableError {
        if !error.is_fault() {
            return error;
        }
        let mut fault = self.fault.lock();
        let new = || Fault { error: error.clone(), remains: None, outlook: Outlook::Unknown };
        let outlook = fault.get_or_insert_with(new).outlook;
        self.publish(true);
        match error {
            TableError::Damaged(reason) if outlook == Outlook::Unrepairable => TableError::Lost(reason),
            other => other,
        }
    }

    fn publish(&self, has_fault: bool) {
        self.has_fault.store(has_fault, Ordering::Relaxed);
        self.any_fault.fetch_or(has_fault, Ordering::Relaxed);
    }
}
