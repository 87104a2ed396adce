//! Reads the replicas from the segments.
//!
//! | Finding | Result |
//! |---|---|
//! | an invalid record after the last one that an fsync covered | a torn tail: it is truncated, with all that follows |
//! | a record without an fsync is missing, and the [end mark](super::end_mark) counts it | a torn tail, even after a kill |
//! | a changed stamp, or one changed bit in the head of a covered record | nothing is lost |
//! | changed contents of a covered record | its replica is damaged |
//! | a covered record or a segment is missing, or a head is unreadable | all replicas are damaged |
//!
//! Reading continues at the next intact record. A damaged replica is intact again if [later records](super::versions)
//! show that it is missing nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::replication::DiskWrite;

use super::end_mark::End;
use super::records::{self, KEY_LEN, RECORD_HEADER_LEN, Spans, StateRecord};
use super::segments::{self, Manifest, STAMP_LEN, START, SYNCED, read_stamp};
use super::versions::{ReplayOutcome, Version, Versions};
use crate::store::DataDir;

/// Length of a record's head, which is also that of the shortest record.
const HEAD_LEN: usize = RECORD_HEADER_LEN + KEY_LEN;
/// The bytes with which the encoded part of a write begins, and their place in its contents.
const WRITE_MARK: &[u8] = b"tm";
const WRITE_MARK_AT: usize = KEY_LEN + 12;

/// The last state of a replica in the segments.
pub enum Found {
    /// All its writes, merged into one with the whole log.
    Written(Box<(DiskWrite<Bytes>, Option<StateRecord>, Spans)>),
    /// Its last record is a deletion.
    Deleted,
    /// A record that it needs may be lost.
    Damaged,
}

/// Contents of the segments.
#[derive(Default)]
pub struct Replayed {
    /// Each replica that has a record.
    pub replicas: BTreeMap<PartitionId, Found>,
    /// The last whole version of each damaged replica that has one.
    pub remnants: BTreeMap<PartitionId, Version>,
    /// The replicas while the segments are read.
    versions: BTreeMap<PartitionId, Versions>,
    /// If set, it receives the contents of every intact record.
    pub contents: Option<Vec<Bytes>>,
    /// Number of the last record.
    pub records: u64,
    /// Lengths of the segments that were read.
    pub lens: BTreeMap<u64, u64>,
    /// Number of the segment in which the journal continues. If that file exists, nothing in it counts.
    pub next_segment: u64,
    /// True if the tail is one that a killed process cannot leave.
    pub is_torn: bool,
    /// The segments in which the disk has changed or lost something.
    pub damaged: BTreeSet<u64>,
    /// True if records are lost, and it is unknown to which replicas they belonged.
    pub has_gap: bool,
}

struct Segment {
    number: u64,
    /// `None`: the file is missing.
    bytes: Option<Bytes>,
    /// Number of records before it. `None`: it is unknown.
    start: Option<u64>,
    /// Place of the first intact record, if the segment's first stamp is damaged.
    found_at: Option<usize>,
}

/// An intact record behind damage.
struct NextRecord {
    at: usize,
    number: u64,
}

/// Reads all segments, and changes nothing.
pub fn replay(dir: &DataDir, manifest: &Manifest) -> io::Result<Replayed> {
    replay_into(dir, manifest, None)
}

/// As [`replay`], with a value for [`Replayed::contents`].
pub fn replay_into(dir: &DataDir, manifest: &Manifest, contents: Option<Vec<Bytes>>) -> io::Result<Replayed> {
    // This is read first, so that it is never newer than the segments.
    let marked = End::read(dir, manifest)?;
    let mut all = read_segments(dir, manifest)?;
    // The manifest names a new segment only together with all records of the last but two.
    let stamped = all.iter().rev().take(2).filter_map(|segment| last_synced(manifest.salt, segment));
    let synced = stamped.fold(manifest.records.max(marked.synced), u64::max);

    let mut found = Replayed { next_segment: manifest.first, contents, ..Replayed::default() };
    found.records = all.front().and_then(|first| first.start).unwrap_or(0);
    while let Some(Segment { number, bytes, start, found_at }) = all.pop_front() {
        let follows = start == Some(found.records);
        if !follows
            && found.records >= synced
            && all.is_empty()
            && number <= manifest.last
            && let Some(bytes) = &bytes
        {
            found.is_torn |= start.is_some() || !is_truncated_at(bytes, STAMP_LEN);
            break;
        }

        if !follows || (number == manifest.first && found_at > Some(STAMP_LEN)) {
            // A segment whose start is intact is missing nothing itself.
            found.record_gap(if start.is_some() && found_at.is_none() { number - 1 } else { number });
        }
        found.damaged.extend(found_at.map(|_| number));

        found.next_segment = number + 1;
        found.lens.extend(bytes.as_ref().map(|bytes| (number, bytes.len() as u64)));
        if let (Some(bytes), Some(start)) = (bytes, start) {
            found.records = start;
            let end = all.front().and_then(|next| next.start).unwrap_or(u64::MAX);
            found.read_records(
                bytes.slice(found_at.unwrap_or(STAMP_LEN)..),
                manifest.salt,
                number,
                synced,
                end,
            )?;
        }
    }

    found.is_torn |= found.records < marked.written;
    if found.records < synced {
        found.record_gap(found.next_segment.saturating_sub(1));
        found.records = synced;
    }

    for (partition, versions) in std::mem::take(&mut found.versions) {
        if versions.lacks_entries() && found.damaged.is_empty() {
            found.damaged.insert(manifest.first);
        }
        let replica = match versions.finish() {
            ReplayOutcome::Whole(last) => Found::Written(Box::new((last.write, last.state, last.spans))),
            ReplayOutcome::Deleted => Found::Deleted,
            ReplayOutcome::Damaged(remnant) => {
                found.remnants.extend(remnant.map(|remnant| (partition, remnant)));
                Found::Damaged
            }
        };
        found.replicas.insert(partition, replica);
    }
    Ok(found)
}

