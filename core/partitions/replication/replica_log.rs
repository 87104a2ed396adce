//! One node's replica of a partition. It accepts entries of the newest primary in order, and acknowledges only what it
//! can keep.
//!
//! ```text
//!  Request ─▶ sealed by a newer fence?  ─▶ Refused
//!             another store id meant?   ─▶ Sealed, with its own store id
//!             preceding entry missing?  ─▶ Behind
//!             otherwise ─▶ cut different uncommitted entries ─▶ accept ─▶ Acked, after the disk write if required
//! ```
//!
//! Changes for the disk are collected until [`ReplicaLog::take_write`], which combines them into one write and one
//! fsync. A [`DeferredReply`] names the write that must be on disk before the reply is sent.

#[cfg(feature = "self-checks")]
mod invariants;
mod writes;

use super::log::{Log, Payload};
use super::wire::{Reply, Request, StateSnapshotHeader};
use super::{Config, LogPosition, ReplicaId, ReplicatedEntry};
use crate::ids::{Epoch, Generation, PartitionId, StoreId};
use crate::mark;
use crate::partitions::fence::Fence;
use crate::time::MonotonicTime;

use writes::PendingWrites;
pub use writes::{DiskWrite, WriteNumber};

/// Maximum number of previous store ids that a replica remembers.
const PREVIOUS_STORE_IDS_MAX: usize = 16;

/// Maximum size of the entries before the newest state snapshot that a replica keeps for others, in bytes.
const KEEP_LEN_MAX: usize = 4 << 20;

/// Time at which a replica acknowledges an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AckPolicy {
    /// Immediately, because there is no disk.
    WithoutDisk,
    /// Immediately, with the disk write later. The operating system has the entry before any acknowledgement leaves the
    /// node, so a killed process loses nothing. After a power failure the replica gets a new store id.
    BeforeDisk,
    /// After the disk write. A restart keeps the store id.
    AfterDisk,
}

/// Send `reply` to the requesting node, once the write `after` is on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeferredReply<E> {
    /// The write to wait for. `None`: send the reply immediately.
    pub after: Option<WriteNumber>,
    /// The reply.
    pub reply: Reply<E>,
}

/// A replica as read from the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SavedReplica<E> {
    /// The id that the replica had when it was saved.
    pub id: ReplicaId,
    /// Previous store ids whose data the replica continues.
    pub former_store_ids: Vec<StoreId>,
    /// The newest fence that it had sealed.
    pub sealed_fence: Fence,
    /// Commit index.
    pub commit_index: u64,
    /// Position of the newest state snapshot.
    pub snapshot_position: LogPosition,
    /// Start of the log.
    pub start: LogPosition,
    /// Entries after the start.
    pub entries: Vec<ReplicatedEntry<E>>,
}

/// State machine of one node's replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaLog<E> {
    id: ReplicaId,
    former_store_ids: Vec<StoreId>,
    acks: AckPolicy,
    /// Set while the replica changes to acknowledgements before the disk write. The change takes effect once this
    /// write, which records it, is on disk.
    relaxed_after: Option<WriteNumber>,
    pub(super) log: Log<E>,
    /// Commit index: all entries up to here are committed.
    commit_index: u64,
    /// Position of the newest state snapshot. It is never before the log's start or beyond the commit index.
    snapshot_position: LogPosition,
    /// The newest fence of a primary that contacted the replica.
    sealed_fence: Fence,
    /// Sequence number up to which the log matches that of the sealed epoch's primary. Zero: unknown.
    matched: u64,
    /// Time of the latest commit index from the primary.
    last_contact: Option<MonotonicTime>,
    writes: PendingWrites,
}

