//! The journal's files. They are the only place of the replicas' logs.
//!
//! ```text
//!  copies.<number>.segment:   start │ record │ record │ synced │ record │ synced │ zeros
//!  record:                    length │ checksum of number, length and partition │ checksum of contents │ contents
//!  start, synced (stamps):    kind │ checksum │ number of records before this segment, or on disk
//! ```
//!
//! After each fsync, a *stamp* in the segment records how far the journal is durable. The [`Manifest`] in `copies.redb`
//! follows within a second. Both let a reader tell a torn tail, which a power failure leaves, from damage. Small writes
//! overwrite preallocated zeros, so that their fsync changes no metadata.

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use tumen_base::{clock, codec};
use tumen_core::partitions::replication::WriteNumber;
use tumen_core::sorting::CollectOrdered;
use tumen_core::wire::stable_hash;

use super::end_mark::EndMark;
use super::fsyncs::Fsyncs;
use super::records::{KEY_LEN, RecordBuffer};
use super::{Journal, JournalWriter, Journaled, unless_out_of_files, write_checksums};
use crate::store::write_counters::WriteCounters;
use crate::store::{Batch, DataDir, DataFile, FailedSync, Keyspace, Store, StoreError};

/// Key of the [`Manifest`] in the store.
pub const MANIFEST_KEY: &[u8] = b"segments";
pub(super) const STAMP_LEN: usize = 20;
/// Kinds of stamps, in the place of a record's length.
pub(super) const START: u32 = u32::MAX;
pub(super) const SYNCED: u32 = u32::MAX - 1;
/// Only the [end mark](super::end_mark) has this kind.
pub(super) const WRITTEN: u32 = u32::MAX - 2;
/// An fsync of fewer bytes than this is small.
const SMALL_LEN: u64 = 32 << 10;
/// The zeros that are written ahead at a time.
static ZEROS: [u8; 256 << 10] = [0; 256 << 10];

/// The store's record about the segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Random part of all checksums, so that no entry's bytes pass for a record or a stamp.
    pub salt: u64,
    /// Number of the first segment. All up to the last one must exist.
    pub first: u64,
    /// Number of the last segment.
    pub last: u64,
    /// Number of a record that the disk certainly has, with all earlier ones.
    pub records: u64,
    /// The boot of the machine during which the segments have everything that was acknowledged. Empty: none.
    pub machine_boot: String,
    /// True while a replica without a record in the segments is still in the store, as in formats 1 and 2.
    pub is_migrating: bool,
}

impl Manifest {
    /// `None`: the store is new, or has format 1 or 2.
    pub fn read(store: &Store) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = store.read(Keyspace::Node, MANIFEST_KEY)? else { return Ok(None) };
        codec::decode(&bytes, 4096).map(Some).map_err(|error| StoreError::Damaged {
            path: store.path().map(Into::into).unwrap_or_default(),
            reason: format!("list of segments: {error}"),
        })
    }

    /// Adds it to a batch for the store.
    pub fn put(&self, batch: Batch) -> Batch {
        batch.put(Keyspace::Node, MANIFEST_KEY, codec::encode(self))
    }
}

/// The writer's state for segments.
#[derive(Default)]
pub(super) struct Segments {
    salt: u64,
    /// Lengths of the segments before the present one.
    earlier: BTreeMap<u64, u64>,
    /// The segment before the present one, until an fsync has covered its end.
    pub(super) unsynced: Option<Arc<DataFile>>,
    /// The present segment, opened once more for a second fsync. `None` if no further file could be opened.
    pub(super) second_file: Option<Arc<DataFile>>,
    /// Length of the present segment at the last fsync.
    synced_len: u64,
    /// End of the zeros in the present segment.
    zeroed_len: u64,
}

impl Segments {
    #[inline]
    pub(super) fn checksum(&self, number: u64, record: &[u8]) -> u64 {
        checksum(self.salt, number, record)
    }
}

/// The replicas in one fsync, each with its last write.
pub type SyncedWrites<R> = Vec<(Arc<R>, WriteNumber)>;

impl<R: Journaled> Journal<R> {
    /// Starts the journal of this run in an empty segment, the last one of the manifest. The disk must have `records`
    /// records, in the segments with these lengths.
    pub fn with_segments(
        dir: DataDir,
        manifest: &Manifest,
        file: DataFile,
        records: u64,
        earlier: BTreeMap<u64, u64>,
    ) -> io::Result<Self> {
        let mut writer = JournalWriter {
            file: Arc::new(file),
            number: 0,
            len: 0,
            is_broken: false,
            count: records,
            buffer: RecordBuffer::default(),
            segments: Segments::default(),
            fsyncs: Fsyncs::after(records),
            end_mark: EndMark::default(),
        };
        writer.begin_segment(&dir, manifest, earlier, None)?;
        Ok(Self {
            machine_boot: dir.machine_boot().unwrap_or_default(),
            dir,
            writer: Mutex::new(writer),
            fsync_ended: Condvar::new(),
            slow_count: AtomicU32::new(0),
            synced: AtomicU64::new(records),
            activity: WriteCounters::default(),
            replicas: PhantomData,
        })
    }

