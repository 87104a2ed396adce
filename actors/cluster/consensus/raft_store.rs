//! Raft's storage in the node's [`Store`]: vote, log, and the control state with its snapshots.
//!
//! ```text
//! raft/vote       the vote                              fsynced before it is answered
//! raft-log/<index>  an entry                            fsynced before it is answered
//! raft/purged     the last entry that a snapshot replaced
//! raft/committed  the last entry known as committed     written without waiting: a hint after a restart
//! raft/snapshot   the control state up to some entry
//! ```
//!
//! The control state itself is in memory. After a restart it consists of the last snapshot and the entries that are known as
//! committed. A leader's messages bring the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor};
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{
    AnyError, CommittedLeaderId, EntryPayload, LogState, OptionalSend, RaftLogReader, RaftSnapshotBuilder,
    Snapshot, SnapshotMeta, StorageIOError,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, broadcast};
use tumen_core::cluster::consensus::control::{BootstrapRecord, Command, CommandOutcome, ControlState};
use tumen_core::cluster::placement::snapshot::Snapshot as ClusterSnapshot;
use tumen_core::ids::{NodeName, StoreId, Term};

use super::status::AppliedState;
use super::stored_vote::StoredVote;
use super::types::{
    LogId, Membership, Proposal, RaftEntry, StorageError, StoredMembership, TypeConfig, Vote, VoterNode,
    command_of,
};
use crate::codec;
use crate::store::{Batch, Keyspace, Store, StoreError};
use crate::watch;

const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";
const COMMITTED: &[u8] = b"committed";
const SNAPSHOT: &[u8] = b"snapshot";

/// The most bytes of entries that are sent to a voter in one message, unless a single entry is longer.
const ENTRIES_SIZE_MAX: usize = 256 << 10;

/// Raft's vote and log.
pub(crate) struct RaftLog {
    reader: LogReader,
    proposals: Arc<Proposals>,
    pub(super) stored_vote: Arc<StoredVote>,
    /// The last entry of the stored snapshot. Only openraft's storage tests purge without one.
    pub(super) stored_snapshot: Option<watch::Receiver<Option<LogId>>>,
    /// While this log exists, no other instance can act as this store's voter.
    _claim: OwnedMutexGuard<()>,
}

impl RaftLog {
    pub(crate) async fn new(store: Store, proposals: Arc<Proposals>) -> Self {
        let claim = store.claim_voter().await;
        Self {
            reader: LogReader { store },
            proposals,
            stored_vote: Arc::default(),
            stored_snapshot: None,
            _claim: claim,
        }
    }

    fn store(&self) -> &Store {
        &self.reader.store
    }

    async fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.stored_vote.begin_write();
        let written = self.store().write(batch).await;
        self.stored_vote.end_write();
        written
    }

    /// Returns true if this store's voter never took part in consensus.
    pub(crate) fn is_pristine(store: &Store) -> Result<bool, StoreError> {
        Ok(store.read(Keyspace::Raft, VOTE)?.is_none()
            && store.read(Keyspace::Raft, SNAPSHOT)?.is_none()
            && store.last(Keyspace::RaftLog)?.is_none())
    }

    /// Returns the bootstrap record that this store's voter committed in an earlier boot, if any.
    pub(crate) fn bootstrap(store: &Store) -> Result<Option<BootstrapRecord>, StorageError> {
        if let Some(stored) = read_snapshot(store)? {
            let ControlState { bootstrap, snapshot, .. } =
                decode(&stored.data).map_err(machine_read_error)?;
            let generation = snapshot.map(|snapshot| snapshot.generation);
            return Ok(
                bootstrap.map(|it| BootstrapRecord { generation: generation.unwrap_or(it.generation), ..it })
            );
        }
        // Without a snapshot, the whole log still exists, and it begins with the bootstrap record.
        let first = LogReader { store: store.clone() }.entries(keys(&(..)), ENTRIES_SIZE_MAX)?;
        Ok(first.iter().filter_map(command_of).find_map(|command| match command {
            Command::Bootstrap(bootstrap) => Some(bootstrap.clone()),
            _ => None,
        }))
    }

    /// Resigns from a leadership that an earlier boot of this node held.
    ///
    /// Otherwise openraft would resume the leadership in the same term. The log may contain committed entries that this
    /// node doesn't know are committed, so its first reads would be stale. As a candidate for the next term, the node
    /// must first win an election, and the first entry of that term then follows all those entries.
    pub(crate) async fn resign_leadership(&mut self) -> Result<(), StorageError> {
        let store_id = self.store().store_id().0;
        match self.read_vote().await? {
            Some(vote) if vote.committed && vote.leader_id.node_id == store_id => {
                self.save_vote(&Vote::new(vote.leader_id.term + 1, store_id)).await
            }
            _ => Ok(()),
        }
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.stored_vote.set(None);
    }
}