impl<E: Payload> ReplicaLog<E> {
    /// Creates an empty replica for a node that has none, or lost its data. The store id must never have been used
    /// before.
    pub fn new(partition: PartitionId, id: ReplicaId, acks: AckPolicy) -> Self {
        let sealed_fence = Fence { generation: Generation::ZERO, epoch: Epoch::ZERO, partition };
        Self {
            id,
            former_store_ids: Vec::new(),
            acks,
            relaxed_after: None,
            log: Log::new(LogPosition::ZERO),
            commit_index: 0,
            snapshot_position: LogPosition::ZERO,
            sealed_fence,
            matched: 0,
            last_contact: None,
            // The store id itself must be on disk before any response contains it.
            writes: PendingWrites { dirty: true, ..PendingWrites::default() },
        }
    }

    /// Restores a replica from the disk.
    ///
    /// `acks` is the value in the last write. The replica keeps its store id if its data are complete (`is_complete`),
    /// or if it acknowledged only entries that were on disk. Otherwise it gets the store id `new_store_id`, which must
    /// never have been used before, because acknowledged entries may be lost.
    pub fn restore(
        stored: SavedReplica<E>,
        acks: AckPolicy,
        is_complete: bool,
        new_store_id: StoreId,
    ) -> Self {
        let mut log = Log::new(stored.start);
        stored.entries.into_iter().for_each(|entry| log.push(entry));

        let mut id = stored.id;
        let mut former_store_ids = stored.former_store_ids;
        if !is_complete && acks != AckPolicy::AfterDisk {
            mark!("replica: a restart may have lost entries, and changes the store id");
            former_store_ids.push(std::mem::replace(&mut id.life, new_store_id));
            let surplus = former_store_ids.len().saturating_sub(PREVIOUS_STORE_IDS_MAX);
            former_store_ids.drain(..surplus);
        }

        let end = log.end();
        Self {
            id,
            former_store_ids,
            acks,
            relaxed_after: None,
            commit_index: stored.commit_index.clamp(log.start().sequence, end),
            log,
            snapshot_position: stored.snapshot_position,
            sealed_fence: stored.sealed_fence,
            matched: 0,
            last_contact: None,
            writes: PendingWrites { collected: end, on_disk: end, dirty: true, ..PendingWrites::default() },
        }
    }

    /// Processes a primary's request.
    pub fn handle_request(
        &mut self,
        now: MonotonicTime,
        config: &Config,
        request: Request<E>,
    ) -> DeferredReply<E> {
        let fence = *request.fence();
        // Every request seals, because a replica may have missed the `Seal` of this primary (R1).
        if let Err(sealed_fence) = self.seal(fence) {
            return self.reply_rejected(fence, sealed_fence);
        }

        match request {
            Request::Seal { .. } => self.reply_sealed(),
            Request::Append { store_id, .. } | Request::Fetch { store_id, .. }
                if store_id != self.id.life =>
            {
                self.reply_sealed()
            }
            Request::Append { prev, entries, commit_index, .. } => {
                if self.accept(&fence, prev, entries).is_err() {
                    return self.reply_behind(prev);
                }
                self.advance_commit_index(now, commit_index);
                self.reply_acked()
            }
            Request::Fetch { requester_store_id, last, shared, .. } => {
                self.reply_fetch(config, requester_store_id, last, shared)
            }
        }
    }

    /// True if the replica would accept a state snapshot with this header: the store id matches, and no newer primary
    /// has contacted the replica.
    pub fn would_accept_snapshot(&self, header: &StateSnapshotHeader) -> bool {
        header.store_id == self.id.life && !self.sealed_fence.supersedes(&header.fence)
    }

    /// Processes a state snapshot after all its bytes have arrived. Returns whether it replaces the replica's state,
    /// and the response. The caller must store the snapshot no later than the write that the response waits for.
    pub fn handle_state_snapshot(&mut self, header: StateSnapshotHeader) -> (bool, DeferredReply<E>) {
        if let Err(sealed_fence) = self.seal(header.fence) {
            return (false, self.reply_rejected(header.fence, sealed_fence));
        }
        if header.store_id != self.id.life {
            return (false, self.reply_sealed());
        }

        match self.install_snapshot(&header) {
            Ok(installed) => (installed, self.reply_acked()),
            Err(LogMismatch) => (false, self.reply_behind(header.position)),
        }
    }

