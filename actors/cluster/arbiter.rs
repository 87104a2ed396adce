//! The store outside the cluster that decides which generation may serve.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

/// Number of records for the parts of a copy.
pub const PART_SLOTS: usize = 4;

const DEFAULT_PAUSE: Duration = Duration::from_millis(10);

/// An external tie-breaker: a store that keeps one small text, the *record*, and replaces it atomically. Each
/// cluster needs its own record.
///
/// Your implementation needs no timeouts. If a call takes too long, the node drops the future and calls
/// again. The calls may overlap. They run on the threads that renew the node's lease, so they must not block.
pub trait Arbiter: Send + Sync + 'static {
    /// Returns the record as the last successful swap wrote it, or `None` if there is no record. Never read
    /// the record from a cache or a replica.
    fn read(&self) -> Answer<'_, Option<Record>>;

    /// Like [`Self::read`], but may truncate the text after 64 bytes. A node calls this method to check that
    /// its copy of the children is still stored.
    fn read_start(&self) -> Answer<'_, Option<Record>> {
        self.read()
    }

    /// Stores `text` if the record's version is `expected`. If `expected` is `None`, creates the record
    /// unless it already exists.
    ///
    /// Returns `false` if that condition was not met. After an error, the text may or may not have been
    /// stored.
    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool>;

    /// Returns a second record, in which the cluster keeps a copy of its children (supervised actors), saved
    /// state, schedules, metadata and configuration. By default there is no second record, and this data is
    /// lost together with the last node.
    fn copy_store(&self) -> Option<CopyStore> {
        None
    }
}

/// The records in which an arbiter stores the copy of a cluster's children. See [`Arbiter::copy_store`].
pub struct CopyStore {
    /// The first record, followed by those for parts.
    pub(crate) records: Vec<Box<dyn Arbiter>>,
    pub(crate) len_max: usize,
    pub(crate) pause: Duration,
}

impl CopyStore {
    /// Creates the store from another record in the arbiter's backend. The record must be able to store one
    /// line of up to `len_max` bytes of ASCII, and calls for it must not delay calls for the arbiter's main
    /// record.
    ///
    /// The first 64 bytes of each text are unique, so you can use them as the record's version.
    pub fn new(store: impl Arbiter, len_max: usize) -> Self {
        Self { records: vec![Box::new(store)], len_max, pause: DEFAULT_PAUSE }
    }

    /// Sets the shortest time between two writes, by default 10 ms. Saves wait for a write, and those that
    /// arrive during this pause share the next one. Choose a rate that your store tolerates.
    #[must_use]
    pub const fn with_pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// Adds four more records of the same type, which `open` returns for the numbers 1 to 4. With these
    /// records, a change rewrites only a small part of the copy.
    #[must_use]
    pub fn with_parts<A: Arbiter>(mut self, mut open: impl FnMut(usize) -> A) -> Self {
        self.records.truncate(1);
        for number in 1..=PART_SLOTS {
            self.records.push(Box::new(open(number)));
        }
        self
    }
}

impl fmt::Debug for CopyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CopyStore").field("len_max", &self.len_max).finish_non_exhaustive()
    }
}

/// The future that a method of [`Arbiter`] returns. Create it with `Box::pin(async move { … })`. The error
/// appears in logs and health reports, so it must not contain secrets.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Box<dyn Error + Send + Sync>>> + Send + 'a>>;

/// The record that an [`Arbiter`] stores.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The text that the last swap wrote. tumen never writes the same text twice, except for the empty text
    /// that erases a copy.
    pub text: String,
    /// Identifies the last swap. No other text may ever have this version, even after the record was deleted.
    /// You can use the text itself as the version.
    pub version: String,
}

impl Record {
    /// Creates a record.
    pub fn new(text: impl Into<String>, version: impl Into<String>) -> Self {
        Self { text: text.into(), version: version.into() }
    }
}
