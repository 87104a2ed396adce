//! Writes one replica to disk, and continues what waited for that.

use std::collections::VecDeque;

use bytes::Bytes;
use tumen_core::cluster::snapshot::Mode;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::wire::Reply as CopyReply;
use tumen_core::partitions::replication::{AckPolicy, DiskWrite, Entry, Phase, ReplicaLog, WriteNumber};
use tumen_core::time::Moment;
use tumen_storage::journal::Journaled;

use super::{Inner, LocalReplica, ReplicaActions, Role, acks_of};
use crate::replication::leadership::state::StateError;
use crate::replication::store::records::{self, RecordBuffer, StateRecord, StoredContents};
use crate::replication::transfer::frames::ReplySlot;
use crate::store::Batch;

/// The log grows by at least this many bytes or entries before the state is written again.
const LOG_LEN_MIN: u64 = 4 << 20;
const LOG_ENTRIES_MIN: u64 = 16_384;
/// The limits above are this many times higher if the program skipped fields. If a newer version of it starts before
/// that, it reads these fields from the log.
const LOG_GROWS_PARTIAL: u64 = 4;
/// Maximum number of answers that wait for the disk. The oldest are dropped, and their primary repeats its requests.
const HELD_REPLIES_MAX: usize = 256;
/// Approximate size of an entry without its data.
const ENTRY_HEAD_LEN: u64 = 64;

/// The part of the segments and the store that one replica needs.
pub(crate) struct DiskUsage {
    /// The oldest segment that it needs. `None`: its log is in none yet.
    pub(crate) oldest_segment: Option<u64>,
    /// Sizes of its log and its last written state, in bytes.
    pub(crate) log_len: u64,
    pub(crate) state_len: u64,
    /// True if a state snapshot would cut its log.
    pub(crate) can_cut_log: bool,
}

/// Progress of one replica's disk writes, and the answers that wait for them.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    contents: StoredContents,
    /// Changes that the store lacks: all writes since the last batch, merged into one.
    unsaved: Option<DiskWrite<Bytes>>,
    /// The last write in a segment, unless an fsync has taken it over.
    unsynced: Option<WriteNumber>,
    written: WriteNumber,
    /// True if the replica is queued for the next batch.
    is_queued: bool,
    /// True if its state is being written, or will be soon.
    is_writing_state: bool,
    /// True if this run has written its state.
    has_written_state: bool,
    /// Nothing further is written, because the replica was deleted or the disk failed.
    is_closed: bool,
    /// Set while the disk lags so far that acknowledgements wait for it in every mode: the policy that applies afterwards.
    acks_after_lag: Option<AckPolicy>,
    /// Number of bytes in the log since the last written state.
    log_len: u64,
    /// Answers that wait for a write, in the order of these writes.
    held_replies: VecDeque<(WriteNumber, ReplySlot, CopyReply<Bytes>)>,
}

impl DiskState {
    /// Continues with a log that was read from the disk.
    pub(super) fn of(contents: StoredContents, log: &ReplicaLog<Bytes>) -> Self {
        let saved = log.snapshot_position().sequence.saturating_sub(log.start().sequence) as usize;
        Self { contents, log_len: len_of(log.entries().skip(saved)), ..Self::default() }
    }

    /// Adds a write to the journal. Returns whether the store has to receive it, and lacked no earlier one.
    pub(crate) fn add_to_journal(
        &mut self,
        partition: PartitionId,
        write: DiskWrite<Bytes>,
        journal: &mut RecordBuffer,
    ) -> bool {
        let state = self.contents.state_at(write.snapshot_position);
        journal.add(|bytes| records::encode_write(bytes, partition, &write, state));
        if let Some(segment) = journal.segment {
            self.contents.spans.add(segment, &write);
            self.log_len += len_of(&write.entries);
            (self.unsaved, self.unsynced) = (None, Some(write.number));
            return false;
        }
        let is_first = self.unsaved.is_none();
        self.add_unsaved(write);
        is_first
    }

    /// Adds a write to those that the store lacks.
    fn add_unsaved(&mut self, write: DiskWrite<Bytes>) {
        match &mut self.unsaved {
            Some(earlier) => records::merge_writes(earlier, write),
            None => self.unsaved = Some(write),
        }
    }

