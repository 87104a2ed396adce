//! The journal: changes of replicas that `copies.redb` doesn't have yet. They survive if the process is killed.
//!
//! ```text
//!  changes ─ before anything that depends on them leaves the node ─▶ write(2) ─▶ copies.<run>.<number>.log
//!       └───────── within 50 ms ─▶ copies.redb ─ fsync ─▶ older files of the journal are removed
//! ```
//!
//! In the modes `sync` and `async` a replica acknowledges entries before its disk has them. If the process is killed,
//! the operating system keeps what was written to a file. So the next run finds everything that was acknowledged, and
//! its replicas continue as after a pause. After a power cut the end of the journal may be missing. So the journal
//! counts only on the same boot of the machine, and only if none of its records is missing.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tumen_core::ids::{Boot, PartitionId};
use tumen_core::partitions::replication::DiskWrite;
use tumen_core::wire::{StableHasher, stable_hash};

use super::records::{self, RECORD_HEADER_LEN, RecordBuffer, StateRecord};
use crate::codec;
use crate::partitions::replication::leadership::local_replica::LocalReplica;
use crate::private_files;
use crate::store::{JournalPosition, REPLICAS_FILE_NAME, Store};

/// Format of the records. It rises when a build can't read what another one wrote.
const FORMAT: u32 = 1;
/// Maximum number of bytes of a file's first record.
const FILE_HEADER_LEN_MAX: usize = 4096;
/// A buffer that has grown beyond this size is freed after it is written.
const BUFFER_LEN_MAX: usize = 1 << 20;
/// File in which Linux shows the id of the machine's present boot.
const MACHINE_BOOT_FILE: &str = "/proc/sys/kernel/random/boot_id";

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

/// The journal of this run.
pub(super) struct Journal {
    directory: PathBuf,
    run: Boot,
    machine_boot: String,
    writer: Mutex<JournalWriter>,
}

struct JournalWriter {
    file: File,
    number: u64,
    /// A write failed. No further records are written, because the next run could not read them.
    is_broken: bool,
    /// Number of records in all files.
    count: u64,
    /// Number of records in all files before the present one.
    records_before: u64,
    buffer: RecordBuffer,
    /// Replicas with changes that the journal has and the store lacks.
    ahead_of_store: Vec<Arc<LocalReplica>>,
}

/// A new journal file has begun. The earlier ones can be removed once the store has their contents.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalRotation {
    number: u64,
    /// The part of the journal that the store contains then.
    pub(super) followed: JournalPosition,
}

impl Journal {
    /// Starts the journal of this run. `None`: the machine's boot id is unknown. A journal could not be trusted later,
    /// so a killed process counts as a power cut.
    pub(super) fn create(data_dir: &Path, run: Boot) -> io::Result<Option<Self>> {
        let Some(machine_boot) = machine_boot() else { return Ok(None) };
        let file = create_file(
            data_dir,
            0,
            &FileHeader { format: FORMAT, run, machine_boot: machine_boot.clone(), records_before: 0 },
        )?;
        let writer = JournalWriter {
            file,
            number: 0,
            is_broken: false,
            count: 0,
            records_before: 0,
            buffer: RecordBuffer::default(),
            ahead_of_store: Vec::new(),
        };
        Ok(Some(Self { directory: data_dir.to_owned(), run, machine_boot, writer: Mutex::new(writer) }))
    }

