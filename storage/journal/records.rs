//! Storage format of a replica: its record, its log, and its state at one position of the log.
//!
//! ```text
//!  Replicas       partition                 ─▶ store id, sealed fence, commit index, start of log and state
//!  ReplicaLogs    partition · sequence      ─▶ consecutive entries, from that sequence on
//!  ReplicaStates  partition · number, chunk ─▶ part of a state; the replica's record names the valid number
//! ```
//!
//! In format 3 only the states remain there. The journal's segments have the rest.
//!
//! A log record has the entries of one write. If it starts in the middle of an earlier record, it replaces the rest of
//! that record and all later ones. So a log is truncated by the next record, or by the end that the replica's record
//! names.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tumen_base::codec;
use tumen_core::ids::{ClusterId, Epoch, GroupId, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{
    AckPolicy, Body, DiskWrite, ReplicaId, ReplicatedEntry, SavedReplica, WriteNumber,
};
use tumen_core::table::ranges::successor;
use tumen_core::wire::PutNumber;

use crate::migrations::BARRIER;
use crate::store::{Batch, KEY_MAX, Keyspace, Store, StoreError};

/// Maximum number of bytes of a record, not counting its first entry.
pub const RECORD_LEN_MAX: usize = 256 << 10;
/// Length of the header of a journal record: the record's length and its checksum.
pub const RECORD_HEADER_LEN: usize = 12;
/// Number of bytes of a log that are read at a time.
const READ_LEN: usize = 4 << 20;
/// Maximum number of bytes of a replica's record.
const REPLICA_RECORD_LEN_MAX: usize = 64 << 10;
/// Maximum number of bytes that precede a state whose table has files.
const MANIFEST_LEN_MAX: usize = 64 << 20;
/// Marks an opening entry, in place of the length.
const OPENING: u32 = u32::MAX;

/// Key under which the store has the cluster's id.
pub const CLUSTER_KEY: &[u8] = b"cluster";
/// Key of the number of the last record in the segments that may belong to a previous cluster.
pub const CLUSTER_SINCE_KEY: &[u8] = b"cluster-since";
/// Key that exists if the store went back in time, until its replicas have new store ids.
pub const DISTRUSTED_KEY: &[u8] = b"distrusted";
/// Key of the id of the program that has computed the states of all replicated workers.
const PROGRAM_KEY: &[u8] = b"program";
/// Key of the newest snapshot.
pub const SNAPSHOT_KEY: &[u8] = b"plan";

/// Record of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ReplicaRecord {
    id: ReplicaId,
    #[serde(rename = "former")]
    previous: Vec<StoreId>,
    /// True if everything it ever acknowledged was on disk before.
    after_disk: bool,
    sealed: Fence,
    commit_index: u64,
    snapshot: LogPosition,
    state: Option<StateRecord>,
    start: LogPosition,
    end: u64,
}

/// Identifies the bytes of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRecord {
    /// Number from a counter that all partitions of the node share. A later run may reuse that of a deleted state.
    pub number: u64,
    /// Length in bytes.
    pub len: u64,
}

impl ReplicaRecord {
    /// Creates the record for the replica after this write.
    fn of(write: &DiskWrite<Bytes>, state: Option<StateRecord>, end: u64) -> Self {
        debug_assert!(
            state.is_some() || write.snapshot_position == LogPosition::ZERO,
            "a snapshot has bytes"
        );
        Self {
            id: write.id.clone(),
            previous: write.former_store_ids.clone(),
            after_disk: write.acks == AckPolicy::AfterDisk,
            sealed: write.sealed_fence,
            commit_index: write.commit_index,
            snapshot: write.snapshot_position,
            state,
            start: write.start,
            end,
        }
    }
}