    /// Puts the changes that the store lacks into a batch. Returns the last write among them.
    pub(crate) fn put_unsaved(
        &mut self,
        partition: PartitionId,
        batch: Batch,
    ) -> (Batch, Option<WriteNumber>) {
        let Some(write) = self.unsaved.take() else { return (batch, None) };
        let ticket = write.number;
        self.log_len += len_of(&write.entries);
        (self.contents.put(partition, &write, batch), Some(ticket))
    }

    /// The disk has this write: takes out the answers that waited for it.
    fn handle_written(&mut self, ticket: WriteNumber, into: &mut Vec<(ReplySlot, CopyReply<Bytes>)>) {
        self.written = self.written.max(ticket);
        while let Some((_, slot, reply)) = self.held_replies.pop_front_if(|(after, ..)| *after <= ticket) {
            into.push((slot, reply));
        }
    }

    /// Holds an answer back until a write is on disk. Returns the answer if it already is.
    fn hold_reply(
        &mut self,
        after: WriteNumber,
        slot: ReplySlot,
        reply: CopyReply<Bytes>,
    ) -> Option<(ReplySlot, CopyReply<Bytes>)> {
        if after <= self.written {
            return Some((slot, reply));
        }
        if !self.is_closed {
            let at = self.held_replies.partition_point(|(other, ..)| *other <= after);
            self.held_replies.insert(at, (after, slot, reply));
            if self.held_replies.len() > HELD_REPLIES_MAX {
                self.held_replies.pop_front();
            }
        }
        None
    }

    /// Returns whether an answer waits for a write.
    fn has_held_replies(&self) -> bool {
        !self.held_replies.is_empty()
    }

    /// Upper bound of the log since the last state, and the length of that state, in bytes.
    pub(super) fn lens(&self) -> (u64, u64) {
        // The count starts again with each run and each state write.
        let is_counted = self.has_written_state && !self.is_writing_state;
        (if is_counted { self.log_len } else { u64::MAX }, self.contents.state_len())
    }

    /// Length of the log since the last state in bytes, and whether the next state is on its way.
    pub(super) const fn unsaved(&self) -> (u64, bool) {
        (self.log_len, self.is_writing_state)
    }

    /// Returns whether nothing further is written.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Stops writing. The answers that wait for a write are dropped.
    fn close(&mut self) {
        self.is_closed = true;
        (self.unsaved, self.unsynced) = (None, None);
        self.held_replies.clear();
    }

    /// Returns whether the state should be written. The log since the last state must be long, and at least as long as
    /// that state, so that this at most doubles the number of written bytes. `is_partial`: the state lacks fields that
    /// the log has.
    fn needs_state_write(&self, entries: u64, is_partial: bool) -> bool {
        let times = if is_partial { LOG_GROWS_PARTIAL } else { 1 };
        let long = self.log_len >= times * LOG_LEN_MIN || entries >= times * LOG_ENTRIES_MIN;
        long && !self.is_writing_state && !self.is_closed && self.log_len >= self.contents.state_len()
    }

    /// The state has to be written. `false`: that was known already.
    pub(super) const fn request_state_write(&mut self) -> bool {
        !std::mem::replace(&mut self.is_writing_state, true)
    }

    /// The state is being serialised. Later entries belong to the next one.
    pub(super) fn begin_state_write(&mut self) {
        self.log_len = 0;
    }

    /// The store has all bytes of a state. `is_accepted`: the state machine accepted it.
    pub(crate) fn handle_state_written(
        &mut self,
        position: LogPosition,
        state: StateRecord,
        is_accepted: bool,
    ) {
        if is_accepted {
            self.contents.set_state(position, state);
            self.has_written_state = true;
        } else {
            self.contents.discard_state(state);
        }
    }
}

fn len_of<'a>(entries: impl IntoIterator<Item = &'a Entry<Bytes>>) -> u64 {
    entries.into_iter().map(|entry| entry.wire_len() as u64 + ENTRY_HEAD_LEN).sum()
}