    /// Creates the file for [`Self::continue_in`]. `None`: no further file can be opened now.
    pub fn prepare_segment(&self, number: u64) -> io::Result<Option<DataFile>> {
        unless_out_of_files(create(&self.dir, number))
    }

    /// Continues in an empty segment, the last one of the manifest. An fsync must have covered the segment before the
    /// present one.
    pub fn continue_in(&self, manifest: &Manifest, file: DataFile) -> io::Result<()> {
        let mut writer = self.writer.lock();
        // Replicas have noted the present segment as the place of the buffered records.
        writer.write()?;
        let previous = std::mem::replace(&mut writer.file, Arc::new(file));
        let mut earlier = std::mem::take(&mut writer.segments.earlier);
        earlier.insert(writer.number, writer.len);
        writer.begin_segment(&self.dir, manifest, earlier, Some(previous))
    }

    /// Writes the changes of these replicas with one append, and waits for one fsync.
    pub fn save(&self, replicas: Vec<Arc<R>>) -> io::Result<SyncedWrites<R>> {
        let mut writer = self.writer.lock();
        let mut writes = Vec::with_capacity(replicas.len());
        for replica in replicas {
            writes.extend(replica.write_for_sync(&mut writer.buffer).map(|ticket| (replica, ticket)));
            // Many replicas may write their whole logs at the same time, and the buffer is a second copy of those.
            if writer.buffer.bytes.len() > super::BUFFER_LEN_MAX {
                writer.write()?;
            }
        }
        // `sync` takes this lock itself.
        drop(writer);
        self.sync().map(|()| writes)
    }

    /// Writes the records that `add` adds. It runs under the journal's lock.
    pub fn write_with(&self, add: impl FnOnce(&mut RecordBuffer)) -> io::Result<()> {
        let mut writer = self.writer.lock();
        add(&mut writer.buffer);
        writer.write()
    }

    /// Number of the last record in a segment that the disk has.
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::SeqCst)
    }

    /// Returns whether [`Self::sync`] has anything to do.
    pub fn needs_sync(&self) -> bool {
        let writer = self.writer.lock();
        writer.count + writer.buffer.count > self.synced() || writer.segments.unsynced.is_some()
    }

    /// Number of bytes in the present segment.
    pub fn present_len(&self) -> u64 {
        self.writer.lock().len
    }

    /// Lengths of all segments, by number.
    pub fn segment_lens(&self) -> BTreeMap<u64, u64> {
        let writer = self.writer.lock();
        writer
            .segments
            .earlier
            .iter()
            .map(|(number, len)| (*number, *len))
            .chain([(writer.number, writer.len)])
            .collect_map()
    }

    /// Removes the segments before this one.
    pub fn free_before(&self, first: u64) {
        let mut writer = self.writer.lock();
        let kept = writer.segments.earlier.split_off(&first);
        let freed = std::mem::replace(&mut writer.segments.earlier, kept);
        // Appends must not wait for the removal of files.
        drop(writer);
        freed.into_keys().for_each(|number| free(&self.dir, number));
    }

    /// Copies the segments into another directory. None may be freed during the copy.
    pub fn copy_segments(&self, to: &DataDir) -> io::Result<()> {
        for (number, len) in self.segment_lens() {
            let bytes = self.dir.read(&file_name(number))?;
            let copy = to.create(&file_name(number))?;
            // Replicas keep appending, so the bytes behind `len` may end within a record.
            copy.write_at(&bytes[..bytes.len().min(len as usize)], 0)?;
            copy.sync()?;
        }
        to.sync()
    }
}

impl JournalWriter {
    /// Writes zeros ahead of the records, if the next fsync is small.
    pub(super) fn prepare_fsync(&mut self) {
        let Self { file, len, segments, .. } = self;
        if *len - segments.synced_len < SMALL_LEN && segments.zeroed_len < *len + SMALL_LEN {
            // The zeros are written under the lock. Otherwise they could overwrite a record that is appended
            // concurrently.
            let from = segments.zeroed_len.max(*len);
            // On a full disk the write of a later record fails too.
            drop(file.write_at(&ZEROS, from));
            segments.zeroed_len = from + ZEROS.len() as u64;
        }
        segments.synced_len = *len;
    }

