//! The journal's files in formats 1 and 2. They have the changes that `copies.redb` doesn't have yet.
//!
//! ```text
//!  changes ─▶ copies.<run>.<number>.log
//!       └──── within 50 ms ─▶ copies.redb ─ fsync ─▶ older files are removed
//! ```
//!
//! These files get no fsync. So they count only on the same boot of the machine, and only if no record is missing.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::ids::{Boot, PartitionId};
use tumen_core::partitions::replication::DiskWrite;
use tumen_core::sorting::CollectOrdered;
use tumen_core::wire::{StableHasher, stable_hash};

use crate::journal::records::{self, RECORD_HEADER_LEN, StateRecord};
use crate::store::{DataDir, REPLICAS_FILE_NAME, Store};

/// Format of the records.
const FORMAT: u32 = 1;
/// Maximum number of bytes of a file's first record.
const FILE_HEADER_LEN_MAX: usize = 4096;

/// First record of each file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileHeader {
    format: u32,
    /// Run of the node that writes the file.
    run: Boot,
    /// Boot id of the machine.
    machine_boot: String,
    /// Number of records in all earlier files.
    records_before: u64,
}

/// The checksum includes the record's number, so a misplaced record is invalid.
fn checksum(number: u64, record: &[u8]) -> u64 {
    let mut hash = StableHasher::new();
    hash.write_u64(number);
    hash.write_u64(record.len() as u64);
    hash.write_u64(stable_hash(record));
    hash.finish()
}

/// Run and number of a file.
fn parse_file_name(name: &str) -> Option<(Boot, u64)> {
    let (run, number) = name.strip_prefix("copies.")?.strip_suffix(".log")?.split_once('.')?;
    Some((Boot(u64::from_str_radix(run, 16).ok()?), number.parse().ok()?))
}

/// Names of all files, by run and number.
pub fn files(dir: &DataDir) -> BTreeMap<(Boot, u64), String> {
    let names = dir.names().into_iter().flatten();
    names.filter_map(|name| Some((parse_file_name(&name)?, name))).collect_map()
}

/// Removes the files of all runs.
pub fn remove_all(dir: &DataDir) {
    for file in files(dir).into_values() {
        if let Err(error) = dir.remove(&file) {
            // The next run tries again.
            tracing::debug!(file, %error, "old journal not removed");
        }
    }
}

/// Changes that the journal has and the store doesn't.
pub type MissingWrites = BTreeMap<PartitionId, (DiskWrite<Bytes>, Option<StateRecord>)>;

/// Reason why the journal of the previous run can't be trusted.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// A file or its header is unreadable.
    #[error("{path}: {reason}")]
    File {
        /// The file.
        path: String,
        /// Reason for the failure.
        reason: String,
    },
    /// The store names no journal.
    #[error("the program that ran last kept none")]
    NotKept,
    /// A restart of the machine can't be ruled out.
    #[error("the system provides no boot id")]
    NoBootId,
    /// Writes without an fsync may be lost.
    #[error("the machine has restarted since")]
    Rebooted,
    /// This file is truncated before its first record.
    #[error("{0} has no header")]
    NoHeader(String),
    /// This file has another format, or belongs to another run.
    #[error("{0} was written by another program")]
    Foreign(String),
    /// This file is truncated within a record, and is not the last.
    #[error("{0} is truncated")]
    Truncated(String),
    /// A file does not continue the records before it.
    #[error("part of the journal is missing")]
    Gap,
    /// The files end before the position that the store names.
    #[error("part of the journal is missing beside {REPLICAS_FILE_NAME}")]
    BehindStore,
    /// This record is intact, but can't be decoded.
    #[error("record {0} cannot be read")]
    Unreadable(u64),
    /// This record has a wrong checksum.
    #[error("record {0} was changed")]
    Changed(u64),
}

/// Reads the changes that the previous run wrote to its journal and that the store doesn't have. The error explains why
/// the journal can't be trusted. Acknowledged entries may then be missing.
pub fn recover(dir: &DataDir, store: &Store) -> Result<MissingWrites, RecoverError> {
    let followed = store.journal_position().ok_or(RecoverError::NotKept)?;
    let machine_boot = dir.machine_boot().ok_or(RecoverError::NoBootId)?;
    let files: Vec<String> =
        files(dir).into_iter().filter(|((run, _), _)| *run == followed.boot).map(|(_, path)| path).collect();

    let mut missing = MissingWrites::new();
    let mut count = None;
    for (at, path) in files.iter().enumerate() {
        let mut bytes = Bytes::from(
            dir.read(path)
                .map_err(|error| RecoverError::File { path: path.clone(), reason: error.to_string() })?,
        );

        let is_last = at + 1 == files.len();
        let header = match take_record(&mut bytes, u64::MAX)? {
            Some(header) => header,
            // The process was killed while it started this file.
            None if is_last && count.is_some() => break,
            None => return Err(RecoverError::NoHeader(path.clone())),
        };
        let header: FileHeader = codec::decode(&header, FILE_HEADER_LEN_MAX)
            .map_err(|error| RecoverError::File { path: path.clone(), reason: error.to_string() })?;
        if header.format != FORMAT || header.run != followed.boot {
            return Err(RecoverError::Foreign(path.clone()));
        }
        if header.machine_boot != machine_boot {
            return Err(RecoverError::Rebooted);
        }

        let mut number = header.records_before;
        if number > count.unwrap_or(followed.records) || count.is_some_and(|count| count != number) {
            return Err(RecoverError::Gap);
        }
        while let Some(record) = take_record(&mut bytes, number + 1)? {
            number += 1;
            if number > followed.records {
                add_record(&mut missing, record).ok_or(RecoverError::Unreadable(number))?;
            }
        }
        if !bytes.is_empty() && !is_last {
            return Err(RecoverError::Truncated(path.clone()));
        }
        count = Some(number);
    }

    if count.is_none_or(|count| count < followed.records) {
        return Err(RecoverError::BehindStore);
    }
    Ok(missing)
}

/// Adds the contents of the next record. `None`: they are unreadable.
pub fn add_record(missing: &mut MissingWrites, record: Bytes) -> Option<()> {
    let (partition, write, state) = records::decode_write(record)?;
    match missing.get_mut(&partition) {
        Some((earlier, named_state)) => {
            records::merge_writes(earlier, write);
            *named_state = state;
        }
        None => drop(missing.insert(partition, (write, state))),
    }
    Some(())
}

/// The next record. `None`: there is none, or it is incomplete because the process was killed while writing it. Nothing
/// that depended on an incomplete record has left the node.
fn take_record(bytes: &mut Bytes, number: u64) -> Result<Option<Bytes>, RecoverError> {
    if bytes.len() < RECORD_HEADER_LEN {
        return Ok(None);
    }
    let mut head = bytes.slice(..RECORD_HEADER_LEN);
    let len = head.get_u32_le() as usize;
    let sum = head.get_u64_le();
    if bytes.len() - RECORD_HEADER_LEN < len {
        return Ok(None);
    }
    bytes.advance(RECORD_HEADER_LEN);
    let record = bytes.split_to(len);
    if checksum(number, &record) == sum { Ok(Some(record)) } else { Err(RecoverError::Changed(number)) }
}

#[cfg(test)]
mod tests;