/// Records which commands of this node's own callers reached the log. A later leader may still commit them.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    watched: Mutex<BTreeMap<u64, bool>>,
}

impl Proposals {
    /// Watches for a proposal until the guard is dropped.
    pub(crate) fn watch(self: &Arc<Self>, id: u64) -> WatchedProposal {
        self.watched.lock().insert(id, false);
        WatchedProposal { proposals: Arc::clone(self), id }
    }

    fn record_appended(&self, proposal: &Proposal) {
        if let Some(seen) = self.watched.lock().get_mut(&proposal.id) {
            *seen = true;
        }
    }
}

/// Guard of a watched proposal.
#[derive(Debug)]
pub(crate) struct WatchedProposal {
    proposals: Arc<Proposals>,
    id: u64,
}

impl WatchedProposal {
    /// Returns true if the proposal reached this node's log.
    pub(crate) fn was_appended(&self) -> bool {
        self.proposals.watched.lock().get(&self.id).copied().unwrap_or(false)
    }
}

impl Drop for WatchedProposal {
    fn drop(&mut self) {
        self.proposals.watched.lock().remove(&self.id);
    }
}

/// Reads the log, for this voter and for the replication to others.
#[derive(Clone)]
pub(crate) struct LogReader {
    store: Store,
}

impl LogReader {
    fn entries(&self, range: Range<Vec<u8>>, size_max: usize) -> Result<Vec<RaftEntry>, StorageError> {
        let found = self.store.scan(Keyspace::RaftLog, range, size_max).map_err(log_read_error)?;
        found.iter().map(|(_, bytes)| decode(bytes).map_err(log_read_error)).collect()
    }

