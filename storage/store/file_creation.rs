//! Creates a store's file. It has a temporary name until the first commit.
//!
//! ```text
//!  tumen.redb.<run>.new ─ first commit ─▶ linked as tumen.redb ─ directory synced ─▶ the store exists
//!           └ the process ended before: the next start removes the file
//! ```
//!
//! A database file is valid only after its last header is written. If a process were killed before that, a file under the
//! final name would look damaged, although nothing was ever stored in it.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use tumen_base::durable;
use tumen_core::ids::Boot;

use super::error::{StoreError, io_error};

/// Suffix of a file without a first commit.
const UNFINISHED: &str = ".new";
/// Range of lengths of such a file. The database extends it to at least this length before it writes anything.
const BLANK_LEN: std::ops::RangeInclusive<u64> = (1 << 20) + 1..=8 << 20;
/// The part of the file that the database writes first.
const FIRST_PAGE_LEN: usize = 4096;
/// Length of the magic number at the start of an initialised database.
const MAGIC_LEN: usize = 9;

/// A file without a first commit.
#[derive(Debug)]
pub(super) struct Unfinished {
    /// Its present path.
    pub(super) path: PathBuf,
    /// Its final path.
    file: PathBuf,
}

impl Unfinished {
    /// Chooses the temporary name, and removes unfinished files of earlier starts.
    pub(super) fn begin(file: &Path, boot: Boot) -> Result<Self, StoreError> {
        remove_unfinished(file).map_err(|error| io_error(file, &error))?;
        let mut name = file.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{:x}{UNFINISHED}", boot.0));
        Ok(Self { path: file.with_file_name(name), file: file.to_owned() })
    }

    /// Moves the file to its final path. [`StoreError::Locked`]: another process created one at the same time.
    pub(super) fn finish(&self) -> Result<(), StoreError> {
        let locked = || StoreError::Locked { path: self.file.clone() };
        // A link never replaces an existing file, but a rename does.
        match fs::hard_link(&self.path, &self.file) {
            Ok(()) => remove(&self.path).map_err(|error| io_error(&self.path, &error))?,
            Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => {
                return Err(locked());
            }
            // The file system has no links.
            Err(_) if self.file.exists() => return Err(locked()),
            Err(_) => fs::rename(&self.path, &self.file).map_err(|error| io_error(&self.file, &error))?,
        }
        sync_directory(&self.file)
    }
}

/// Syncs the directory of a file, so that a new or changed name survives a power cut.
pub(super) fn sync_directory(file: &Path) -> Result<(), StoreError> {
    durable::sync_name(file).map_err(|error| io_error(file.parent().unwrap_or(file), &error))
}

/// Removes the unfinished files of earlier starts.
pub(super) fn remove_unfinished(file: &Path) -> io::Result<()> {
    let (Some(directory), Some(name)) = (file.parent(), file.file_name()) else { return Ok(()) };
    let name = name.to_string_lossy();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let other = entry.file_name();
        let other = other.to_string_lossy();
        let is_unfinished = other
            .strip_prefix(&*name)
            .and_then(|rest| rest.strip_prefix('.')?.strip_suffix(UNFINISHED))
            .is_some_and(|run| !run.is_empty() && run.bytes().all(|byte| byte.is_ascii_hexdigit()));
        if is_unfinished {
            tracing::info!(file = %entry.path().display(), "removing an unfinished file of an earlier start");
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Removes a file that another process may remove at the same moment.
fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns true if the database began this file in place, and never committed anything to it. Such a file is empty, or
/// has no magic number and only zeros after its first page. An older version may have left such files.
pub(super) fn is_blank(file: &Path) -> io::Result<bool> {
    let mut open = fs::File::open(file)?;
    let len = open.metadata()?.len();
    if len == 0 {
        return Ok(true);
    }
    if !BLANK_LEN.contains(&len) {
        return Ok(false);
    }
    let mut magic = [0; MAGIC_LEN];
    open.read_exact(&mut magic)?;
    open.seek(SeekFrom::Start(FIRST_PAGE_LEN as u64))?;
    let mut rest = Vec::new();
    open.read_to_end(&mut rest)?;
    Ok(magic.iter().chain(&rest).all(|byte| *byte == 0))
}