/// The damage that was found in a replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// A record's checksum is wrong.
    #[error("its record {0} has a wrong checksum")]
    Changed(&'static str),
    /// A part is missing.
    #[error("part of its {0} is missing")]
    Missing(&'static str),
}

/// Reason why a replica could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk changed or lost a part of it.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The bytes are intact, but this program can't read them.
    #[error("the replica of {0} on disk was written by another program: {1}")]
    Foreign(PartitionId, String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Contents of a replica that are in the store, or are being written to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredContents {
    /// First sequence of each log record.
    record_starts: VecDeque<u64>,
    /// Last sequence of the log.
    end: u64,
    /// State that the replica's record names, with its position.
    state: Option<StateAt>,
    /// State that the next write will name, if that write has its position.
    next_state: Option<StateAt>,
    /// Numbers of states that are no longer needed.
    stale_states: Vec<u64>,
    /// Places of the log in the segments.
    pub spans: Spans,
}

/// A stored state, with the last entry that it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StateAt {
    position: LogPosition,
    state: StateRecord,
}

/// The segments that a replica needs, the oldest first, each with the sequence after which its entries begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans(VecDeque<(u64, u64)>);

impl Spans {
    /// This segment receives a write.
    pub fn add(&mut self, segment: u64, write: &DiskWrite<Bytes>) {
        while self.0.pop_back_if(|(_, after)| *after >= write.truncate_after).is_some() {}
        if self.0.back().is_none_or(|(last, _)| *last != segment) {
            self.0.push_back((segment, write.truncate_after));
        }
        while self.0.get(1).is_some_and(|(_, after)| *after <= write.start.sequence) {
            self.0.pop_front();
        }
    }

    /// The oldest segment that the replica needs. `None`: its log is in none.
    pub fn oldest(&self) -> Option<u64> {
        self.0.front().map(|(segment, _)| *segment)
    }
}

impl StoredContents {
    /// Takes the numbers of the states that the last write does not name, and no later one will.
    pub fn take_stale_states(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.stale_states)
    }

    /// The store has all bytes of a state. The next write with this position will name it.
    pub fn set_state(&mut self, position: LogPosition, state: StateRecord) {
        let previous = self.next_state.replace(StateAt { position, state });
        self.stale_states.extend(previous.map(|stored| stored.state.number));
    }

    /// Returns the state that a record with this snapshot position names.
    #[inline]
    pub fn state_at(&mut self, snapshot: LogPosition) -> Option<StateRecord> {
        if let Some(next) = self.next_state.take_if(|stored| stored.position == snapshot) {
            let previous = self.state.replace(next);
            self.stale_states.extend(previous.map(|stored| stored.state.number));
        }
        self.state.filter(|stored| stored.position == snapshot).map(|stored| stored.state)
    }

    /// A record from the journal names this state.
    pub fn adopt_state(&mut self, position: LogPosition, state: StateRecord) {
        if self.state != Some(StateAt { position, state }) {
            self.stale_states.retain(|number| *number != state.number);
            self.set_state(position, state);
        }
    }

    /// The bytes of this state are not needed.
    pub fn discard_state(&mut self, state: StateRecord) {
        self.stale_states.push(state.number);
    }

    /// Highest number of a state.
    pub fn newest_state_number(&self) -> u64 {
        let named = self.state.map(|stored| stored.state.number);
        self.stale_states.iter().copied().chain(named).max().unwrap_or(0)
    }

    /// Number of the state that the replica's record names.
    pub fn state_number(&self) -> Option<u64> {
        self.state.map(|stored| stored.state.number)
    }

    /// Length of the last state.
    #[inline]
    pub fn state_len(&self) -> u64 {
        self.next_state.or(self.state).map_or(0, |stored| stored.state.len)
    }

    /// Puts one write of the state machine into a batch.
    pub fn put(&mut self, partition: PartitionId, write: &DiskWrite<Bytes>, mut batch: Batch) -> Batch {
        if write.truncate_after < self.end {
            let keys = log_key(partition, write.truncate_after + 1)..keys_end(partition);
            batch = batch.remove(Keyspace::ReplicaLogs, keys);
            while self.record_starts.pop_back_if(|first| *first > write.truncate_after).is_some() {}
        }
        self.end = write.truncate_after;
        let mut record = BytesMut::new();
        let mut first = self.end + 1;
        for entry in &write.entries {
            if record.len() + entry.wire_len() > RECORD_LEN_MAX && !record.is_empty() {
                batch = self.put_log(partition, first, &mut record, batch);
                first = self.end + 1;
            }
            put_entry(&mut record, entry);
            self.end += 1;
        }
        if !record.is_empty() {
            batch = self.put_log(partition, first, &mut record, batch);
        }
        // A record isn't needed if the next one begins at or before the log's start.
        let mut cut = false;
        while self.record_starts.get(1).is_some_and(|second| *second <= write.start.sequence + 1) {
            self.record_starts.pop_front();
            cut = true;
        }
        if cut && let Some(first) = self.record_starts.front() {
            batch = batch.remove(Keyspace::ReplicaLogs, log_key(partition, 0)..log_key(partition, *first));
        }
        let state = self.state_at(write.snapshot_position);
        for number in self.stale_states.drain(..) {
            batch = delete_states(partition, number..=number, batch);
        }
        let record = ReplicaRecord::of(write, state, self.end);
        batch.put(Keyspace::Replicas, &replica_key(partition), codec::encode(&record))
    }

    fn put_log(&mut self, partition: PartitionId, first: u64, record: &mut BytesMut, batch: Batch) -> Batch {
        self.record_starts.push_back(first);
        batch.put(Keyspace::ReplicaLogs, &log_key(partition, first), record.split().freeze())
    }
}

