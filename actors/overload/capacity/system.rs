//! The use of a disk as the operating system shows it, in bytes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::store::REPLICAS_FILE_NAME;

/// The space that a data directory takes and has left.
pub(super) struct Directory {
    /// The bytes used by the files, excluding subdirectories.
    pub(super) used: u64,
    /// The part that is the store of the replicas.
    pub(super) store: u64,
    /// `None`: the file system shows no size.
    pub(super) free: Option<u64>,
}

pub(super) fn directory(path: &Path) -> Option<Directory> {
    let mut used = 0;
    let mut store = 0;
    for file in fs::read_dir(path).ok()?.flatten() {
        // Count blocks, because a store is a sparse file whose length means little.
        let len = file.metadata().map_or(0, |found| found.blocks() * 512);
        used += len;
        store += if file.file_name() == REPLICAS_FILE_NAME { len } else { 0 };
    }
    let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0);
    Some(Directory { used, store, free: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) })
}
