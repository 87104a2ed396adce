//! The store outside the cluster that decides which generation may serve.

use std::error::Error;
use std::fmt;
use std::pin::Pin;

/// Number of records for the parts of a copy.
pub const PART_PLACES: usize = 4;

/// A store for one small text, which it replaces atomically. Each cluster needs a record of its own.
///
/// The node sets the time limits: it drops a future that takes too long, and calls again. The calls run on the application's
/// runtime, and may overlap.
pub trait Arbiter: Send + Sync + 'static {
    /// Returns the record as the last successful swap left it, never from a cache or a replica. `None`: there is no record.
    fn read(&self) -> Answer<'_, Option<Record>>;

    /// As [`Self::read`], but the text may end after 64 bytes. A node checks with this that its copy is still stored.
    fn read_start(&self) -> Answer<'_, Option<Record>> {
        self.read()
    }

    /// Stores `text` if the record has the version `expected`. With `None` it creates the record, if there is none.
    ///
    /// Returns `false` if the condition did not hold. After an error the text may or may not be stored.
    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool>;

    /// Returns a second record, in which the cluster keeps a copy of its children, saved state, schedules, metadata and
    /// configuration. By default there is none, and these end with the last node.
    fn copy_store(&self) -> Option<CopyStore> {
        None
    }
}

/// The place for the copy of a cluster's children. See [`Arbiter::copy_store`].
pub struct CopyStore {
    /// The first record, followed by those for parts.
    pub(crate) records: Vec<Box<dyn Arbiter>>,
    pub(crate) len_max: usize,
}

impl CopyStore {
    /// Takes another record of the same store, for one line of up to `len_max` bytes of ASCII. Its calls must not delay those
    /// for the first record. The first 64 bytes of a text are unique, so they will do as its version.
    pub fn new(store: impl Arbiter, len_max: usize) -> Self {
        Self { records: vec![Box::new(store)], len_max }
    }

    /// Adds four more such records, which `open` returns for the numbers 1 to 4. With them a change writes only a small
    /// part of the copy.
    #[must_use]
    pub fn with_parts<A: Arbiter>(mut self, mut open: impl FnMut(usize) -> A) -> Self {
        self.records.truncate(1);
        for number in 1..=PART_PLACES {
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

/// The answer of an [`Arbiter`]: `Box::pin(async move { … })`. The error appears in logs and health, so it must contain no secret.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Box<dyn Error + Send + Sync>>> + Send + 'a>>;

/// The content of an [`Arbiter`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The text of the last swap. tumen never writes the same text twice, except an empty one to erase a copy.
    pub text: String,
    /// Identifies that swap. No other text may ever have this version, not even after a deletion. The text itself will do.
    pub version: String,
}

impl Record {
    /// Creates a record.
    pub fn new(text: impl Into<String>, version: impl Into<String>) -> Self {
        Self { text: text.into(), version: version.into() }
    }
}
