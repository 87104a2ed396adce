//! Finds out whether a redb file may have lost an acknowledged commit, before anything changes the file.
//!
//! If the last commit is invalid, redb silently continues with the one before. That is harmless if a crash tore the commit,
//! and a loss if the disk changed it later. The [mark](super::commit_mark) distinguishes the two:
//!
//! | The mark | The last commit is valid | redb goes back |
//! |---|---|---|
//! | is ahead of the file | rolled back | rolled back |
//! | is current, and names the commit that opens | whole | whole |
//! | is missing, damaged, of another boot or possibly outdated | whole | rolled back |

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use redb::{Database, ReadableDatabase};
use serde::de::DeserializeOwned;
use tumen_base::codec;

use super::commit_mark::{self, CommitMark};
use super::error::{StoreError, io_error};
use super::preview::Preview;
use super::{Keyspace, NODE_KEY, NodeRecord, disk, record};

/// Describes a file that is rolled back.
pub(super) const REASON: &str = "its last write is missing, incomplete or was changed";

/// What the mark proves about the commit that redb has opened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// The disk had a later commit.
    Behind,
    /// No later commit was acknowledged.
    Whole,
    Nothing,
}

/// Locks the file for [`is_rolled_back`], because a file that is being written can look damaged.
pub(super) fn lock_and_check(path: &Path) -> Result<bool, StoreError> {
    let file = File::open(path).map_err(|error| io_error(path, &error))?;
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(StoreError::Locked { path: path.to_owned() });
    }

    let checked = is_rolled_back(&file, path);
    // Closing would leave the lock with a child process that another thread is starting.
    let _ = file.unlock();
    checked.map_err(|error| io_error(path, &error))
}

/// Returns whether the file opens without a commit that may have been acknowledged. `false` also if it doesn't open.
pub(super) fn is_rolled_back(file: &File, path: &Path) -> io::Result<bool> {
    let mark = CommitMark::read(path);

    let last = unless_damaged(|| compare(&Preview::open_last_commit(file)?, mark.as_ref()))?;
    if matches!(last, Some(Proof::Whole | Proof::Nothing)) {
        return Ok(false);
    }

    let repaired = unless_damaged(|| compare(&Preview::open(file)?, mark.as_ref()))?;
    Ok(matches!(repaired, Some(Proof::Behind | Proof::Nothing)))
}

/// Returns `None` if redb rejects the file or panics. A failed read is not damage, and stays an error.
fn unless_damaged(read: impl FnOnce() -> Result<Proof, redb::Error>) -> io::Result<Option<Proof>> {
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(read)) {
        Ok(Ok(proof)) => Ok(Some(proof)),
        Ok(Err(redb::Error::Io(error))) if error.raw_os_error().is_some() => Err(error),
        Ok(Err(error @ redb::Error::PreviousIo)) => Err(io::Error::other(error.to_string())),
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}

fn compare(database: &Database, mark: Option<&CommitMark>) -> Result<Proof, redb::Error> {
    let Some(mark) = mark else { return Ok(Proof::Nothing) };
    let Some(node) = read::<NodeRecord>(database, NODE_KEY)? else { return Ok(Proof::Nothing) };
    if node.store_id != mark.store_id || node.boot != mark.boot {
        return Ok(Proof::Nothing);
    }

    Ok(match read::<u64>(database, commit_mark::KEY)? {
        Some(number) if number < mark.number => Proof::Behind,
        Some(number) if number == mark.number && mark.is_current() => Proof::Whole,
        _ => Proof::Nothing,
    })
}

fn read<T: DeserializeOwned>(database: &Database, key: &[u8]) -> Result<Option<T>, redb::Error> {
    let table = match database.begin_read()?.open_table(disk::table(Keyspace::Node)) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?,
    };
    let Some(sealed) = table.get(key)? else { return Ok(None) };
    let bytes = record::unseal(Keyspace::Node, key, sealed.value());
    Ok(bytes.and_then(|bytes| codec::decode(bytes, bytes.len()).ok()))
}

#[cfg(test)]
mod tests;