    /// Writes the changes of these replicas with one system call. After `Ok` they survive a killed process.
    pub(super) fn write_changes<'a>(
        &self,
        replicas: impl IntoIterator<Item = &'a Arc<LocalReplica>>,
    ) -> io::Result<()> {
        let mut writer = self.lock();
        writer.add_changes(replicas, false);
        writer.write()
    }

    /// Like [`Self::write_changes`], for replicas whose changes go to the store next. It then starts a new file, and
    /// returns the replicas that the store must receive before the earlier files can be removed.
    pub(super) fn rotate<'a>(
        &self,
        replicas: impl IntoIterator<Item = &'a Arc<LocalReplica>>,
    ) -> io::Result<(Vec<Arc<LocalReplica>>, JournalRotation)> {
        let mut writer = self.lock();
        writer.add_changes(replicas, true);
        writer.write()?;
        let ahead_of_store = std::mem::take(&mut writer.ahead_of_store);
        if writer.count > writer.records_before {
            let (number, records_before) = (writer.number + 1, writer.count);
            let header = FileHeader {
                format: FORMAT,
                run: self.run,
                machine_boot: self.machine_boot.clone(),
                records_before,
            };
            match create_file(&self.directory, number, &header) {
                Ok(file) => {
                    (writer.file, writer.number, writer.records_before) = (file, number, records_before);
                }
                // The next run skips the records that the store has, wherever in a file they end.
                Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
                    tracing::warn!(%error, "journal continues in its present file, raise the limit of open files");
                }
                Err(error) => return Err(error),
            }
        }
        let followed = JournalPosition { boot: self.run, records: writer.count };
        Ok((ahead_of_store, JournalRotation { number: writer.number, followed }))
    }

    /// Waits until the journal has all changes that replicas have handed over. The store must never have a change that
    /// the journal lacks.
    pub(super) fn wait_for_writer(&self) {
        drop(self.lock());
    }

    /// Removes the files before this rotation, because the store has their contents.
    pub(super) fn remove_before(&self, rotation: JournalRotation) {
        for number in (0..rotation.number).rev() {
            // An earlier rotation removed the files before it.
            if fs::remove_file(self.directory.join(file_name(self.run, number))).is_err() {
                break;
            }
        }
    }

    /// Removes all files. The store has their contents and was closed in good order.
    pub(super) fn remove_all(&self) {
        let _writer = self.lock();
        remove_others(&self.directory, None);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, JournalWriter> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl JournalWriter {
    fn add_changes<'a>(
        &mut self,
        replicas: impl IntoIterator<Item = &'a Arc<LocalReplica>>,
        is_saved_next: bool,
    ) {
        for replica in replicas {
            if replica.write_to_journal(&mut self.buffer, is_saved_next) {
                self.ahead_of_store.push(Arc::clone(replica));
            }
        }
    }

    fn write(&mut self) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::other("an earlier write of the replica journal failed"));
        }
        let records = std::mem::take(&mut self.buffer.count);
        if records == 0 {
            return Ok(());
        }
        write_checksums(&mut self.buffer.bytes, self.count);
        let result = self.file.write_all(&self.buffer.bytes);
        self.buffer.bytes.clear();
        if self.buffer.bytes.capacity() > BUFFER_LEN_MAX {
            self.buffer.bytes = BytesMut::new();
        }
        self.count += records;
        self.is_broken = result.is_err();
        result
    }
}

/// Writes the checksum into each record. `number` is that of the record before the first one.
fn write_checksums(mut records: &mut [u8], mut number: u64) {
    while let Some((head, rest)) = records.split_at_mut_checked(RECORD_HEADER_LEN) {
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let (record, rest) = rest.split_at_mut(len);
        number += 1;
        head[4..].copy_from_slice(&checksum(number, record).to_le_bytes());
        records = rest;
    }
}

/// The checksum includes the record's number, so a misplaced record is invalid.
fn checksum(number: u64, record: &[u8]) -> u64 {
    let mut hash = StableHasher::new();
    hash.write_u64(number);
    hash.write_u64(record.len() as u64);
    hash.write_u64(stable_hash(record));
    hash.finish()
}

fn create_file(directory: &Path, number: u64, header: &FileHeader) -> io::Result<File> {
    let path = directory.join(file_name(header.run, number));
    let mut file = private_files::create(&path)?;
    let mut records = RecordBuffer::default();
    records.add(|bytes| bytes.put_slice(&codec::encode(header)));
    write_checksums(&mut records.bytes, u64::MAX - 1);
    file.write_all(&records.bytes)?;
    Ok(file)
}

fn file_name(run: Boot, number: u64) -> String {
    format!("copies.{:x}.{number}.log", run.0)
}

/// Run and number of a journal file.
fn parse_file_name(path: &Path) -> Option<(Boot, u64)> {
    let name = path.file_name()?.to_str()?.strip_prefix("copies.")?.strip_suffix(".log")?;
    let (run, number) = name.split_once('.')?;
    Some((Boot(u64::from_str_radix(run, 16).ok()?), number.parse().ok()?))
}

