//! Failures of a table's files.

use std::io;

use rustix::io::Errno;
use tumen_core::partitions::request::CallError;

/// Reason why a table could not be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// The disk has changed or lost a part of a file.
    #[error("{0}")]
    Damaged(String),
    /// A part of a file is damaged, and no other replica provides that part.
    #[error("stored data is damaged, and no replica provides it; see `tumen doctor`: {0}")]
    Lost(String),
    /// The disk has answered a read with an error. The bytes may be intact.
    #[error("{0}")]
    Unavailable(String),
    /// The node is temporarily out of disk space, memory or file descriptors, or it is shutting down.
    #[error("{0}")]
    Postponed(String),
    /// The disk rejects the operation.
    #[error("{0}")]
    Failed(String),
}

pub(super) type Result<T> = std::result::Result<T, TableError>;

impl TableError {
    /// Returns whether bytes are wrong or missing, so that retrying the read is useless.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Lost(_))
    }

    /// Returns whether the cause is in the file or its disk.
    pub(super) const fn is_fault(&self) -> bool {
        self.is_damage() || matches!(self, Self::Unavailable(_))
    }

    pub(super) fn of_read(file: impl std::fmt::Display, error: &io::Error) -> Self {
        let reason = format!("the table file {file} cannot be read: {error}");
        match error.kind() {
            _ if is_shortage(error) => Self::Postponed(reason),
            io::ErrorKind::PermissionDenied => Self::Failed(reason),
            // A wrong offset in a file makes a seek invalid.
            io::ErrorKind::NotFound | io::ErrorKind::InvalidInput => Self::Damaged(reason),
            _ if error.raw_os_error().is_some() => Self::Unavailable(reason),
            _ => Self::Damaged(reason),
        }
    }

    pub(super) fn of_write(file: impl std::fmt::Display, error: &io::Error) -> Self {
        let reason = format!("the table file {file} cannot be written: {error}");
        if is_shortage(error) { Self::Postponed(reason) } else { Self::Failed(reason) }
    }

    pub(super) fn closed() -> Self {
        Self::Postponed("the node stops".into())
    }

    pub(super) fn unreadable() -> Self {
        Self::Damaged(super::UNREADABLE.into())
    }
}

fn is_shortage(error: &io::Error) -> bool {
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOSPC, Errno::DQUOT, Errno::INTR];
    Errno::from_io_error(error).is_some_and(|errno| shortages.contains(&errno))
}

/// The caller retries for as long as a repair or another replica can help.
impl From<TableError> for CallError {
    fn from(error: TableError) -> Self {
        tracing::debug!(%error, "table read failed");
        match error {
            TableError::Lost(_) => Self::WorkerFailed(error.to_string().into()),
            _ => Self::NotReady,
        }
    }
}