impl Journaled for LocalReplica {
    fn write_to_journal(&self, journal: &mut RecordBuffer, is_saved_next: bool) -> bool {
        let mut inner = self.lock();
        if is_saved_next && let Some(disk_state) = &mut inner.disk_state {
            disk_state.is_queued = false;
        }
        inner.may_ack_before_disk() && inner.write_to_journal(self.partition, journal)
    }

    fn write_for_sync(&self, journal: &mut RecordBuffer) -> Option<WriteNumber> {
        let mut inner = self.lock();
        inner.write_to_journal(self.partition, journal);
        let disk_state = inner.disk_state.as_mut()?;
        disk_state.is_queued = false;
        disk_state.unsynced.take()
    }
}

impl LocalReplica {
    /// Adds the replica's changes to a segment, ahead of the batch for which it is queued.
    pub(crate) fn write_early(&self, journal: &mut RecordBuffer) {
        self.lock().write_to_journal(self.partition, journal);
    }

    /// Adds the replica's whole log to a segment.
    pub(crate) fn rewrite_log(&self, journal: &mut RecordBuffer) {
        let mut inner = self.lock();
        let Some(log_len) = inner.disk_state.as_ref().map(|disk_state| disk_state.log_len) else { return };
        inner.request_whole_write();
        inner.write_to_journal(self.partition, journal);
        if let Some(disk_state) = &mut inner.disk_state {
            disk_state.log_len = log_len;
        }
    }

    /// Adds the whole log to the records of another directory, and changes nothing here. Returns the state that it names.
    pub(crate) fn copy_log(&self, to: &mut RecordBuffer) -> Option<StateRecord> {
        let inner = self.lock();
        let mut log = inner.replica_log().clone();
        let state = inner.disk_state.as_ref()?.contents.clone().state_at(log.snapshot_position());
        drop(inner);
        log.request_whole_write();
        let write = log.take_write()?;
        to.add(|bytes| records::encode_write(bytes, self.partition, &write, state));
        state
    }

    /// The newest fence that the replica has sealed.
    pub(crate) fn sealed_fence(&self) -> Fence {
        *self.lock().replica_log().sealed_fence()
    }

    /// The part of the disk that this replica needs.
    pub(crate) fn disk_usage(&self) -> DiskUsage {
        let inner = self.lock();
        let log = inner.replica_log();
        let contents = inner.disk_state.as_ref().map(|disk_state| &disk_state.contents);
        DiskUsage {
            oldest_segment: contents.and_then(|contents| contents.spans.oldest()),
            log_len: log.wire_len() as u64,
            state_len: contents.map_or(0, StoredContents::state_len),
            can_cut_log: inner.state_error.is_none() && log.commit_position() > log.snapshot_position(),
        }
    }

    /// Takes the numbers of the states that are not needed once the disk has the replica's last write.
    pub(crate) fn take_stale_states(&self) -> Vec<u64> {
        self.lock()
            .disk_state
            .as_mut()
            .map(|disk_state| disk_state.contents.take_stale_states())
            .unwrap_or_default()
    }

    /// The state has to be written. `false`: that was known already.
    pub(crate) fn request_state_write(&self) -> bool {
        self.lock().disk_state.as_mut().is_some_and(DiskState::request_state_write)
    }

    /// A copy of the replica's log.
    #[cfg(test)]
    pub(crate) fn log(&self) -> ReplicaLog<Bytes> {
        self.lock().replica_log().clone()
    }

    /// Adds the replica's changes to a batch for the store. With a journal, changes that the journal still lacks stay
    /// behind. The flag is true if there are any and the replica isn't queued yet; the caller then has to queue it.
    pub(crate) fn take_write(&self, has_journal: bool, batch: Batch) -> (Batch, Option<WriteNumber>, bool) {
        let mut inner = self.lock();
        let waits_for_journal = has_journal && inner.may_ack_before_disk();
        let write = if waits_for_journal { None } else { inner.take_write() };
        let has_more = waits_for_journal && inner.replica_log().has_writes();
        let Some(disk_state) = &mut inner.disk_state else { return (batch, None, false) };
        let must_queue =
            has_more && !disk_state.is_closed() && !std::mem::replace(&mut disk_state.is_queued, true);
        if !waits_for_journal {
            disk_state.is_queued = false;
        }
        if let Some(write) = write {
            disk_state.add_unsaved(write);
        }
        let (batch, ticket) = disk_state.put_unsaved(self.partition, batch);
        (batch, ticket, must_queue)
    }

