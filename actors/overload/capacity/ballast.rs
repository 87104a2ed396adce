//! The *ballast*: a file named `reserve` in the data directory, which reserves disk space. It has allocated blocks but
//! no data, so changing its length writes nothing.
//! [`BallastNeeds`](tumen_core::cluster::replication::capacity::BallastNeeds) decides the length.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::system;

const FILE_NAME: &str = "reserve";
/// A node that starts with fewer free bytes gives up its ballast, because it writes before it measures.
const FREE_AT_START_MIN: u64 = 64 << 20;

/// Frees disk space for a node that starts on a nearly full disk.
pub(crate) fn release_for_start(data_dir: &Path) {
    if system::directory(data_dir).and_then(|found| found.free).is_some_and(|free| free < FREE_AT_START_MIN) {
        resize(data_dir, 0);
    }
}

/// Number of bytes that the ballast holds. A copy of the file may have holes.
pub(super) fn len(data_dir: &Path) -> u64 {
    fs::metadata(data_dir.join(FILE_NAME)).map_or(0, |found| found.len().min(found.blocks() * 512))
}

/// Changes the ballast's length as far as the file system allows, and returns the new one.
pub(super) fn resize(data_dir: &Path, wanted: u64) -> u64 {
    let held = len(data_dir);
    if held == wanted {
        return held;
    }
    if let Err(error) = set_len(&data_dir.join(FILE_NAME), held, wanted) {
        tracing::debug!(%error, held, wanted, "reserve on the disk not resized");
    }
    len(data_dir)
}

fn set_len(path: &Path, held: u64, wanted: u64) -> io::Result<()> {
    if wanted == 0 {
        return fs::remove_file(path);
    }
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if wanted > held
        && let Err(error) = fallocate(&file, FallocateFlags::empty(), 0, wanted)
    {
        // Undo the failed allocation, which may have taken all remaining blocks.
        file.set_len(held)?;
        return Err(error.into());
    }
    file.set_len(wanted)
}