/// Merges two writes, as if all changes had been written at the same time.
pub fn merge_writes(earlier: &mut DiskWrite<Bytes>, mut later: DiskWrite<Bytes>) {
    let kept_entries = later.truncate_after.checked_sub(earlier.truncate_after);
    let kept_entries = kept_entries
        .and_then(|kept| usize::try_from(kept).ok())
        .filter(|kept| *kept <= earlier.entries.len());
    if let Some(kept_entries) = kept_entries {
        let mut entries = std::mem::take(&mut earlier.entries);
        entries.truncate(kept_entries);
        entries.append(&mut later.entries);
        later.truncate_after = earlier.truncate_after;
        later.entries = entries;
    }
    *earlier = later;
}

/// Encodes one write for the journal: partition, position, the replica's record after it, and the entries.
pub fn encode_write(
    bytes: &mut BytesMut,
    partition: PartitionId,
    write: &DiskWrite<Bytes>,
    state: Option<StateRecord>,
) {
    let end = write.truncate_after + write.entries.len() as u64;
    bytes.extend_from_slice(&replica_key(partition));
    bytes.put_u64_le(write.truncate_after);
    bytes.put_u32_le(0);
    let start = bytes.len();
    codec::encode_into(&ReplicaRecord::of(write, state, end), bytes).expect("a replica's record is short");
    let len = (bytes.len() - start) as u32;
    bytes[start - 4..start].copy_from_slice(&len.to_le_bytes());
    write.entries.iter().for_each(|entry| put_entry(bytes, entry));
}

/// Encodes the deletion of a replica for the journal.
pub(super) fn encode_deletion(bytes: &mut BytesMut, partition: PartitionId) {
    bytes.extend_from_slice(&replica_key(partition));
}

/// Records that wait to be written to the journal.
#[derive(Debug, Default)]
pub struct RecordBuffer {
    /// The records, without their checksums.
    pub bytes: BytesMut,
    /// Number of records.
    pub count: u64,
    /// The segment that receives them.
    pub segment: u64,
}

impl RecordBuffer {
    /// Adds a record whose contents `put` writes.
    pub fn add(&mut self, put: impl FnOnce(&mut BytesMut)) {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[0; RECORD_HEADER_LEN]);
        put(&mut self.bytes);
        let len = u32::try_from(self.bytes.len() - at - RECORD_HEADER_LEN)
            .expect("what one copy changed is in memory twice");
        self.bytes[at..at + 4].copy_from_slice(&len.to_le_bytes());
        self.count += 1;
    }
}

