//! Errors of a store.

use std::io;
use std::path::{Path, PathBuf};

use tumen_core::ids::NodeName;

/// Why data could not be stored or read back.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process, or another node in this one, has the file open.
    #[error(
        "{path} is locked by another process: stop the other node with this --data-dir, or give each node its own"
    )]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// The file or its directory may not be read and written.
    #[error(
        "no permission to read and write {path}: give the node's user access to it, or choose another --data-dir"
    )]
    Permission {
        /// The file or directory.
        path: PathBuf,
    },
    /// The file belongs to another program, is torn, or was changed from outside.
    #[error(
        "{path} is damaged or not a file of tumen ({reason}); nothing was changed; move it away and restart: \
         the node then joins the other nodes as a new one; if there are none, `tumen cluster recover` continues with its \
         replicas"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Details of the damage.
        reason: String,
    },
    /// The file belongs to a node of another name.
    #[error("{path} belongs to node {theirs}, not to {ours}: check --name and --data-dir")]
    OtherNode {
        /// The file.
        path: PathBuf,
        /// The name of the node that opens it.
        ours: NodeName,
        /// The name of the node that wrote it.
        theirs: NodeName,
    },
    /// Another build wrote the file, in a format that this build does not read.
    #[error("{path} has format {theirs}, this version reads format {ours}: start the version that wrote it")]
    Format {
        /// The file.
        path: PathBuf,
        /// The format that this build reads.
        ours: u32,
        /// The file's format.
        theirs: u32,
    },
    /// The disk failed. No waiting write was acknowledged, and the store rejects further writes until it is reopened.
    #[error("{path} cannot be used ({reason}): check the disk, then restart the node")]
    Failed {
        /// The file or directory.
        path: PathBuf,
        /// Error of the operating system or the database.
        reason: String,
    },
    /// The store was closed. Nothing changed.
    #[error("the store is closed: the node is stopping")]
    Closed,
}

/// Returns the error for a file or directory that the operating system could not read or write.
pub(super) fn io_error(path: &Path, error: &io::Error) -> StoreError {
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            StoreError::Permission { path }
        }
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            StoreError::Damaged { path, reason: error.to_string() }
        }
        _ => StoreError::Failed { path, reason: error.to_string() },
    }
}