    /// The disk has this write and all earlier ones.
    pub(crate) fn handle_written(&self, now: Moment, ticket: WriteNumber, out: &mut ReplicaActions) {
        self.with(out, |inner, effects, out| {
            inner.now = now;
            match &mut inner.role {
                Role::Secondary(replica_log) => replica_log.handle_written(ticket),
                Role::Primary(primary) => effects.extend(primary.logic.handle_written(now, ticket)),
                Role::Changing => {}
            }
            if let Some(disk_state) = &mut inner.disk_state {
                disk_state.handle_written(ticket, &mut out.written_replies);
            }
        });
    }

    /// Holds an answer back until a write is on disk. Returns the answer if it already is.
    pub(crate) fn hold_reply(
        &self,
        after: WriteNumber,
        slot: ReplySlot,
        reply: CopyReply<Bytes>,
    ) -> Option<(ReplySlot, CopyReply<Bytes>)> {
        self.lock().disk_state.as_mut()?.hold_reply(after, slot, reply)
    }

    /// Reason why this program can't read the replica's data, if it can't.
    pub(crate) fn unreadable(&self) -> Option<String> {
        match &self.lock().state_error {
            Some(why @ (StateError::Entry { .. } | StateError::Snapshot(_))) => Some(why.to_string()),
            Some(StateError::Unwritable(_) | StateError::Unnumbered | StateError::Files(_)) | None => None,
        }
    }

    /// Returns whether a worker keeps a replay for another version.
    pub(crate) fn has_replay(&self) -> bool {
        self.lock().has_replay
    }

    /// The state is about to be serialised for the disk.
    pub(crate) fn begin_state_write(&self) {
        if let Some(disk_state) = &mut self.lock().disk_state {
            disk_state.begin_state_write();
        }
    }

    /// The disk has the whole state of this position. `false`: the replica was deleted, and will never free that state.
    pub(crate) fn handle_state_written(
        &self,
        now: Moment,
        position: LogPosition,
        state: StateRecord,
        out: &mut ReplicaActions,
    ) -> bool {
        self.with(out, |inner, effects, _| {
            let keep = inner.config.keep_entries;
            // The same state may have other files than before.
            let is_same =
                position == inner.replica_log().snapshot_position() && position != LogPosition::ZERO;
            let is_accepted = match &mut inner.role {
                Role::Secondary(replica_log) if is_same => {
                    replica_log.request_write();
                    true
                }
                Role::Primary(primary) if is_same => {
                    primary.logic.request_write();
                    true
                }
                Role::Secondary(replica_log) => replica_log.handle_state_snapshot_saved(position, keep),
                Role::Primary(primary) => match primary.logic.handle_state_snapshot_saved(now, position) {
                    Ok(more) => {
                        effects.extend(more);
                        true
                    }
                    Err(_) => false,
                },
                Role::Changing => false,
            };
            if let Some(disk_state) = &mut inner.disk_state {
                disk_state.is_writing_state = false;
                disk_state.handle_state_written(position, state, is_accepted);
            }
            inner.is_partial &= !is_accepted;
            inner.disk_state.as_ref().is_some_and(|disk_state| !disk_state.is_closed)
        })
    }

    /// Writing the state failed. The replica tries again when its log has grown further.
    pub(crate) fn handle_state_failed(&self) {
        if let Some(disk_state) = &mut self.lock().disk_state {
            disk_state.is_writing_state = false;
        }
    }

    /// The disk accepts no further writes, so nothing is logged from now on.
    pub(crate) fn end_writes(&self) {
        let mut inner = self.lock();
        if let Some(disk_state) = &mut inner.disk_state {
            disk_state.close();
        }
        if let Role::Primary(primary) = &mut inner.role {
            primary.close();
        }
    }
}