/// Decodes a write of [`encode_write`].
pub fn decode_write(mut bytes: Bytes) -> Option<(PartitionId, DiskWrite<Bytes>, Option<StateRecord>)> {
    let partition = partition_of(split_checked(&mut bytes, KEY_LEN)?.as_ref())?;
    let truncate_after = bytes.try_get_u64_le().ok()?;
    let len = bytes.try_get_u32_le().ok()? as usize;
    let record: ReplicaRecord =
        codec::decode(&split_checked(&mut bytes, len)?, REPLICA_RECORD_LEN_MAX).ok()?;
    let mut entries = Vec::new();
    while bytes.has_remaining() {
        entries.push(take_entry(&mut bytes)?);
    }
    if record.end != truncate_after + entries.len() as u64 {
        return None;
    }

    let write = DiskWrite {
        number: WriteNumber::default(),
        id: record.id,
        former_store_ids: record.previous,
        acks: if record.after_disk { AckPolicy::AfterDisk } else { AckPolicy::BeforeDisk },
        sealed_fence: record.sealed,
        commit_index: record.commit_index,
        snapshot_position: record.snapshot,
        start: record.start,
        truncate_after,
        entries,
    };
    Some((partition, write, record.state))
}

/// Deletes all data of a partition.
pub fn delete(partition: PartitionId, batch: Batch) -> Batch {
    delete_log(partition, batch)
        .remove(Keyspace::ReplicaStates, state_keys(partition, 0).start..keys_end(partition))
}

/// Deletes the record and the log of a replica.
pub fn delete_log(partition: PartitionId, batch: Batch) -> Batch {
    let key = replica_key(partition);
    batch
        .remove(Keyspace::Replicas, key.to_vec()..successor(&key))
        .remove(Keyspace::ReplicaLogs, log_key(partition, 0)..keys_end(partition))
}

/// Deletes the records and logs of all replicas, because the segments have them.
pub fn delete_all_logs(batch: Batch) -> Batch {
    let all = || Vec::new()..KEY_MAX.to_vec();
    batch.remove(Keyspace::Replicas, all()).remove(Keyspace::ReplicaLogs, all())
}

/// Deletes the states with these numbers.
pub fn delete_states(partition: PartitionId, numbers: RangeInclusive<u64>, batch: Batch) -> Batch {
    let keys = state_keys(partition, *numbers.start()).start..state_keys(partition, *numbers.end()).end;
    batch.remove(Keyspace::ReplicaStates, keys)
}

/// Stores the cluster to which the replicas belong.
pub fn put_cluster(cluster: ClusterId, batch: Batch) -> Batch {
    batch.put(Keyspace::Node, CLUSTER_KEY, codec::encode(&cluster))
}

/// Reads the cluster to which the replicas belong.
pub fn read_cluster(store: &Store) -> Result<Option<ClusterId>, StoreError> {
    Ok(store.read(Keyspace::Node, CLUSTER_KEY)?.and_then(|bytes| codec::decode(&bytes, 64).ok()))
}

/// See [`CLUSTER_SINCE_KEY`].
pub fn put_cluster_since(record: u64, batch: Batch) -> Batch {
    batch.put(Keyspace::Node, CLUSTER_SINCE_KEY, codec::encode(&record))
}

/// See [`CLUSTER_SINCE_KEY`].
pub fn read_cluster_since(store: &Store) -> Result<u64, StoreError> {
    Ok(store
        .read(Keyspace::Node, CLUSTER_SINCE_KEY)?
        .and_then(|bytes| codec::decode(&bytes, 64).ok())
        .unwrap_or(0))
}

/// Stores the id of the program that has computed the states of all replicated workers.
pub fn put_program(program: u64, batch: Batch) -> Batch {
    batch.put(Keyspace::Node, PROGRAM_KEY, codec::encode(&program))
}

/// Reads that id. An unreadable one counts as that of another program.
pub fn read_program(store: &Store) -> Option<u64> {
    codec::decode(&store.read(Keyspace::Node, PROGRAM_KEY).ok()??, 64).ok()
}

/// Makes the next run give new store ids to all replicas.
pub fn put_distrusted(batch: Batch) -> Batch {
    batch.put(Keyspace::Node, DISTRUSTED_KEY, Bytes::new())
}

