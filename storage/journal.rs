//! The journal: the write-ahead log that all replicas on this node share, as one sequence of checksummed records.
//!
//! ```text
//!  changes ─ before anything that depends on them leaves the node ─▶ write(2) ─▶ the present file
//! ```
//!
//! If the process is killed, the operating system keeps what was written to a file, so replicas continue as after a pause.
//! A change is on disk once its [segment](segments) is fsynced. [`replay`] reads the segments.

pub mod end_mark;
mod fsyncs;
pub mod records;
pub mod replay;
pub mod segments;
#[cfg(test)]
pub(crate) mod test_replica;
mod versions;

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64};

use bytes::BytesMut;
use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;
use tumen_base::task;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::replication::WriteNumber;
use tumen_core::storage::Writes;

use self::end_mark::EndMark;
use self::fsyncs::Fsyncs;
use self::records::{RECORD_HEADER_LEN, RecordBuffer};
use self::segments::Segments;
use crate::store::write_counters::WriteCounters;
use crate::store::{DataDir, DataFile, StoreError};

/// A buffer that has grown beyond this size is freed after it is written.
const BUFFER_LEN_MAX: usize = 1 << 20;

/// A replica whose changes go into the journal. The journal calls it under its own lock, so nobody may use the journal
/// while holding a replica's lock.
pub trait Journaled: Send + Sync + 'static {
    /// Adds the replica's changes if it acknowledges before its disk has them.
    fn write_to_journal(&self, journal: &mut RecordBuffer);

    /// Adds the replica's changes to a segment. Returns the last write that the next fsync brings to the disk.
    fn write_for_sync(&self, journal: &mut RecordBuffer) -> Option<WriteNumber>;
}

/// The journal of this run.
pub struct Journal<R> {
    /// The directory of its files.
    pub dir: DataDir,
    /// Boot id of the machine. Empty if it is unknown; a killed process then counts as a power cut.
    pub machine_boot: String,
    pub(crate) writer: Mutex<JournalWriter>,
    /// Notified, with the lock of `writer`, when an fsync has ended.
    fsync_ended: Condvar,
    /// Number of slow fsyncs in a row.
    slow_count: AtomicU32,
    /// Number of the last record in a segment that the disk has.
    synced: AtomicU64,
    activity: WriteCounters,
    replicas: PhantomData<R>,
}

pub(crate) struct JournalWriter {
    pub(crate) file: Arc<DataFile>,
    pub(crate) number: u64,
    /// Number of bytes in the present file.
    pub(crate) len: u64,
    /// A write or an fsync failed. No further records are written, because the next run could not read them.
    is_broken: bool,
    /// Number of records in all files.
    pub(crate) count: u64,
    buffer: RecordBuffer,
    segments: Segments,
    fsyncs: Fsyncs,
    end_mark: EndMark,
}

impl<R: Journaled> Journal<R> {
    /// Writes the changes of these replicas with one append. After `Ok` they survive a killed process. Replicas that
    /// acknowledge only after an fsync are left to the next batch.
    pub fn write_changes<'a>(&self, replicas: impl IntoIterator<Item = &'a Arc<R>>) -> io::Result<()> {
        // Taking and appending changes under one lock keeps the records of each replica in order.
        let mut writer = self.writer.lock();
        for replica in replicas {
            replica.write_to_journal(&mut writer.buffer);
        }
        writer.write()?;
        // The end mark is written after the records. Otherwise a kill in between would look like a lost tail (K5).
        let records = writer.count;
        writer.end_mark.mark_written(records);
        Ok(())
    }

    /// Records that a replica was deleted. The record is written before those of the partition's next replica.
    pub fn add_deletion(&self, partition: PartitionId) {
        self.writer.lock().buffer.add(|bytes| records::encode_deletion(bytes, partition));
    }

    /// Progress of the fsyncs. It never waits for the disk.
    pub fn writes(&self) -> Writes {
        self.activity.writes()
    }

    /// Runs a job that waits for the disk, without blocking the runtime.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let result = if let DataDir::Simulated(disk) = &self.dir {
            let _running = self.activity.begin();
            disk.working().await;
            job(self)
        } else {
            let journal = Arc::clone(self);
            let running = task::spawn_blocking_io(move || {
                let _running = journal.activity.begin();
                job(&journal)
            });
            running.await.unwrap_or_else(|ended| Err(io::Error::other(ended)))
        };
        result.map_err(|error| self.error(&error))
    }

    /// The error that a node reports for a failed write.
    pub fn error(&self, error: &io::Error) -> StoreError {
        let path = self.dir.path_of("");
        StoreError::Failed { path, reason: format!("the journal in it cannot be written: {error}") }
    }
}

impl JournalWriter {
    fn check_intact(&self) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::other("an earlier write of the replica journal failed"));
        }
        Ok(())
    }

    pub(crate) fn write(&mut self) -> io::Result<()> {
        self.check_intact()?;
        let records = std::mem::take(&mut self.buffer.count);
        if records == 0 {
            return Ok(());
        }
        let mut bytes = std::mem::take(&mut self.buffer.bytes);
        write_checksums(&mut bytes, self.count, |number, it| self.segments.checksum(number, it));
        let result = self.append(&bytes);
        bytes.clear();
        self.buffer.bytes = if bytes.capacity() > BUFFER_LEN_MAX { BytesMut::new() } else { bytes };
        self.count += records;
        result
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let result = self.file.write_at(bytes, self.len);
        self.len += bytes.len() as u64;
        self.is_broken |= result.is_err();
        result
    }
}

/// Writes the checksum into each record. `number` is that of the record before the first one.
pub(crate) fn write_checksums(mut records: &mut [u8], mut number: u64, checksum: impl Fn(u64, &[u8]) -> u64) {
    while let Some((head, rest)) = records.split_at_mut_checked(RECORD_HEADER_LEN) {
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let (record, rest) = rest.split_at_mut(len);
        number += 1;
        head[4..].copy_from_slice(&checksum(number, record).to_le_bytes());
        records = rest;
    }
}

/// Returns `None` if no further file can be opened now. The journal then continues in its present file.
pub(crate) fn unless_out_of_files<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
            tracing::warn!(%error, "journal cannot open a new file and continues in its current one; raise the limit of open files");
            Ok(None)
        }
        result => result.map(Some),
    }
}