    /// The actor has saved the state at `position` as a state snapshot. The log before it can be trimmed, except for
    /// `keep` entries of limited size. Returns false, without a change, if the position is not committed yet or not
    /// newer than the last state snapshot.
    pub fn handle_state_snapshot_saved(&mut self, position: LogPosition, keep: u64) -> bool {
        self.trim_log(position, keep, u64::MAX)
    }

    /// As [`Self::handle_state_snapshot_saved`], and keeps all entries after `needed_after` too.
    pub(super) fn trim_log(&mut self, position: LogPosition, keep: u64, needed_after: u64) -> bool {
        if position.sequence > self.commit_index
            || position <= self.snapshot_position
            || !self.log.contains(position)
        {
            return false;
        }

        self.snapshot_position = position;
        let start =
            position.sequence.saturating_sub(keep).max(self.log.start_of_last_bytes(position, KEEP_LEN_MAX));
        self.log.trim_to(start.min(needed_after));
        self.writes.dirty = true;
        true
    }

    /// Drops the entries that were kept when the log was last trimmed, except the last `kept_len` bytes and those after
    /// `needed_after`.
    pub fn drop_saved_entries(&mut self, kept_len: usize, needed_after: u64) {
        let start = self.log.start_of_last_bytes(self.snapshot_position, kept_len).min(needed_after);
        if start > self.log.start().sequence {
            self.log.trim_to(start);
            self.writes.dirty = true;
        }
    }

    /// Promises to accept nothing older than `fence`. Returns the newer fence if there is one.
    ///
    /// The log stays whole, even if the replica is not a member. Its last entries may have been acknowledged without its
    /// knowledge, and it may be the last one that has them.
    pub(super) fn seal(&mut self, fence: Fence) -> Result<(), Fence> {
        if fence.partition != self.sealed_fence.partition || self.sealed_fence.supersedes(&fence) {
            mark!("replica: it refused an older fence");
            return Err(self.sealed_fence);
        }

        if fence.supersedes(&self.sealed_fence) {
            self.sealed_fence = fence;
            // The log has matched the previous primary's log, but may differ from the new primary's.
            self.matched = 0;
            self.writes.dirty = true;
        }
        Ok(())
    }

    /// Accepts entries that follow `prev`. The fence is checked here, where the log changes.
    pub(super) fn accept(
        &mut self,
        fence: &Fence,
        prev: LogPosition,
        entries: Vec<ReplicatedEntry<E>>,
    ) -> Result<(), LogMismatch> {
        if *fence != self.sealed_fence
            || !self.log.contains(prev)
            || !epochs_rise(prev.epoch, &entries, fence.epoch)
        {
            return Err(LogMismatch);
        }

        let mut sequence = prev.sequence;
        for entry in entries {
            sequence += 1;
            match self.log.get(sequence) {
                Some(here) if here.epoch == entry.epoch => continue,
                // Committed entries are never truncated. After an accepted loss, a state snapshot replaces the whole
                // log.
                Some(_) if sequence <= self.commit_index => {
                    mark!("replica: it refused to replace a committed entry");
                    return Err(LogMismatch);
                }
                Some(_) => self.truncate_after(sequence - 1),
                None => {}
            }
            self.log.push(entry);
        }

        self.matched = self.matched.max(sequence);
        Ok(())
    }