/// Adds one part of a state.
pub fn put_chunk(partition: PartitionId, number: u64, chunk: u32, bytes: Bytes, batch: Batch) -> Batch {
    batch.put(Keyspace::ReplicaStates, &chunk_key(partition, number, chunk), bytes)
}

/// A replica that was read from the store.
pub struct StoredReplica {
    /// Its identity, fence and log.
    pub saved: SavedReplica<Bytes>,
    /// Whether it acknowledged entries before the disk had them.
    pub acks: AckPolicy,
    /// Places of its data on disk.
    pub contents: StoredContents,
    /// State at the snapshot's position.
    pub state: Option<Bytes>,
}

/// Reads one replica. `None`: the store has nothing of it.
pub fn read_replica(store: &Store, partition: PartitionId) -> Result<Option<StoredReplica>, ReadError> {
    let key = replica_key(partition);
    let found = store.scan_damaged(Keyspace::Replicas, key.to_vec()..successor(&key), usize::MAX)?;
    let record = match found.into_iter().next() {
        Some((_, Some(bytes))) => bytes,
        Some((_, None)) => return Err(Damage::Changed("of the replica").into()),
        None => {
            let logs = log_key(partition, 0)..keys_end(partition);
            let states = state_keys(partition, 0).start..keys_end(partition);
            let nothing = store.scan_damaged(Keyspace::ReplicaLogs, logs, 0)?.is_empty()
                && store.scan_damaged(Keyspace::ReplicaStates, states, 0)?.is_empty();
            return if nothing { Ok(None) } else { Err(Damage::Missing("records").into()) };
        }
    };
    let record: ReplicaRecord = codec::decode(&record, REPLICA_RECORD_LEN_MAX)
        .map_err(|err| ReadError::Foreign(partition, err.to_string()))?;

    let (entries, record_starts) = read_log(store, partition, &record)?;
    let state = record.state.map(|state| read_state(store, partition, state)).transpose()?;
    if state.is_none() && record.snapshot != LogPosition::ZERO {
        return Err(Damage::Missing("state").into());
    }

    let contents = StoredContents {
        record_starts,
        end: record.end,
        state: record.state.map(|state| StateAt { position: record.snapshot, state }),
        next_state: None,
        stale_states: stale_states(store, partition, record.state)?,
        spans: Spans::default(),
    };
    let saved = SavedReplica {
        id: record.id,
        former_store_ids: record.previous,
        sealed_fence: record.sealed,
        commit_index: record.commit_index,
        snapshot_position: record.snapshot,
        start: record.start,
        entries,
    };
    let acks = if record.after_disk { AckPolicy::AfterDisk } else { AckPolicy::BeforeDisk };
    Ok(Some(StoredReplica { saved, acks, contents, state }))
}

/// Completes a replica from the segments with its state from the store. `write` has the whole log.
pub fn complete_replica(
    store: &Store,
    partition: PartitionId,
    mut write: DiskWrite<Bytes>,
    mut named: Option<StateRecord>,
    spans: Spans,
) -> Result<StoredReplica, ReadError> {
    let state = match named.map(|state| read_state(store, partition, state)).transpose() {
        Err(ReadError::Damaged(error)) if write.start == LogPosition::ZERO => {
            tracing::warn!(%partition, %error, "state snapshot is damaged, but the log still has all of its entries");
            write.snapshot_position = LogPosition::ZERO;
            named = None;
            None
        }
        state => state?,
    };
    if state.is_none() && write.snapshot_position != LogPosition::ZERO {
        return Err(Damage::Missing("state").into());
    }
    let contents = StoredContents {
        state: named.map(|state| StateAt { position: write.snapshot_position, state }),
        stale_states: stale_states(store, partition, named)?,
        spans,
        ..StoredContents::default()
    };
    let saved = SavedReplica {
        id: write.id,
        former_store_ids: write.former_store_ids,
        sealed_fence: write.sealed_fence,
        commit_index: write.commit_index,
        snapshot_position: write.snapshot_position,
        start: write.start,
        entries: write.entries,
    };
    Ok(StoredReplica { saved, acks: write.acks, contents, state })
}

