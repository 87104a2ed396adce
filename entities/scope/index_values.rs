//! The values of an entity's state in an index.

use std::time::Duration;

use tumen_core::entities::indexes::{VALUE_LEN_MAX, VALUES_MAX};

/// An index function counts as hanging after this time. The same time applies to a handler that blocks its thread.
pub(crate) const HANGS_AFTER: Duration = Duration::from_secs(3);

/// The encoded values of one entity in one index.
pub type IndexValues = Result<Vec<Vec<u8>>, IndexError>;

/// Reason why an entity can't be indexed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexError {
    /// This program can't decode or migrate its state.
    #[error("its state cannot be read: {0}")]
    Unreadable(String),
    /// The application's code panicked.
    #[error("its function panicked: {0}")]
    Panicked(String),
    /// The application's code has not returned, for this entity or for too many others.
    #[error("its function does not return within {HANGS_AFTER:?}")]
    Hangs,
    /// A value has this many bytes.
    #[error("a value has {0} bytes, and at most {VALUE_LEN_MAX} are allowed")]
    TooLong(usize),
    /// It has this many values.
    #[error("it has {0} values, and at most {VALUES_MAX} are allowed")]
    TooMany(usize),
}