/// Returns whether the first `len` bytes of a segment are intact records and stamps, which zeros may follow.
pub fn is_intact(dir: &DataDir, salt: u64, segment: u64, len: u64) -> io::Result<bool> {
    let bytes = match dir.read(&segments::file_name(segment)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        bytes => bytes?,
    };
    let check = || {
        let mut number = read_stamp(&bytes, START, salt, segment)?;
        let mut rest = bytes.get(STAMP_LEN..len as usize)?;
        while !is_truncated_at(rest, 1) {
            if read_stamp(rest, SYNCED, salt, segment).is_some() {
                rest.advance(STAMP_LEN);
                continue;
            }
            number += 1;
            let (_, len, checksum) = read_head(rest, salt, number)?;
            let (record, after) = rest[RECORD_HEADER_LEN..].split_at_checked(len)?;
            rest = (segments::contents_checksum(record) == checksum).then_some(after)?;
        }
        Some(())
    };
    Ok(check().is_some())
}

fn read_segments(dir: &DataDir, manifest: &Manifest) -> io::Result<VecDeque<Segment>> {
    let mut all = VecDeque::new();
    // A store that lost its last commits does not know the last segments.
    let numbers: BTreeSet<u64> =
        segments::numbers(dir)?.into_iter().chain(manifest.first..=manifest.last).collect();
    for &number in numbers.range(manifest.first..) {
        let bytes = match dir.read(&segments::file_name(number)) {
            Ok(bytes) => Some(Bytes::from(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let start = bytes.as_ref().and_then(|bytes| read_stamp(bytes, START, manifest.salt, number));
        if number > manifest.last && bytes.as_ref().is_none_or(Bytes::is_empty) {
            continue;
        }
        let mut segment = Segment { number, bytes, start, found_at: None };
        if start.is_none()
            && let Some(first) = find_first_record(manifest.salt, &segment)
        {
            segment.start = Some(first.number - 1);
            segment.found_at = Some(first.at);
        }
        all.push_back(segment);
    }
    Ok(all)
}

impl Replayed {
    /// Reads records up to the number `end` or a torn tail. The disk had those up to `synced`.
    fn read_records(
        &mut self,
        mut bytes: Bytes,
        salt: u64,
        segment: u64,
        synced: u64,
        end: u64,
    ) -> io::Result<()> {
        self.is_torn = false;
        while self.records < end {
            if read_stamp(&bytes, SYNCED, salt, segment).is_some() {
                bytes.advance(STAMP_LEN);
                continue;
            }

            let number = self.records + 1;
            let Some((partition, len, checksum)) = read_head(&bytes, salt, number) else {
                if number <= synced
                    && let Some(len) = self.pass_damage(&bytes, salt, segment)?
                {
                    bytes.advance(len);
                    continue;
                }
                self.is_torn = !is_truncated_at(&bytes, STAMP_LEN);
                break;
            };

            let record_end = RECORD_HEADER_LEN + len;
            match bytes.get(RECORD_HEADER_LEN..record_end) {
                Some(record) if segments::contents_checksum(record) == checksum => {
                    self.add(partition, segment, record)?;
                }
                Some(record) if number <= synced => {
                    self.damaged.insert(segment);
                    // Changed contents change about half of the checksum's bits. If only one bit differs, the checksum
                    // itself has changed.
                    if (segments::contents_checksum(record) ^ checksum).is_power_of_two() {
                        self.add(partition, segment, record)?;
                    } else {
                        self.versions.entry(partition).or_default().handle_loss();
                    }
                }
                _ => {
                    self.is_torn = !is_truncated_at(&bytes, record_end);
                    break;
                }
            }

            bytes.advance(record_end);
            self.records = number;
        }
        Ok(())
    }

    /// `bytes` should begin with the next record, and don't. Returns the place at which reading continues, if there is one.
    fn pass_damage(&mut self, bytes: &[u8], salt: u64, segment: u64) -> io::Result<Option<usize>> {
        let number = self.records + 1;
        self.damaged.insert(segment);
        if let Some((partition, record)) = mend_head(bytes, salt, number) {
            self.add(partition, segment, &record)?;
            self.records = number;
            return Ok(Some(RECORD_HEADER_LEN + record.len()));
        }
        let Some(next) = find_record(bytes, salt, |at| number..=number + (at / HEAD_LEN) as u64) else {
            return Ok(None);
        };
        if next.number > number {
            self.record_gap(segment);
        }
        self.records = next.number - 1;
        Ok(Some(next.at))
    }

    /// Adds the next record.
    fn add(&mut self, partition: PartitionId, segment: u64, record: &[u8]) -> io::Result<()> {
        self.contents.iter_mut().for_each(|all| all.push(Bytes::copy_from_slice(record)));
        let versions = self.versions.entry(partition).or_default();
        if record.len() == KEY_LEN {
            *versions = Versions::default();
            return Ok(());
        }
        // The entries stay in memory for long. As slices they would keep the whole segment there.
        let (_, write, state) = records::decode_write(Bytes::copy_from_slice(record))
            .ok_or_else(|| io::Error::other(format!("another program wrote the replica of {partition}")))?;
        versions.add(self.records + 1, segment, write, state);
        Ok(())
    }

    /// The records that this segment is missing may have changed any replica.
    fn record_gap(&mut self, segment: u64) {
        self.versions.values_mut().for_each(Versions::handle_loss);
        self.damaged.insert(segment);
        self.has_gap = true;
    }
}

/// Returns the partition and the contents of the record with this number, if one changed bit in the head explains both checksums.
fn mend_head(bytes: &[u8], salt: u64, number: u64) -> Option<(PartitionId, Vec<u8>)> {
    (0..8 * HEAD_LEN).find_map(|bit| {
        let mut head = *bytes.first_chunk::<HEAD_LEN>()?;
        head[bit / 8] ^= 1 << (bit % 8);
        let (partition, len, checksum) = read_head(&head, salt, number)?;
        let record = [&head[RECORD_HEADER_LEN..], bytes.get(HEAD_LEN..RECORD_HEADER_LEN + len)?].concat();
        (segments::contents_checksum(&record) == checksum).then_some((partition, record))
    })
}

/// Finds the first intact record of a segment whose start is damaged. A later stamp bounds its number.
fn find_first_record(salt: u64, segment: &Segment) -> Option<NextRecord> {
    let bytes = segment.bytes.as_ref()?;
    let synced = last_synced(salt, segment)?;
    find_record(bytes, salt, |_| synced.saturating_sub((bytes.len() / HEAD_LEN) as u64).max(1)..=synced + 1)
}

/// Finds the first intact record. `numbers` returns those that it can have at a place. The salt tells it from bytes in an entry.
fn find_record(
    bytes: &[u8],
    salt: u64,
    numbers: impl Fn(usize) -> RangeInclusive<u64>,
) -> Option<NextRecord> {
    (0..bytes.len()).find_map(|at| {
        intact_contents(&bytes[at..])?;
        let number = numbers(at).rev().find(|number| read_head(&bytes[at..], salt, *number).is_some())?;
        Some(NextRecord { at, number })
    })
}

/// Returns the contents of the record with which `bytes` begin, if they match their checksum. This needs no salt.
pub fn intact_contents(bytes: &[u8]) -> Option<&[u8]> {
    let (header, rest) = bytes.split_at_checked(RECORD_HEADER_LEN)?;
    let record = rest.get(..u32::from_le_bytes(*header.first_chunk()?) as usize)?;
    let is_likely = record.len() == KEY_LEN || record.get(WRITE_MARK_AT..)?.starts_with(WRITE_MARK);
    (is_likely && header.ends_with(&segments::contents_checksum(record).to_le_bytes())).then_some(record)
}

/// Returns partition, length and checksum of the record with this number, if `bytes` begin with its head.
fn read_head(mut bytes: &[u8], salt: u64, number: u64) -> Option<(PartitionId, usize, u32)> {
    let mut next = || bytes.try_get_u32_le().ok();
    let len = next()? as usize;
    let head = next()?;
    let contents = next()?;
    let key = bytes.get(..KEY_LEN)?;
    if len < KEY_LEN || head != segments::head_checksum(salt, number, len, key) {
        return None;
    }
    Some((records::partition_of(key)?, len, contents))
}

/// The number in the segment's last stamp about an fsync. Damage before it does not hide it.
fn last_synced(salt: u64, segment: &Segment) -> Option<u64> {
    let bytes: &[u8] = segment.bytes.as_ref()?;
    let mut places = (0..bytes.len()).rev().filter(|at| bytes[*at] == SYNCED as u8);
    places.find_map(|at| read_stamp(&bytes[at..], SYNCED, salt, segment.number))
}

/// Returns whether `bytes` are what an interrupted write of `len` bytes leaves behind.
fn is_truncated_at(bytes: &[u8], len: usize) -> bool {
    bytes.get(len - 1..).unwrap_or_default().iter().all(|byte| *byte == 0)
}