    /// Returns the stamp for an fsync of this many records. A stamp is valid only in the segment that it names.
    pub(super) fn synced_stamp(&self, count: u64) -> [u8; STAMP_LEN] {
        stamp(SYNCED, self.segments.salt, self.number, count)
    }

    /// The present file is the empty last segment of the manifest.
    fn begin_segment(
        &mut self,
        dir: &DataDir,
        manifest: &Manifest,
        earlier: BTreeMap<u64, u64>,
        unsynced: Option<Arc<DataFile>>,
    ) -> io::Result<()> {
        let salt = manifest.salt;
        let number = manifest.last;
        self.number = number;
        self.len = 0;
        self.buffer.segment = number;
        // It is opened before the first write, so that it gets all errors.
        let second_file = dir.open_again(&file_name(number), &self.file).ok().map(Arc::new);
        self.segments = Segments { salt, earlier, unsynced, second_file, synced_len: 0, zeroed_len: 0 };
        self.end_mark.begin_segment(dir, manifest);
        self.append(&stamp(START, salt, number, self.count))
    }
}

/// Creates an empty segment that survives a power cut.
pub fn create(dir: &DataDir, number: u64) -> io::Result<DataFile> {
    let file = dir.create(&file_name(number))?;
    // The file may have had a torn tail of the last run, which a power cut must not bring back.
    file.sync()?;
    dir.sync().map(|()| file)
}

/// Writes a whole journal with these records into another directory, and returns its manifest.
pub fn write_only_segment(dir: &DataDir, records: RecordBuffer) -> io::Result<Manifest> {
    let RecordBuffer { mut bytes, count, .. } = records;
    let salt = clock::random_u64();
    write_checksums(&mut bytes, 0, |number, record| checksum(salt, number, record));
    bytes.extend_from_slice(&stamp(SYNCED, salt, 1, count));
    let file = dir.create(&file_name(1))?;
    file.write_at(&stamp(START, salt, 1, 0), 0)?;
    file.write_at(&bytes, STAMP_LEN as u64)?;
    file.sync()?;
    Ok(Manifest { salt, first: 1, last: 1, records: count, machine_boot: String::new(), is_migrating: false })
}

/// The mark of a failed fsync of any segment.
pub fn failed_sync(dir: &DataDir) -> FailedSync<'_> {
    FailedSync::of(dir, "journal")
}

/// Removes a segment.
pub fn free(dir: &DataDir, number: u64) {
    let file = file_name(number);
    if let Err(error) = dir.remove(&file) {
        // The next run tries again.
        tracing::debug!(file, %error, "old segment not removed");
    }
}

/// Numbers of all segments in the directory.
pub fn numbers(dir: &DataDir) -> io::Result<Vec<u64>> {
    let number = |name: &String| name.strip_prefix("copies.")?.strip_suffix(".segment")?.parse().ok();
    Ok(dir.names()?.iter().filter_map(number).collect())
}

/// Name of a segment's file.
pub fn file_name(number: u64) -> String {
    format!("copies.{number}.segment")
}

pub(super) fn stamp(kind: u32, salt: u64, segment: u64, records: u64) -> [u8; STAMP_LEN] {
    let mut stamp = [0; STAMP_LEN];
    stamp[..4].copy_from_slice(&kind.to_le_bytes());
    stamp[4..12].copy_from_slice(&hash([salt, segment, kind.into(), records]).to_le_bytes());
    stamp[12..].copy_from_slice(&records.to_le_bytes());
    stamp
}

/// Returns the number in a stamp of this kind, if `bytes` begin with one.
pub(super) fn read_stamp(bytes: &[u8], kind: u32, salt: u64, segment: u64) -> Option<u64> {
    let stamp = bytes.first_chunk::<STAMP_LEN>().filter(|stamp| stamp.starts_with(&kind.to_le_bytes()))?;
    let records = u64::from_le_bytes(*stamp.last_chunk()?);
    (*stamp == self::stamp(kind, salt, segment, records)).then_some(records)
}

#[inline]
fn checksum(salt: u64, number: u64, record: &[u8]) -> u64 {
    let head = head_checksum(salt, number, record.len(), &record[..KEY_LEN]);
    u64::from(head) | u64::from(contents_checksum(record)) << 32
}

/// This checksum is apart from that of the contents, so that changed contents cost only their replica.
pub(super) fn head_checksum(salt: u64, number: u64, len: usize, key: &[u8]) -> u32 {
    let key = key.iter().fold(0, |key, byte| key << 8 | u64::from(*byte));
    hash([salt, number, len as u64, key]) as u32
}

pub(super) fn contents_checksum(record: &[u8]) -> u32 {
    stable_hash(record) as u32
}

fn hash(numbers: [u64; 4]) -> u64 {
    stable_hash(numbers.map(u64::to_le_bytes).as_flattened())
}
