//! The journal's files before the switch of formats. They have the changes that `copies.redb` doesn't have yet.
//!
//! ```text
//!  changes ─▶ copies.<run>.<number>.log
//!       └──── within 50 ms ─▶ copies.redb ─ fsync ─▶ older files are removed
//! ```
//!
//! These files get no fsync. So they count only on the same boot of the machine, and only if no record is missing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::ids::{Boot, PartitionId};
use tumen_core::partitions::replication::DiskWrite;
use tumen_core::sorting::CollectOrdered;
use tumen_core::wire::{StableHasher, stable_hash};

use crate::journal::records::{self, RECORD_HEADER_LEN, RecordBuffer, StateRecord};
use crate::journal::{Journal, JournalWriter, Journaled, unless_out_of_files, write_checksums};
use crate::store::{DataDir, DataFile, JournalPosition, REPLICAS_FILE_NAME, Store};

const LOG_TARGET: &str = "tumen_actors::replication::store::journal::run_files";

/// Format of the records. It rises when a build can't read what another one wrote.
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

/// A new file has begun. The earlier ones can be removed once the store has their contents.
#[derive(Clone, Copy, Debug)]
pub struct JournalRotation {
    number: u64,
    /// The part of the journal that the store contains then.
    pub followed: JournalPosition,
}

impl<R: Journaled> Journal<R> {
    /// Starts the journal of this run in its first file.
    pub fn with_run_files(dir: DataDir, run: Boot) -> io::Result<Self> {
        let machine_boot = dir.machine_boot().unwrap_or_default();
        let (file, len) =
            create_file(&dir, 0, &FileHeader { format: FORMAT, run, machine_boot, records_before: 0 })?;
        Ok(Self::new(dir, run, JournalWriter::new(file, len)))
    }

    /// Like [`Self::write_changes`], for replicas whose changes go to the store next. It then starts a new file, and
    /// returns the replicas that the store must receive before the earlier files can be removed.
    pub fn rotate<'a>(
        &self,
        replicas: impl IntoIterator<Item = &'a Arc<R>>,
    ) -> io::Result<(Vec<Arc<R>>, JournalRotation)> {
        let mut writer = self.writer.lock();
        writer.add_changes(replicas, true);
        writer.write()?;
        let ahead_of_store = std::mem::take(&mut writer.ahead_of_store);
        if writer.count > writer.records_before {
            let number = writer.number + 1;
            let records_before = writer.count;
            let machine_boot = self.machine_boot.clone();
            let header = FileHeader { format: FORMAT, run: self.run, machine_boot, records_before };
            // Without a new file, the next run skips the records that the store already has, even if they stop in the
            // middle of a file.
            if let Some((file, len)) = unless_out_of_files(create_file(&self.dir, number, &header))? {
                writer.file = Arc::new(file);
                writer.len = len;
                writer.number = number;
                writer.records_before = records_before;
            }
        }
        let followed = JournalPosition { boot: self.run, records: writer.count };
        Ok((ahead_of_store, JournalRotation { number: writer.number, followed }))
    }

    /// Waits until the journal has all changes that replicas have handed over. The store must never have a change that
    /// is missing from the journal.
    pub fn wait_for_writer(&self) {
        drop(self.writer.lock());
    }

    /// Removes the files before this rotation, because the store has their contents.
    pub fn remove_before(&self, rotation: JournalRotation) {
        for number in (0..rotation.number).rev() {
            // An earlier rotation removed the files before it.
            if self.dir.remove(&file_name(self.run, number)).is_err() {
                break;
            }
        }
    }
}

/// The checksum includes the record's number, so a misplaced record is invalid.
pub(crate) fn checksum(number: u64, record: &[u8]) -> u64 {
    let mut hash = StableHasher::new();
    hash.write_u64(number);
    hash.write_u64(record.len() as u64);
    hash.write_u64(stable_hash(record));
    hash.finish()
}

/// Returns the new file and its length.
fn create_file(dir: &DataDir, number: u64, header: &FileHeader) -> io::Result<(DataFile, u64)> {
    let file = dir.create(&file_name(header.run, number))?;
    let mut records = RecordBuffer::default();
    records.add(|bytes| bytes.put_slice(&codec::encode(header)));
    // This gives the header the number `u64::MAX`, which `recover` expects and no other record has.
    write_checksums(&mut records.bytes, u64::MAX - 1, checksum);
    file.write_at(&records.bytes, 0)?;
    Ok((file, records.bytes.len() as u64))
}

fn file_name(run: Boot, number: u64) -> String {
    format!("copies.{:x}.{number}.log", run.0)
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

/// Removes the files of all runs except this one.
pub fn remove_except(dir: &DataDir, kept: Option<Boot>) {
    for ((run, _), file) in files(dir) {
        if kept != Some(run)
            && let Err(error) = dir.remove(&file)
        {
            // The next run tries again.
            tracing::debug!(target: LOG_TARGET, file, %error, "old journal not removed");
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
