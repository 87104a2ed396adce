//! The errors of a replicated worker's state.

use std::fmt::Display;

use crate::supervision::Panic;
use crate::table::TableError;

/// Why a [`StateMachine`](super::StateMachine) can't read, write or copy its state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MachineError {
    /// A state or a change is damaged, or another program wrote it.
    #[error("{0}")]
    Unreadable(String),
    /// The state can't be serialised or copied.
    #[error("{0}")]
    Unwritable(String),
    /// The state was serialised, but its type wouldn't read it back as it is.
    #[error("the state would not read back: {0}")]
    NoReadBack(String),
    /// The machine reads only changes without field names.
    #[error("it was written in the encoding with field names")]
    NamedEncoding,
    /// The machine reads only states without a description of their format.
    #[error("it was written by a newer version of tumen")]
    NewerFormat,
    /// This program has no machine for the data.
    #[error("this program lacks the kind")]
    UnknownKind,
    /// The table that has the state failed.
    #[error(transparent)]
    Table(TableError),
    /// The application's code panicked, now or in an earlier change.
    #[error("it panicked: {0}")]
    Panicked(Panic),
}

impl MachineError {
    /// Wraps the error of a decoder, which may be the application's.
    pub fn unreadable(reason: impl Display) -> Self {
        Self::Unreadable(reason.to_string())
    }

    /// Wraps the error of an encoder, which may be the application's.
    pub fn unwritable(reason: impl Display) -> Self {
        Self::Unwritable(reason.to_string())
    }
}

/// Why a worker can't merge the state of another cluster.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The worker has no state that could be merged.
    #[error("this kind of worker cannot merge states")]
    Unsupported,
    /// This kind was registered without a merge function.
    #[error("{0} does not merge")]
    NotRegistered(&'static str),
    /// The other state is damaged, or another program wrote it.
    #[error("the other state cannot be read: {0}")]
    UnreadableState(String),
    /// An encoded change can't be decoded again.
    #[error("a change of the merge cannot be decoded: {0}")]
    UnreadableChange(tumen_core::encoding::Error),
    /// A change can't be encoded or committed.
    #[error("{0}")]
    Rejected(String),
}
