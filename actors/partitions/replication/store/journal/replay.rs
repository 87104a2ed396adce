//! Reads the replicas from the segments.
//!
//! | Finding | Result |
//! |---|---|
//! | an invalid record after the last one that an fsync covered | a torn tail: it is cut, with all that follows |
//! | changed contents of a covered record | its replica is damaged |
//! | a covered record or a segment is missing, or a head is changed | all replicas are damaged |
//!
//! A damaged replica is intact again if later records have its whole log.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use bytes::{Buf, Bytes};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::replication::DiskWrite;

use super::segments::{self, Manifest, STAMP_LEN, START, SYNCED};
use crate::partitions::replication::store::records::{self, KEY_LEN, RECORD_HEADER_LEN, Spans, StateRecord};
use crate::store::DataDir;

/// The last state of a replica in the segments.
pub(in super::super) enum Found {
    /// All its writes, merged into one with the whole log.
    Written(Box<(DiskWrite<Bytes>, Option<StateRecord>, Spans)>),
    Deleted,
    Damaged,
}

/// Contents of the segments.
#[derive(Default)]
pub(in super::super) struct Replayed {
    pub(in super::super) replicas: BTreeMap<PartitionId, Found>,
    /// Number of the last record.
    pub(in super::super) records: u64,
    /// Lengths of the segments that were read.
    pub(in super::super) lens: BTreeMap<u64, u64>,
    /// Number of the segment in which the journal continues. If that file exists, nothing in it counts.
    pub(in super::super) next_segment: u64,
    /// True if the tail is one that a killed process cannot leave.
    pub(in super::super) is_torn: bool,
    /// True if the disk has changed or lost a record.
    pub(in super::super) is_damaged: bool,
    /// True if it is unknown to which replicas such records belonged.
    pub(in super::super) has_gap: bool,
}

struct Segment {
    number: u64,
    /// `None`: the file is missing.
    bytes: Option<Bytes>,
    /// Number of records before it. `None`: it has no valid start.
    start: Option<u64>,
}

/// Reads all segments, and changes nothing.
pub(in super::super) fn replay(dir: &DataDir, manifest: &Manifest) -> io::Result<Replayed> {
    let mut all = read_segments(dir, manifest)?;
    // The manifest names a new segment only together with all records of the last but two.
    let stamped = all.iter().rev().take(2).filter_map(|segment| last_synced(manifest.salt, segment));
    let synced = stamped.fold(manifest.records, u64::max);
    let mut found = Replayed { next_segment: manifest.first, ..Replayed::default() };
    found.records = all.front().and_then(|first| first.start).unwrap_or(0);
    while let Some(Segment { number, bytes, start }) = all.pop_front() {
        let follows = start == Some(found.records);
        if !follows
            && found.records >= synced
            && all.is_empty()
            && let Some(bytes) = &bytes
        {
            found.is_torn |= start.is_some() || !is_cut_at(bytes, STAMP_LEN);
            break;
        }
        if !follows {
            found.record_gap();
        }
        found.next_segment = number + 1;
        found.lens.extend(bytes.as_ref().map(|bytes| (number, bytes.len() as u64)));
        if let (Some(bytes), Some(start)) = (bytes, start) {
            found.records = start;
            let end = all.front().and_then(|next| next.start).unwrap_or(u64::MAX);
            found.read_records(bytes.slice(STAMP_LEN..), (manifest.salt, number), (synced, end))?;
        }
    }
    if found.records < synced {
        found.record_gap();
        found.records = synced;
    }
    for replica in found.replicas.values_mut() {
        if matches!(replica, Found::Written(all) if all.0.truncate_after != all.0.start.sequence) {
            (*replica, found.is_damaged) = (Found::Damaged, true);
        }
    }
    Ok(found)
}