    /// Replaces log and state by those of a state snapshot, if it is newer than the commit index. `false`: the log
    /// already contains its position, and therefore matches the primary's up to there.
    pub(super) fn install_snapshot(&mut self, header: &StateSnapshotHeader) -> Result<bool, LogMismatch> {
        let position = header.position;
        if header.fence != self.sealed_fence {
            return Err(LogMismatch);
        }

        let replaces = !self.log.contains(position);
        if replaces {
            // An older state would take back entries that are committed here.
            if position <= self.commit_position() {
                mark!("replica: it refused a state snapshot behind its commit index");
                return Err(LogMismatch);
            }
            mark!("replica: a state snapshot replaced its log");
            self.log = Log::new(position);
            self.commit_index = position.sequence;
            self.snapshot_position = position;
            // The disk has only the previous log, which must not count for acknowledgements of the new log (R8).
            self.writes.truncate_after(0);
        }

        self.matched = self.matched.max(position.sequence);
        Ok(replaces)
    }

    /// Appends an entry of this node's own primary.
    pub(super) fn push(&mut self, entry: ReplicatedEntry<E>) {
        self.log.push(entry);
        self.matched = self.log.end();
    }

    pub(super) fn advance_commit_index(&mut self, now: MonotonicTime, commit_index: u64) {
        // Entries beyond `matched` may come from a previous primary, and this commit index doesn't cover them.
        self.commit_index = self.commit_index.max(commit_index.min(self.matched));
        self.last_contact = Some(now);
    }

    /// Forgets up to where the log matches another one, because this node's primary turns to another source.
    pub(super) const fn forget_matched(&mut self) {
        self.matched = 0;
    }

    /// Truncates the uncommitted entries after `sequence`.
    pub(super) fn truncate_uncommitted_after(&mut self, sequence: u64) {
        self.truncate_after(sequence.max(self.commit_index));
    }

    fn truncate_after(&mut self, sequence: u64) {
        if sequence < self.log.end() {
            mark!("replica: it cut off uncommitted entries");
            self.log.truncate_after(sequence);
            self.writes.truncate_after(sequence);
        }
    }

    fn reply_sealed(&self) -> DeferredReply<E> {
        let reply = Reply::Sealed {
            fence: self.sealed_fence,
            replica: self.id.clone(),
            former_store_ids: self.former_store_ids.clone(),
            last: self.log.last(),
            commit_position: self.commit_position(),
        };
        DeferredReply { after: self.write_for_promise(), reply }
    }

    fn reply_acked(&self) -> DeferredReply<E> {
        let after = self.write_for_ack();
        DeferredReply {
            after,
            reply: Reply::Acked { fence: self.sealed_fence, replica: self.id.clone(), end: self.matched },
        }
    }

    fn reply_behind(&self, prev: LogPosition) -> DeferredReply<E> {
        let fence = self.sealed_fence;
        let replica = self.id.clone();
        let last = self.log.last();
        let commit_position = self.commit_position();
        DeferredReply {
            // The primary counts the common entries in this reply as acknowledged (R8).
            after: self.write_for_ack(),
            reply: Reply::Behind { fence, replica, prev, last, commit_position },
        }
    }

    fn reply_rejected(&self, fence: Fence, sealed_fence: Fence) -> DeferredReply<E> {
        DeferredReply {
            after: None,
            reply: Reply::Rejected { fence, replica: self.id.clone(), sealed_fence },
        }
    }

    fn reply_fetch(
        &self,
        config: &Config,
        requester_store_id: StoreId,
        last: LogPosition,
        shared: LogPosition,
    ) -> DeferredReply<E> {
        let fence = self.sealed_fence;
        let replica = self.id.clone();
        let prev = [last, shared, LogPosition::ZERO].into_iter().find(|prev| self.log.contains(*prev));
        let reply = match prev {
            Some(prev) => {
                let entries_max = config.fetch_entries_max;
                let bytes_max = config.fetch_bytes_max;
                let entries = self.log.batch(prev.sequence + 1, u64::MAX, entries_max, bytes_max);
                Reply::Tail { fence, replica, prev, entries }
            }
            None => {
                let header = StateSnapshotHeader {
                    fence,
                    store_id: requester_store_id,
                    in_sync_store_id: Some(requester_store_id),
                    position: self.snapshot_position,
                };
                Reply::StateSnapshot { header, replica }
            }
        };

        DeferredReply { after: self.write_for_promise(), reply }
    }
}