/// The machine's boot id, if the system provides one.
fn machine_boot() -> Option<String> {
    let id = fs::read_to_string(MACHINE_BOOT_FILE).ok()?.trim().to_owned();
    (!id.is_empty() && id.len() <= 64).then_some(id)
}

/// All journal files, by run and number.
fn files(directory: &Path) -> BTreeMap<(Boot, u64), PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((parse_file_name(&entry.path())?, entry.path()))).collect()
}

/// Removes the journals of all runs except the present one.
pub(super) fn remove_others(directory: &Path, present: Option<&Journal>) {
    for ((run, _), path) in files(directory) {
        if present.is_none_or(|journal| journal.run != run)
            && let Err(error) = fs::remove_file(&path)
        {
            // The file belongs to a run whose journal is no longer needed.
            tracing::debug!(file = %path.display(), %error, "old journal not removed");
        }
    }
}

/// Changes that the journal has and the store lacks.
pub(super) type MissingWrites = BTreeMap<PartitionId, (DiskWrite<Bytes>, Option<StateRecord>)>;

/// Reads the changes that the previous run wrote to its journal and that the store lacks. The error says why the
/// journal can't be trusted. Acknowledged entries may then be missing.
pub(super) fn recover(data_dir: &Path, store: &Store) -> Result<MissingWrites, String> {
    let followed = store.journal_position().ok_or("the program that ran last kept none")?;
    let machine_boot = machine_boot().ok_or("the system provides no boot id")?;
    let files: Vec<PathBuf> = files(data_dir)
        .into_iter()
        .filter(|((run, _), _)| *run == followed.boot)
        .map(|(_, path)| path)
        .collect();
    let (mut missing, mut count) = (MissingWrites::new(), None);
    for (at, path) in files.iter().enumerate() {
        let mut bytes = Bytes::from(fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?);
        let is_last = at + 1 == files.len();
        let header = match take_record(&mut bytes, u64::MAX)? {
            Some(header) => header,
            // The process was killed while it started this file.
            None if is_last && count.is_some() => break,
            None => return Err(format!("{} has no header", path.display())),
        };
        let header: FileHeader = codec::decode(&header, FILE_HEADER_LEN_MAX)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        if header.format != FORMAT || header.run != followed.boot {
            return Err(format!("{} was written by another program", path.display()));
        }
        if header.machine_boot != machine_boot {
            return Err("the machine has restarted since".to_owned());
        }
        let mut number = header.records_before;
        if number > count.unwrap_or(followed.records) || count.is_some_and(|count| count != number) {
            return Err("part of the journal is missing".to_owned());
        }
        while let Some(record) = take_record(&mut bytes, number + 1)? {
            number += 1;
            if number > followed.records {
                add_record(&mut missing, record).ok_or_else(|| format!("record {number} cannot be read"))?;
            }
        }
        if !bytes.is_empty() && !is_last {
            return Err(format!("{} is truncated", path.display()));
        }
        count = Some(number);
    }
    if count.is_none_or(|count| count < followed.records) {
        return Err(format!("part of the journal is missing beside {REPLICAS_FILE_NAME}"));
    }
    Ok(missing)
}

fn add_record(missing: &mut MissingWrites, record: Bytes) -> Option<()> {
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
fn take_record(bytes: &mut Bytes, number: u64) -> Result<Option<Bytes>, String> {
    if bytes.len() < RECORD_HEADER_LEN {
        return Ok(None);
    }
    let mut head = bytes.slice(..RECORD_HEADER_LEN);
    let (len, sum) = (head.get_u32_le() as usize, head.get_u64_le());
    if bytes.len() - RECORD_HEADER_LEN < len {
        return Ok(None);
    }
    bytes.advance(RECORD_HEADER_LEN);
    let record = bytes.split_to(len);
    if checksum(number, &record) == sum {
        Ok(Some(record))
    } else {
        Err(format!("record {number} was changed"))
    }
}

#[cfg(test)]
mod tests;