impl Inner {
    /// Adds all changes to the journal. A replica's first write to the segments has its whole log. Returns whether the
    /// store now lacks changes, and didn't before.
    fn write_to_journal(&mut self, partition: PartitionId, journal: &mut RecordBuffer) -> bool {
        let Some(disk_state) = &self.disk_state else { return false };
        if journal.segment.is_some() && disk_state.contents.spans.oldest().is_none() {
            self.request_whole_write();
        }
        match (self.take_write(), &mut self.disk_state) {
            (Some(write), Some(disk_state)) => disk_state.add_to_journal(partition, write, journal),
            _ => false,
        }
    }

    fn request_whole_write(&mut self) {
        match &mut self.role {
            Role::Secondary(replica_log) => replica_log.request_whole_write(),
            Role::Primary(primary) => primary.logic.request_whole_write(),
            Role::Changing => {}
        }
    }

    /// This stays true while the disk lags, because an acknowledgement from before may still be on its way.
    fn may_ack_before_disk(&self) -> bool {
        self.config.mode != Mode::Strong || self.replica_log().acks() == AckPolicy::BeforeDisk
    }

    /// Records whether the disk lags so far that acknowledgements have to wait for it.
    pub(super) fn set_disk_lags(&mut self, is_lagging: bool) {
        let present = self.replica_log().next_acks();
        let Some(disk_state) = &mut self.disk_state else { return };
        let acks = if is_lagging {
            disk_state.acks_after_lag.get_or_insert(present);
            AckPolicy::AfterDisk
        } else {
            let Some(acks) = disk_state.acks_after_lag.take() else { return };
            acks
        };
        self.set_acks(acks);
    }

    fn take_write(&mut self) -> Option<DiskWrite<Bytes>> {
        match &mut self.role {
            _ if self.disk_state.as_ref().is_none_or(DiskState::is_closed) => None,
            Role::Secondary(replica_log) => replica_log.take_write(),
            Role::Primary(primary) => primary.logic.take_write(),
            Role::Changing => None,
        }
    }

    /// Requests the disk writes that this replica needs.
    pub(super) fn request_writes(&mut self, out: &mut ReplicaActions) {
        let (replica_log, is_opening) = match &self.role {
            Role::Secondary(replica_log) => (&**replica_log, false),
            Role::Primary(primary) => {
                let replica_log = primary.logic.own_replica();
                (replica_log, primary.logic.phase() < Phase::Serving && replica_log.promises_after_disk())
            }
            Role::Changing => return,
        };
        let Some(disk_state) = self.disk_state.as_mut().filter(|disk_state| !disk_state.is_closed()) else {
            return;
        };
        let is_urgent = is_opening
            || replica_log.acks() == AckPolicy::AfterDisk
            || disk_state.has_held_replies()
            || out.disk_write.is_some();
        let has_changes =
            replica_log.has_writes() || disk_state.unsaved.is_some() || disk_state.unsynced.is_some();
        if has_changes && !std::mem::replace(&mut disk_state.is_queued, true) {
            out.disk_write = Some(is_urgent);
        }
        let behind =
            replica_log.commit_position().sequence.saturating_sub(replica_log.snapshot_position().sequence);
        if self.state_error.is_none() && disk_state.needs_state_write(behind, self.is_partial) {
            disk_state.is_writing_state = true;
            out.needs_state_write = true;
        }
    }

    /// Sets the group's mode, which determines when a replica with a disk acknowledges.
    pub(super) fn set_mode(&mut self, mode: Mode, out: &mut ReplicaActions) {
        let former = std::mem::replace(&mut self.config.mode, mode);
        if former != mode {
            out.past_phases = Some((former, std::mem::take(&mut self.phases)));
        }
        match &mut self.disk_state {
            Some(DiskState { acks_after_lag: Some(acks), .. }) => *acks = acks_of(mode),
            Some(_) => self.set_acks(acks_of(mode)),
            None => {}
        }
    }

    fn set_acks(&mut self, acks: AckPolicy) {
        match &mut self.role {
            Role::Secondary(replica_log) => replica_log.set_acks(acks),
            Role::Primary(primary) => primary.logic.set_acks(acks),
            Role::Changing => {}
        }
    }
}