impl<E> ReplicaLog<E> {
    /// Id of this replica.
    pub const fn id(&self) -> &ReplicaId {
        &self.id
    }

    /// Previous store ids whose data the replica continues, the newest last.
    pub fn former_store_ids(&self) -> &[StoreId] {
        &self.former_store_ids
    }

    /// When the replica acknowledges entries.
    pub const fn acks(&self) -> AckPolicy {
        self.acks
    }

    /// The newest fence of a primary that has contacted the replica.
    pub const fn sealed_fence(&self) -> &Fence {
        &self.sealed_fence
    }

    /// Position of the last entry in its log.
    pub fn last(&self) -> LogPosition {
        self.log.last()
    }

    /// Position of the last committed entry that it knows of. Apply entries up to here, in every mode.
    pub fn commit_position(&self) -> LogPosition {
        self.log.position_at(self.commit_index).unwrap_or(self.log.start())
    }

    /// Position of the last entry that the newest primary's log is known to contain too. Before any entry of this
    /// primary has arrived, it is the commit index, unless a loss was accepted.
    pub(super) fn shared_position(&self) -> LogPosition {
        let sequence = if self.matched > 0 { self.matched } else { self.commit_index };
        self.log.position_at(sequence).unwrap_or(self.log.start())
    }

    /// Sequence number up to which the log matches that of the newest primary. It falls when a newer primary appears.
    pub const fn matched(&self) -> u64 {
        self.matched
    }

    /// Position of the newest state snapshot.
    pub const fn snapshot_position(&self) -> LogPosition {
        self.snapshot_position
    }

    /// Start of the log: position of the last entry that was trimmed.
    pub const fn start(&self) -> LogPosition {
        self.log.start()
    }

    /// The entry with this sequence number.
    pub fn entry(&self, sequence: u64) -> Option<&ReplicatedEntry<E>> {
        self.log.get(sequence)
    }

    /// True if the log contains this entry. An applied entry that the log no longer contains was undone.
    pub fn contains(&self, position: LogPosition) -> bool {
        self.log.contains(position)
    }

    /// All entries after [`Self::start`].
    pub fn entries(&self) -> impl Iterator<Item = &ReplicatedEntry<E>> {
        self.log.entries()
    }

    /// Number of entries in the log.
    pub fn len(&self) -> usize {
        self.log.len()
    }

    /// True if the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Time of the latest commit index from the primary. Reads on this replica may be older than that.
    pub const fn last_contact(&self) -> Option<MonotonicTime> {
        self.last_contact
    }

    /// True if a state snapshot is due. This is the case after the configured number of newly committed entries. It is
    /// also the case if the log takes twice the memory that is kept after trimming, and at least a quarter of its
    /// entries are new. The second condition bounds the cost of trimming if entries wait for other replicas.
    pub fn needs_snapshot(&self, config: &Config) -> bool {
        let new = self.commit_index.saturating_sub(self.snapshot_position.sequence);
        let is_large = self.log.wire_len() >= 2 * KEEP_LEN_MAX && new > 0 && 4 * new >= self.log.len() as u64;
        new >= config.snapshot_every_entries || is_large
    }
}

/// The entries do not follow the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogMismatch;

/// True if the epochs never fall, and none is newer than `newest`.
fn epochs_rise<E>(mut before: Epoch, entries: &[ReplicatedEntry<E>], newest: Epoch) -> bool {
    entries.iter().all(|entry| std::mem::replace(&mut before, entry.epoch) <= entry.epoch)
        && entries.last().is_none_or(|last| last.epoch <= newest)
}

#[cfg(test)]
mod tests;