/// All partitions of which the store has data.
pub fn partitions(store: &Store) -> Result<Vec<PartitionId>, StoreError> {
    let mut all = Vec::new();
    for space in [Keyspace::Replicas, Keyspace::ReplicaLogs, Keyspace::ReplicaStates] {
        let mut from = Vec::new();
        loop {
            let found = store.scan_damaged(space, from..vec![u8::MAX; KEY_LEN], 0)?;
            let Some((key, _)) = found.into_iter().next() else { break };
            let partition = partition_of(&key);
            all.extend(partition.filter(|partition| *partition != BARRIER));
            // An unknown key means that the disk changed it.
            from = partition.map_or_else(|| successor(&key), keys_end);
        }
    }
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

fn read_log(
    store: &Store,
    partition: PartitionId,
    record: &ReplicaRecord,
) -> Result<(Vec<ReplicatedEntry<Bytes>>, VecDeque<u64>), ReadError> {
    let start = record.start.sequence;
    let mut entries: Vec<ReplicatedEntry<Bytes>> = Vec::new();
    let mut record_starts = VecDeque::new();
    let mut from = log_key(partition, 0);
    loop {
        let found = store.scan_damaged(Keyspace::ReplicaLogs, from.clone()..keys_end(partition), READ_LEN)?;
        let Some((last, _)) = found.last() else { break };
        from = successor(last);
        for (key, bytes) in found {
            let mut bytes = bytes.ok_or(Damage::Changed("of its log"))?;
            let mut sequence = sequence_of(&key).ok_or(Damage::Changed("of its log"))?;
            let before = sequence.saturating_sub(1).saturating_sub(start);
            if before > entries.len() as u64 {
                return Err(Damage::Missing("log").into());
            }
            // The record replaces the rest of the earlier one.
            entries.truncate(usize::try_from(before).unwrap_or(usize::MAX));
            record_starts.push_back(sequence);
            while bytes.has_remaining() {
                let foreign = || ReadError::Foreign(partition, "an entry of its log is truncated".into());
                let entry = take_entry(&mut bytes).ok_or_else(foreign)?;
                if sequence > start {
                    entries.push(entry);
                }
                sequence += 1;
            }
        }
    }
    let len = record.end.saturating_sub(start);
    if len > entries.len() as u64 {
        return Err(Damage::Missing("log").into());
    }
    entries.truncate(usize::try_from(len).unwrap_or(usize::MAX));
    Ok((entries, record_starts))
}

/// Reads all parts of a state.
pub fn read_state(store: &Store, partition: PartitionId, state: StateRecord) -> Result<Bytes, ReadError> {
    let len = usize::try_from(state.len).unwrap_or(usize::MAX);
    // The stored length decides the allocation below.
    if len > codec::STATE_LEN_MAX + MANIFEST_LEN_MAX {
        return Err(ReadError::Foreign(partition, format!("a state of {len} bytes")));
    }
    let mut bytes = BytesMut::with_capacity(len);
    let mut next = 0_u32;
    while bytes.len() < len {
        let keys = chunk_key(partition, state.number, next).to_vec()..state_keys(partition, state.number).end;
        let found = store.scan_damaged(Keyspace::ReplicaStates, keys, READ_LEN)?;
        if found.is_empty() {
            return Err(Damage::Missing("state").into());
        }
        for (key, chunk) in found {
            let chunk = chunk.ok_or(Damage::Changed("of its state"))?;
            if key != chunk_key(partition, state.number, next) || bytes.len() + chunk.len() > len {
                return Err(Damage::Missing("state").into());
            }
            bytes.extend_from_slice(&chunk);
            next += 1;
        }
    }
    Ok(bytes.freeze())
}

/// All states of a partition without a changed part, the oldest first. Each has the length of the parts that the store has.
pub fn states(store: &Store, partition: PartitionId) -> Result<Vec<StateRecord>, StoreError> {
    let mut states = Vec::new();
    for number in stale_states(store, partition, None)? {
        let chunks =
            store.scan_damaged(Keyspace::ReplicaStates, state_keys(partition, number), usize::MAX)?;
        let len: Option<u64> = chunks.iter().map(|(_, chunk)| Some(chunk.as_ref()?.len() as u64)).sum();
        states.extend(len.map(|len| StateRecord { number, len }));
    }
    Ok(states)
}

/// Numbers of states that were written, completely or in part, and that no record names.
fn stale_states(
    store: &Store,
    partition: PartitionId,
    named: Option<StateRecord>,
) -> Result<Vec<u64>, StoreError> {
    let mut stale = Vec::new();
    let mut from = state_keys(partition, 0).start;
    loop {
        let found = store.scan_damaged(Keyspace::ReplicaStates, from..keys_end(partition), 0)?;
        let Some((key, _)) = found.into_iter().next() else { return Ok(stale) };
        let number = sequence_of(&key).unwrap_or(u64::MAX);
        if named.is_none_or(|named| named.number != number) {
            stale.push(number);
        }
        if number == u64::MAX {
            return Ok(stale);
        }
        from = state_keys(partition, number).end;
    }
}

/// Length of a partition in a key.
pub const KEY_LEN: usize = 5;

pub(crate) fn replica_key(partition: PartitionId) -> [u8; KEY_LEN] {
    let group = match partition.group {
        GroupId::Users => 0,
        GroupId::Names => 1,
    };
    let [a, b, c, d] = partition.index.to_be_bytes();
    [group, a, b, c, d]
}

/// The partition with which a key or a record begins.
pub fn partition_of(key: &[u8]) -> Option<PartitionId> {
    let (group, rest) = key.split_first()?;
    let group = match group {
        0 => GroupId::Users,
        1 => GroupId::Names,
        _ => return None,
    };
    let (index, _) = rest.split_first_chunk()?;
    Some(PartitionId { group, index: u32::from_be_bytes(*index) })
}

/// Upper bound of all keys that begin with the partition.
fn keys_end(partition: PartitionId) -> Vec<u8> {
    let mut key = replica_key(partition).to_vec();
    key.extend([u8::MAX; 13]);
    key
}

fn log_key(partition: PartitionId, first: u64) -> Vec<u8> {
    [&replica_key(partition)[..], &first.to_be_bytes()].concat()
}

fn sequence_of(key: &[u8]) -> Option<u64> {
    let (sequence, _) = key.get(KEY_LEN..)?.split_first_chunk()?;
    Some(u64::from_be_bytes(*sequence))
}

fn chunk_key(partition: PartitionId, number: u64, chunk: u32) -> Vec<u8> {
    [&log_key(partition, number)[..], &chunk.to_be_bytes()].concat()
}

/// Keys of one state's chunks.
fn state_keys(partition: PartitionId, number: u64) -> Range<Vec<u8>> {
    chunk_key(partition, number, 0)..chunk_key(partition, number.saturating_add(1), 0)
}

#[inline]
fn split_checked(bytes: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= bytes.len()).then(|| bytes.split_to(len))
}

/// Appends an entry to a record or a frame.
#[inline]
pub fn put_entry(record: &mut BytesMut, entry: &ReplicatedEntry<Bytes>) {
    record.put_u64_le(entry.epoch.0);
    match &entry.body {
        Body::Opening => record.put_u32_le(OPENING),
        Body::Data(data) => {
            record.put_u32_le(u32::try_from(data.len()).expect("entries are shorter than frames"));
            record.extend_from_slice(data);
        }
    }
}

/// Takes the next entry. `None`: it is truncated.
#[inline]
pub fn take_entry(record: &mut Bytes) -> Option<ReplicatedEntry<Bytes>> {
    let epoch = Epoch(record.try_get_u64_le().ok()?);
    let body = match record.try_get_u32_le().ok()? {
        OPENING => Body::Opening,
        len => Body::Data(split_checked(record, len as usize)?),
    };
    Some(ReplicatedEntry { epoch, body })
}

#[cfg(test)]
mod tests;
