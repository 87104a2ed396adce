//! Tracks one replica's disk writes, and the responses that are waiting for them.

use std::collections::VecDeque;

use bytes::Bytes;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, Phase, ReplicaLog, ReplicatedEntry, WriteNumber};

use super::applied_state::AppliedState;
use super::{ReplicaActions, Role};
use crate::replication::store::records::{self, RecordBuffer, StateRecord, StoredContents};
use crate::replication::transfer::frames::SlottedReply;
use crate::table::Sizes;

/// The log grows by at least this many bytes or entries before the state is written again.
const LOG_LEN_MIN: u64 = 4 << 20;
const LOG_ENTRIES_MIN: u64 = 16_384;
/// The limits above are this many times higher if the program skipped fields. If a newer version of it starts before
/// that, it reads these fields from the log.
const LOG_GROWS_PARTIAL: u64 = 4;
/// Health reports a log without a state snapshot from this many bytes on.
const OVERDUE_LEN_MIN: u64 = 64 << 20;

/// Maximum number of responses that wait for the disk. The oldest are dropped, and their primary resends its requests.
const HELD_REPLIES_MAX: usize = 256;
/// Approximate size of an entry without its data.
const ENTRY_HEAD_LEN: u64 = 64;

/// The sizes from which a node decides about a replica's checkpoints, in bytes.
pub(crate) struct TableUsage {
    pub(crate) table: Sizes,
    /// Length of the log since the last state snapshot.
    pub(crate) log_len: u64,
    /// Length of that snapshot, without the rows in files.
    pub(crate) state_len: u64,
    /// True if the next state snapshot is being written.
    pub(crate) is_writing: bool,
    /// True if the log has fields that are missing from the state.
    pub(crate) is_partial: bool,
}

/// The part of the segments and the store that one replica needs.
pub(crate) struct DiskUsage {
    /// The oldest segment that it needs. `None`: its log is in none yet.
    pub(crate) oldest_segment: Option<u64>,
    /// Sizes of its log and its last written state, in bytes.
    pub(crate) log_len: u64,
    pub(crate) state_len: u64,
    /// True if a state snapshot would allow the log to be trimmed.
    pub(crate) can_trim_log: bool,
}

/// Tracks one replica's disk writes, and the responses that are waiting for them.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    contents: StoredContents,
    /// The last write in a segment, unless an fsync has taken it over.
    unsynced: Option<WriteNumber>,
    written: WriteNumber,
    /// True if the replica is queued for the next batch.
    is_queued: bool,
    /// True if its state is being written, or will be soon.
    is_writing_state: bool,
    rewrite: Rewrite,
    /// True if this run has written its state.
    has_written_state: bool,
    /// Nothing further is written, because the replica was deleted or the disk failed.
    is_closed: bool,
    /// Set while the disk lags so far that acknowledgements wait for it in every mode: the policy that applies afterwards.
    acks_after_lag: Option<AckPolicy>,
    /// Number of bytes in the log since the last written state.
    log_len: u64,
    /// Number of bytes in the log before that, as long as no state that replaces them is on disk.
    unreplaced_len: u64,
    /// Responses that are waiting for a write, in the order of those writes.
    held_replies: VecDeque<WaitingReply>,
}

/// Progress of the state snapshot that follows a repair. The log doesn't have the repair, so a restart before that would undo it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Rewrite {
    #[default]
    None,
    /// A write that is already running may have the state from before.
    Requested,
    Running,
}

#[derive(Debug)]
struct WaitingReply {
    after: WriteNumber,
    answer: SlottedReply,
}

impl DiskState {
    /// Continues with a log that was read from the disk.
    pub(super) fn of(contents: StoredContents, log: &ReplicaLog<Bytes>) -> Self {
        let saved = log.snapshot_position().sequence.saturating_sub(log.start().sequence) as usize;
        Self { contents, log_len: len_of(log.entries().skip(saved)), ..Self::default() }
    }