fn read_segments(dir: &DataDir, manifest: &Manifest) -> io::Result<VecDeque<Segment>> {
    let mut all = VecDeque::new();
    for number in manifest.first.. {
        let bytes = match dir.read(&segments::file_name(number)) {
            Ok(bytes) => Some(Bytes::from(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        let start = bytes.as_ref().and_then(|bytes| read_stamp(bytes, START, (manifest.salt, number)));
        // A store that lost its last commit may not know the last segment.
        if number > manifest.last && start.is_none() {
            break;
        }
        all.push_back(Segment { number, bytes, start });
    }
    Ok(all)
}

impl Replayed {
    /// Reads records up to the number `end` or the first invalid one. The disk had those up to `synced`.
    fn read_records(
        &mut self,
        mut bytes: Bytes,
        segment: (u64, u64),
        (synced, end): (u64, u64),
    ) -> io::Result<()> {
        self.is_torn = false;
        while self.records < end {
            if read_stamp(&bytes, SYNCED, segment).is_some() {
                bytes.advance(STAMP_LEN);
                continue;
            }
            let number = self.records + 1;
            let Some((partition, len, checksum)) = read_head(&bytes, segment.0, number) else {
                self.is_torn = !is_cut_at(&bytes, STAMP_LEN);
                break;
            };
            let record_end = RECORD_HEADER_LEN + len;
            match bytes.get(RECORD_HEADER_LEN..record_end) {
                Some(record) if segments::contents_checksum(record) == checksum => {
                    self.add(partition, segment.1, record)?;
                }
                Some(_) if number <= synced => {
                    self.replicas.insert(partition, Found::Damaged);
                    self.is_damaged = true;
                }
                _ => {
                    self.is_torn = !is_cut_at(&bytes, record_end);
                    break;
                }
            }
            bytes.advance(record_end);
            self.records = number;
        }
        Ok(())
    }

    fn add(&mut self, partition: PartitionId, segment: u64, record: &[u8]) -> io::Result<()> {
        let replica = self.replicas.entry(partition).or_insert(Found::Deleted);
        if record.len() == KEY_LEN {
            *replica = Found::Deleted;
            return Ok(());
        }
        // The entries stay in memory for long. As slices they would keep the whole segment there.
        let (_, write, state) = records::decode_write(Bytes::copy_from_slice(record))
            .ok_or_else(|| io::Error::other(format!("another program wrote the replica of {partition}")))?;
        let Found::Written(earlier) = replica else {
            let mut spans = Spans::default();
            spans.add(segment, &write);
            *replica = Found::Written(Box::new((write, state, spans)));
            return Ok(());
        };
        let (all, named_state, spans) = &mut **earlier;
        spans.add(segment, &write);
        *named_state = state;
        records::merge_writes(all, write);
        let cut = all.start.sequence.saturating_sub(all.truncate_after).min(all.entries.len() as u64);
        all.entries.drain(..cut as usize);
        all.truncate_after += cut;
        Ok(())
    }

    /// The missing records may have changed any replica.
    fn record_gap(&mut self) {
        self.replicas.values_mut().for_each(|replica| *replica = Found::Damaged);
        (self.is_damaged, self.has_gap) = (true, true);
    }
}

/// Returns partition, length and checksum of the record with this number, if `bytes` begin with its head.
fn read_head(mut bytes: &[u8], salt: u64, number: u64) -> Option<(PartitionId, usize, u32)> {
    let mut next = || bytes.try_get_u32_le().ok();
    let (len, head, contents) = (next()? as usize, next()?, next()?);
    let key = bytes.get(..KEY_LEN)?;
    (len >= KEY_LEN && head == segments::head_checksum(salt, number, len, key)).then_some(())?;
    Some((records::partition_of(key)?, len, contents))
}

/// Returns the number in a stamp of this kind, if `bytes` begin with one.
fn read_stamp(bytes: &[u8], kind: u32, segment: (u64, u64)) -> Option<u64> {
    let stamp = bytes.first_chunk::<STAMP_LEN>().filter(|stamp| stamp.starts_with(&kind.to_le_bytes()))?;
    let records = u64::from_le_bytes(*stamp.last_chunk()?);
    (*stamp == segments::stamp(kind, segment, records)).then_some(records)
}

/// The number in the segment's last stamp about an fsync. Damage before it does not hide it.
fn last_synced(salt: u64, segment: &Segment) -> Option<u64> {
    let bytes: &[u8] = segment.bytes.as_ref()?;
    let mut places = (0..bytes.len()).rev().filter(|at| bytes[*at] == SYNCED as u8);
    places.find_map(|at| read_stamp(&bytes[at..], SYNCED, (salt, segment.number)))
}

/// Returns whether `bytes` are what a write of `len` bytes leaves if it ends early.
fn is_cut_at(bytes: &[u8], len: usize) -> bool {
    bytes.get(len - 1..).unwrap_or_default().iter().all(|byte| *byte == 0)
}