    fn read_record<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StorageError> {
        let Some(bytes) = self.store.read(Keyspace::Raft, key).map_err(log_read_error)? else {
            return Ok(None);
        };
        decode(&bytes).map(Some).map_err(log_read_error)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        self.entries(keys(&range), usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        self.entries(keys(&(start..end)), ENTRIES_SIZE_MAX)
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        self.reader.try_get_log_entries(range).await
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let last_purged_log_id: Option<LogId> = self.reader.read_record(PURGED)?;
        let last = self.store().last(Keyspace::RaftLog).map_err(log_read_error)?;
        let last: Option<RaftEntry> =
            last.map(|(_, bytes)| decode(&bytes)).transpose().map_err(log_read_error)?;
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let write = |e| StorageIOError::write_vote(any(&e));
        let batch = Batch::new().put(Keyspace::Raft, VOTE, encode(vote).map_err(write)?);
        // Stop confirming the previous leader first. openraft sends a vote only after this write, so no such
        // confirmation can follow the vote (L23).
        self.stored_vote.set(None);
        self.write(batch).await.map_err(|e| StorageIOError::write_vote(AnyError::new(&e)))?;
        self.stored_vote.set(Some(*vote));
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let vote = self.reader.read_record(VOTE)?;
        self.stored_vote.set(vote);
        Ok(vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        if let Some(committed) = committed {
            self.store().write_soon(Batch::new().put(
                Keyspace::Raft,
                COMMITTED,
                encode(&committed).map_err(log_write_error)?,
            ));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        let committed: Option<LogId> = self.reader.read_record(COMMITTED)?;
        // After a crash, the stored commit hint may survive while unacknowledged entries are lost.
        let last = self.get_log_state().await?.last_log_id;
        Ok(committed.filter(|committed| Some(committed) <= last.as_ref()))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = Batch::new();
        for entry in entries {
            batch = batch.put(
                Keyspace::RaftLog,
                &key(entry.log_id.index),
                encode(&entry).map_err(log_write_error)?,
            );
            if let EntryPayload::Normal(proposal) = &entry.payload {
                self.proposals.record_appended(proposal);
            }
        }
        let written = self.write(batch).await;
        callback.log_io_completed(written.map_err(io::Error::other));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let batch = Batch::new().remove(Keyspace::RaftLog, keys(&(log_id.index..)));
        self.write(batch).await.map_err(log_write_error)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        // openraft purges the log while another task still installs the snapshot that replaces it. A voter that was killed
        // between the two writes would have neither.
        if let Some(stored) = &mut self.stored_snapshot {
            stored.wait_for(|last| *last >= Some(log_id)).await.map_err(log_write_error)?;
        }

        let batch = Batch::new()
            .put(Keyspace::Raft, PURGED, encode(&log_id).map_err(log_write_error)?)
            .remove(Keyspace::RaftLog, keys(&(..=log_id.index)));
        self.write(batch).await.map_err(log_write_error)
    }
}

/// The control state, to which committed commands are applied.
pub(crate) struct ControlStateMachine {
    store: Store,
    state: ControlState,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    applied: watch::Sender<AppliedState>,
    /// Channel for each committed snapshot.
    cluster_snapshots: Option<broadcast::Sender<Arc<ClusterSnapshot>>>,
    /// Held while the snapshot is replaced, so that an older one never replaces a newer one.
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,
    /// The last entry of the stored snapshot.
    pub(super) stored_snapshot: watch::Sender<Option<LogId>>,
}

/// A snapshot as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    meta: SnapshotMeta<u64, VoterNode>,
    #[serde(with = "serde_bytes")]
    data: Vec<u8>,
}

impl ControlStateMachine {
    /// Loads the state machine from the store's last snapshot.
    pub(crate) fn open(store: Store, applied: watch::Sender<AppliedState>) -> Result<Self, StorageError> {
        let mut machine = Self {
            store,
            state: ControlState::default(),
            last_applied: None,
            membership: StoredMembership::default(),
            applied,
            cluster_snapshots: None,
            snapshot_lock: Arc::default(),
            stored_snapshot: watch::Sender::new(None),
        };
        if let Some(stored) = read_snapshot(&machine.store)? {
            let state = decode(&stored.data).map_err(machine_read_error)?;
            machine.replace(state, &stored.meta);
            machine.stored_snapshot.send_replace(stored.meta.last_log_id);
        }
        Ok(machine)
    }

    /// Adds a channel that receives each committed snapshot.
    pub(crate) fn with_snapshot_channel(
        self,
        cluster_snapshots: broadcast::Sender<Arc<ClusterSnapshot>>,
    ) -> Self {
        Self { cluster_snapshots: Some(cluster_snapshots), ..self }
    }

    fn replace(&mut self, state: ControlState, meta: &SnapshotMeta<u64, VoterNode>) {
        self.state = state;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
    }

    fn publish(&self) {
        let applied = AppliedState { state: Arc::new(self.state.clone()), last: self.last_applied };
        // An earlier instance in the same process may have published a newer state than the last snapshot has.
        self.applied.send_if_modified(|shown| {
            let newer = shown.last < applied.last;
            if newer {
                *shown = applied;
            }
            newer
        });
    }
}

impl RaftStateMachine<TypeConfig> for ControlStateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandOutcome>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        for entry in entries {
            self.last_applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            let outcome =
                command_of(&entry).map_or(CommandOutcome::NoCommand, |command| self.state.apply(command));
            if matches!(outcome, CommandOutcome::Published { .. })
                && let (Some(snapshots), Some(snapshot)) = (&self.cluster_snapshots, &self.state.snapshot)
            {
                // There may be no subscriber.
                let _ = snapshots.send(Arc::clone(snapshot));
            }
            outcomes.push(outcome);
        }
        self.publish();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            store: self.store.clone(),
            state: self.state.clone(),
            last_log_id: self.last_applied,
            last_membership: self.membership.clone(),
            snapshot_lock: Arc::clone(&self.snapshot_lock),
            stored_snapshot: self.stored_snapshot.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, VoterNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let stored = StoredSnapshot { meta: meta.clone(), data: snapshot.into_inner() };
        let state = decode(&stored.data).map_err(machine_read_error)?;
        let guard = self.snapshot_lock.lock().await;
        write_snapshot(&self.store, &stored, &self.stored_snapshot).await?;
        drop(guard);
        self.replace(state, meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        Ok(read_snapshot(&self.store)?.map(StoredSnapshot::into_snapshot))
    }
}

/// Creates a snapshot of the control state as it was when openraft requested the builder.
pub(crate) struct SnapshotBuilder {
    store: Store,
    state: ControlState,
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,
    stored_snapshot: watch::Sender<Option<LogId>>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        let _guard = self.snapshot_lock.lock().await;
        if let Some(newer) =
            read_snapshot(&self.store)?.filter(|stored| stored.meta.last_log_id > self.last_log_id)
        {
            // A leader's snapshot has arrived in the meantime. Use it, because the entries after this older state may
            // already be purged.
            return Ok(newer.into_snapshot());
        }
        let index = self.last_log_id.map_or(0, |last| last.index);
        let meta = SnapshotMeta {
            last_log_id: self.last_log_id,
            last_membership: self.last_membership.clone(),
            snapshot_id: format!("{index}-{:016x}", crate::clock::random_u64()),
        };
        let stored =
            StoredSnapshot { meta, data: encode(&self.state).map_err(machine_write_error)?.to_vec() };
        write_snapshot(&self.store, &stored, &self.stored_snapshot).await?;
        Ok(stored.into_snapshot())
    }
}