    /// Requests the disk writes that this replica needs.
    pub(super) fn request_writes(&mut self, role: &Role, applied: &AppliedState, out: &mut ReplicaActions) {
        let (replica_log, is_opening) = match role {
            Role::Secondary(replica_log) => (&**replica_log, false),
            Role::Primary(primary) => {
                let replica_log = primary.logic.own_replica();
                (replica_log, primary.logic.phase() < Phase::Serving && replica_log.promises_after_disk())
            }
            Role::Changing => return,
        };
        if self.is_closed {
            return;
        }

        let is_urgent = is_opening
            || replica_log.acks() == AckPolicy::AfterDisk
            || !self.held_replies.is_empty()
            || out.disk_write.is_some();
        let has_changes = replica_log.has_writes() || self.unsynced.is_some();
        if has_changes && !std::mem::replace(&mut self.is_queued, true) {
            out.disk_write = Some(is_urgent);
        }

        let behind =
            replica_log.commit_position().sequence.saturating_sub(replica_log.snapshot_position().sequence);
        let rewrites = self.rewrite == Rewrite::Requested && !self.is_writing_state;
        if rewrites {
            self.rewrite = Rewrite::Running;
        }
        if rewrites || (applied.error().is_none() && self.needs_state_write(behind, applied.is_partial())) {
            self.is_writing_state = true;
            out.needs_state_write = true;
        }
    }

    /// Adds all changes to the journal. A replica's first write to the segments contains its whole log.
    pub(super) fn write_to_journal(
        &mut self,
        partition: PartitionId,
        role: &mut Role,
        journal: &mut RecordBuffer,
    ) {
        if self.contents.spans.oldest().is_none() {
            role.request_whole_write();
        }
        if self.is_closed {
            return;
        }
        let Some(write) = role.take_write() else { return };

        let state = self.contents.state_at(write.snapshot_position);
        journal.add(|bytes| records::encode_write(bytes, partition, &write, state));
        self.contents.spans.add(journal.segment, &write);
        self.log_len += len_of(&write.entries);
        self.unsynced = Some(write.number);
    }

    /// Adds the whole log to a segment.
    pub(super) fn rewrite_log(
        &mut self,
        partition: PartitionId,
        role: &mut Role,
        journal: &mut RecordBuffer,
    ) {
        // Rewritten entries don't count towards the next state snapshot.
        let log_len = self.log_len;
        role.request_whole_write();
        self.write_to_journal(partition, role, journal);
        self.log_len = log_len;
    }

    /// Records that a batch has taken the replica, so that its next change queues it again.
    pub(super) const fn handle_dequeued(&mut self) {
        self.is_queued = false;
    }

    /// Takes the last write that the next fsync covers.
    pub(super) const fn take_unsynced(&mut self) -> Option<WriteNumber> {
        self.unsynced.take()
    }

    pub(super) const fn contents(&self) -> &StoredContents {
        &self.contents
    }

    pub(crate) fn take_stale_states(&mut self) -> Vec<u64> {
        self.contents.take_stale_states()
    }

    /// Records whether the disk lags so far that acknowledgements have to wait for it.
    pub(super) fn set_lagging(&mut self, role: &mut Role, is_lagging: bool) {
        if is_lagging {
            // Every timer makes this call, and only the first one sees the policy from before the lag.
            self.acks_after_lag.get_or_insert(role.replica_log().next_acks());
            role.set_acks(AckPolicy::AfterDisk);
        } else if let Some(acks) = self.acks_after_lag.take() {
            role.set_acks(acks);
        }
    }

    /// Sets the policy for the time in which the disk doesn't lag.
    pub(super) fn set_acks(&mut self, role: &mut Role, acks: AckPolicy) {
        match &mut self.acks_after_lag {
            Some(after_lag) => *after_lag = acks,
            None => role.set_acks(acks),
        }
    }

    /// Records that this write is on disk, and moves the responses that were waiting for it into `into`.
    pub(super) fn handle_written(&mut self, ticket: WriteNumber, into: &mut Vec<SlottedReply>) {
        self.written = self.written.max(ticket);
        while let Some(held) = self.held_replies.pop_front_if(|held| held.after <= ticket) {
            into.push(held.answer);
        }
    }