impl StoredSnapshot {
    fn into_snapshot(self) -> Snapshot<TypeConfig> {
        Snapshot { meta: self.meta, snapshot: Box::new(Cursor::new(self.data)) }
    }
}

fn read_snapshot(store: &Store) -> Result<Option<StoredSnapshot>, StorageError> {
    let Some(bytes) = store.read(Keyspace::Raft, SNAPSHOT).map_err(machine_read_error)? else {
        return Ok(None);
    };
    decode(&bytes).map(Some).map_err(machine_read_error)
}

async fn write_snapshot(
    store: &Store,
    stored: &StoredSnapshot,
    last_stored: &watch::Sender<Option<LogId>>,
) -> Result<(), StorageError> {
    let batch = Batch::new().put(Keyspace::Raft, SNAPSHOT, encode(stored).map_err(machine_write_error)?);
    store.write(batch).await.map_err(machine_write_error)?;
    last_stored.send_replace(stored.meta.last_log_id);
    Ok(())
}

fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Returns the store keys of a range of log indices. The largest possible index is never used.
fn keys(range: &impl RangeBounds<u64>) -> Range<Vec<u8>> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    key(start).to_vec()..key(end).to_vec()
}

fn encode<T: Serialize>(value: &T) -> Result<Bytes, bincode::Error> {
    codec::try_pack(value, codec::FRAME_LEN_MAX)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, codec::DecodeError> {
    codec::decode(bytes, usize::MAX)
}

fn any<E: std::error::Error + 'static>(error: &E) -> AnyError {
    AnyError::new(error)
}

fn log_read_error<E: std::error::Error + 'static>(error: E) -> StorageError {
    StorageIOError::read_logs(any(&error)).into()
}

fn log_write_error<E: std::error::Error + 'static>(error: E) -> StorageError {
    StorageIOError::write_logs(any(&error)).into()
}

fn machine_read_error<E: std::error::Error + 'static>(error: E) -> StorageError {
    StorageIOError::read_state_machine(any(&error)).into()
}

fn machine_write_error<E: std::error::Error + 'static>(error: E) -> StorageError {
    StorageIOError::write_state_machine(any(&error)).into()
}

// The complete state of a voter, read from its store or written to it.

/// Contents of a voter's store.
#[derive(Debug, Default)]
pub struct StoredRaftState {
    /// The state after every entry of the log. That includes entries that the voter never knew as committed, because a
    /// majority that no longer exists may have had them.
    pub state: ControlState,
    /// The newest term in the store.
    pub term: Term,
    /// Index of the log's last entry.
    pub last: u64,
}