    /// Withholds a response until a write is on disk. Returns the response if the write is already there.
    pub(crate) fn hold_reply(&mut self, after: WriteNumber, response: SlottedReply) -> Option<SlottedReply> {
        if after <= self.written {
            return Some(response);
        }
        if !self.is_closed {
            // Insert in order. Responses can arrive here out of order, and `handle_written` looks only at the front.
            let at = self.held_replies.partition_point(|held| held.after <= after);
            self.held_replies.insert(at, WaitingReply { after, answer: response });
            if self.held_replies.len() > HELD_REPLIES_MAX {
                self.held_replies.pop_front();
            }
        }
        None
    }

    /// Upper bound of the log since the last state, in bytes.
    pub(super) const fn unsaved_len_max(&self) -> u64 {
        // The count starts again with each run and each state write.
        if self.has_written_state && !self.is_writing_state { self.log_len } else { u64::MAX }
    }

    /// `None`: the replica can write no checkpoint.
    pub(super) fn table_usage(&self, applied: &AppliedState) -> Option<TableUsage> {
        let is_usable = applied.error().is_none() && applied.position().sequence > 0;
        (is_usable && !self.is_closed).then(|| TableUsage {
            table: applied.table().sizes(),
            log_len: self.log_len,
            state_len: self.contents.state_len(),
            is_writing: self.is_writing_state,
            is_partial: applied.is_partial(),
        })
    }

    /// Returns whether nothing further is written.
    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Stops writing. The responses that are waiting for a write are dropped.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.unsynced = None;
        self.held_replies.clear();
    }

    /// Returns whether the state should be written. The log since the last state must be long, and at least as long as
    /// that state, so that state snapshots at most double the written bytes. `is_partial` means that the log has fields
    /// that are missing from the state.
    fn needs_state_write(&self, entries: u64, is_partial: bool) -> bool {
        let times = if is_partial { LOG_GROWS_PARTIAL } else { 1 };
        let long = self.log_len >= times * LOG_LEN_MIN || entries >= times * LOG_ENTRIES_MIN;
        long && !self.is_writing_state && !self.is_closed && self.log_len >= self.contents.state_len()
    }

    /// Records that the state has to be written. Returns `false` if that was already known.
    pub(super) const fn request_state_write(&mut self) -> bool {
        !std::mem::replace(&mut self.is_writing_state, true)
    }

    /// Records that the state is being serialised. Later entries count towards the next state snapshot.
    pub(crate) fn begin_state_write(&mut self) {
        self.unreplaced_len += std::mem::take(&mut self.log_len);
    }

    /// Returns whether the log is several times as long as it should be at the next state snapshot.
    pub(super) fn is_snapshot_overdue(&self) -> bool {
        self.unreplaced_len + self.log_len > OVERDUE_LEN_MIN.max(4 * self.contents.state_len())
    }

    /// Records that the state write has finished. After a failure, the replica tries again once its log has grown
    /// further.
    pub(crate) const fn end_state_write(&mut self) {
        self.is_writing_state = false;
        if matches!(self.rewrite, Rewrite::Running) {
            self.rewrite = Rewrite::None;
        }
    }

    /// Records that the state has changed without a log entry.
    pub(super) const fn request_rewrite(&mut self) {
        self.rewrite = Rewrite::Requested;
    }

    pub(super) fn awaits_rewrite(&self) -> bool {
        self.rewrite != Rewrite::None && !self.is_closed
    }

    /// Called once the store has all bytes of a state. `is_accepted` means that the state machine has accepted it.
    pub(crate) fn handle_state_written(
        &mut self,
        position: LogPosition,
        state: StateRecord,
        is_accepted: bool,
    ) {
        if is_accepted {
            self.contents.set_state(position, state);
            self.has_written_state = true;
            self.unreplaced_len = 0;
        } else {
            self.contents.discard_state(state);
        }
    }
}

fn len_of<'a>(entries: impl IntoIterator<Item = &'a ReplicatedEntry<Bytes>>) -> u64 {
    entries.into_iter().map(|entry| entry.wire_len() as u64 + ENTRY_HEAD_LEN).sum()
}