/// Why the state in a voter's store cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StoredStateError {
    /// Raft's snapshot cannot be read.
    #[error(transparent)]
    Snapshot(Box<StorageError>),
    /// The vote or the log cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Neither the log nor the snapshot has some entries. Versions up to 0.1.14 can leave a store like this if they are killed.
    #[error("its log was purged up to entry {purged}, but its snapshot has only {covered} entries")]
    Gap {
        /// Index of the last purged entry.
        purged: u64,
        /// Number of entries in the snapshot.
        covered: u64,
    },
    /// A record cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] codec::DecodeError),
}

/// Checks that a voter can start from this store.
///
/// # Errors
/// The record that cannot be read, or the entries that are missing.
pub fn check_stored_state(store: &Store) -> Result<(), StoredStateError> {
    let snapshot = read_snapshot(store).map_err(|error| StoredStateError::Snapshot(Box::new(error)))?;
    let covered = snapshot.and_then(|stored| stored.meta.last_log_id).map_or(0, |last| last.index + 1);
    if let Some(purged) = store.read(Keyspace::Raft, PURGED)? {
        let purged = decode::<LogId>(&purged)?.index;
        if purged >= covered {
            return Err(StoredStateError::Gap { purged, covered });
        }
    }
    read_stored_state(store).map(drop)
}

/// Reads the complete state from a voter's store.
///
/// # Errors
/// The record that cannot be read.
pub fn read_stored_state(store: &Store) -> Result<StoredRaftState, StoredStateError> {
    let mut stored = StoredRaftState::default();
    let mut applied: Option<LogId> = None;
    let snapshot = read_snapshot(store).map_err(|error| StoredStateError::Snapshot(Box::new(error)))?;
    if let Some(stored_snapshot) = snapshot {
        stored.state = decode(&stored_snapshot.data)?;
        applied = stored_snapshot.meta.last_log_id;
    }

    if let Some(vote) = store.read(Keyspace::Raft, VOTE)? {
        let vote: Vote = decode(&vote)?;
        stored.term = Term(vote.leader_id.term);
    }

    stored.last = applied.map_or(0, |last| last.index);
    let entries = store.scan(Keyspace::RaftLog, keys(&(stored.last..)), usize::MAX)?;
    for (_, bytes) in entries {
        let entry: RaftEntry = decode(&bytes)?;
        if Some(entry.log_id) <= applied {
            continue;
        }
        if let Some(command) = command_of(&entry) {
            stored.state.apply(command);
        }
        stored.last = entry.log_id.index;
        stored.term = stored.term.max(Term(entry.log_id.leader_id.term));
    }
    Ok(stored)
}

/// Creates the records of a voter that votes alone and has this state, as if a snapshot had replaced its log after `index`
/// entries. It elects itself in a term after `term`.
///
/// The state has no log entry. Voters that join later, of any version, therefore receive the state itself.
///
/// # Errors
/// The state cannot be encoded, because it is too large.
pub fn initial_records(
    store_id: StoreId,
    node: &NodeName,
    state: &ControlState,
    term: Term,
    index: u64,
) -> Result<Batch, bincode::Error> {
    let last = LogId::new(CommittedLeaderId::new(term.0, store_id.0), index);
    let voter_nodes = BTreeMap::from([(store_id.0, VoterNode::of(node.clone()))]);
    let membership = Membership::new(vec![BTreeSet::from([store_id.0])], voter_nodes);
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
        snapshot_id: format!("{index}-{:016x}", crate::clock::random_u64()),
    };
    let stored_snapshot = StoredSnapshot { meta, data: encode(state)?.to_vec() };
    Ok(Batch::new()
        .put(Keyspace::Raft, SNAPSHOT, encode(&stored_snapshot)?)
        .put(Keyspace::Raft, PURGED, encode(&last)?)
        .put(Keyspace::Raft, VOTE, encode(&Vote::new(term.0, store_id.0))?))
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<RaftEntry>("raft_store::RaftEntry");
        crate::pinned::assert_bytes::<StoredSnapshot>("raft_store::StoredSnapshot");
        crate::pinned::assert_bytes::<Vote>("raft_store::Vote");
    }
}
