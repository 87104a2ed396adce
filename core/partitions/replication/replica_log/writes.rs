//! Disk writes of a replica, and the responses that wait for them.
//!
//! ```text
//!  changes ─ collect ─▶ take_write ─▶ under way ─▶ handle_written ─▶ answers that waited for this write, or an earlier one
//! ```

use std::collections::VecDeque;

use super::{AckPolicy, ReplicaLog};
use crate::ids::StoreId;
use crate::partitions::fence::Fence;
use crate::partitions::replication::log::Payload;
use crate::partitions::replication::{LogPosition, ReplicaId, ReplicatedEntry};

/// Number of a write. Each write contains all changes since the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteNumber(pub u64);

/// One atomic write to the disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DiskWrite<E> {
    /// Number of the write. Call [`ReplicaLog::handle_written`] once it is on disk.
    pub number: WriteNumber,
    /// Id of the replica.
    pub id: ReplicaId,
    /// Previous store ids whose data the replica continues.
    pub former_store_ids: Vec<StoreId>,
    /// Time at which the replica acknowledges entries, starting with this write. Pass it to [`ReplicaLog::restore`].
    pub acks: AckPolicy,
    /// The newest sealed fence.
    pub sealed_fence: Fence,
    /// Commit index.
    pub commit_index: u64,
    /// Position of the newest state snapshot. Its bytes must be on disk with this write or earlier. Older state is no
    /// longer needed.
    pub snapshot_position: LogPosition,
    /// Start of the log. Delete the entries up to here.
    pub start: LogPosition,
    /// Delete all entries after this sequence number, before the new ones are written.
    pub truncate_after: u64,
    /// New entries, the first one at `truncate_after + 1`.
    pub entries: Vec<ReplicatedEntry<E>>,
}

/// Collected changes, and writes in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PendingWrites {
    /// Sequence number up to which some write contains the log.
    pub(super) collected: u64,
    /// True if anything else changed that a response depends on.
    pub(super) dirty: bool,
    pub(super) last_issued: WriteNumber,
    pub(super) last_written: WriteNumber,
    /// Writes in progress, each with the sequence number up to which it contains the log.
    pub(super) in_flight: VecDeque<(WriteNumber, u64)>,
    /// Sequence number up to which the log is on disk.
    pub(super) on_disk: u64,
}

impl PendingWrites {
    /// The entries after `sequence` were truncated. A write in progress that contains them does not cover the entries
    /// that replace them.
    pub(super) fn truncate_after(&mut self, sequence: u64) {
        let ends = self.in_flight.iter_mut().map(|(_, end)| end);
        for end in ends.chain([&mut self.collected, &mut self.on_disk]) {
            *end = (*end).min(sequence);
        }
        self.dirty = true;
    }
}

impl<E: Payload> ReplicaLog<E> {
    /// The next write, if there is anything to write. A replica without a disk has none.
    pub fn take_write(&mut self) -> Option<DiskWrite<E>> {
        if !self.has_writes() {
            return None;
        }
        let end = self.log.end();
        let start = self.log.start();
        let truncate_after = self.writes.collected.max(start.sequence);
        let number = WriteNumber(self.writes.last_issued.0 + 1);
        self.writes.last_issued = number;
        self.writes.in_flight.push_back((number, end));
        self.writes.collected = end;
        self.writes.dirty = false;
        Some(DiskWrite {
            number,
            id: self.id.clone(),
            former_store_ids: self.former_store_ids.clone(),
            acks: self.next_acks(),
            sealed_fence: self.sealed_fence,
            commit_index: self.commit_index,
            snapshot_position: self.snapshot_position,
            start,
            truncate_after,
            entries: self.log.batch(truncate_after + 1, end, usize::MAX, usize::MAX),
        })
    }

    /// Makes the next write contain the whole log, so that the disk no longer needs the earlier writes.
    pub const fn request_whole_write(&mut self) {
        self.writes.collected = 0;
        self.writes.dirty = true;
    }

    /// Makes sure that there is a next write, because the state snapshot was saved again at the same position.
    pub const fn request_write(&mut self) {
        self.writes.dirty = true;
    }

    /// Size of the log's entries in bytes.
    pub const fn wire_len(&self) -> usize {
        self.log.wire_len()
    }

    /// This write and all earlier ones are on disk.
    pub fn handle_written(&mut self, number: WriteNumber) {
        self.writes.last_written = self.writes.last_written.max(number);
        if self.relaxed_after.take_if(|relaxed_after| *relaxed_after <= number).is_some() {
            self.acks = AckPolicy::BeforeDisk;
        }
        while let Some((_, end)) = self.writes.in_flight.pop_front_if(|(in_flight, _)| *in_flight <= number) {
            self.writes.on_disk = end;
        }
    }

    /// Changes the time at which the replica acknowledges entries. A replica without a disk never changes it.
    ///
    /// Before the replica acknowledges entries ahead of its disk, this setting itself must be on disk. Otherwise a
    /// restart would not detect that entries may be lost. In the other direction, the next write contains everything
    /// that was acknowledged before.
    pub fn set_acks(&mut self, acks: AckPolicy) {
        match (self.acks, acks) {
            (AckPolicy::AfterDisk, AckPolicy::BeforeDisk) if self.relaxed_after.is_none() => {
                self.writes.dirty = true;
                self.relaxed_after = self.write_of_all_changes();
            }
            (AckPolicy::BeforeDisk, AckPolicy::AfterDisk) => {
                self.writes.dirty = true;
                self.acks = acks;
            }
            // A write in progress may contain the other setting, so the next write corrects it.
            (AckPolicy::AfterDisk, AckPolicy::AfterDisk) if self.relaxed_after.take().is_some() => {
                self.writes.dirty = true;
            }
            _ => {}
        }
    }

    /// The policy that was set last. It may still wait for a write.
    pub const fn next_acks(&self) -> AckPolicy {
        if self.relaxed_after.is_some() { AckPolicy::BeforeDisk } else { self.acks }
    }

    /// True if there is anything to write.
    pub fn has_writes(&self) -> bool {
        self.acks != AckPolicy::WithoutDisk && (self.writes.dirty || self.writes.collected < self.log.end())
    }

    /// True if the writes that were taken contain the log up to `sequence`, and every other change.
    pub const fn is_in_write(&self, sequence: u64) -> bool {
        !self.writes.dirty && sequence <= self.writes.collected
    }

    /// The write that contains all changes so far. `None`: they are on disk.
    fn write_of_all_changes(&self) -> Option<WriteNumber> {
        match self.has_writes() {
            true => Some(WriteNumber(self.writes.last_issued.0 + 1)),
            false => Some(self.writes.last_issued).filter(|issued| *issued > self.writes.last_written),
        }
    }

    /// The write that a promise waits for. A promise is a seal, or a response with entries that another node fetches.
    pub(in super::super) fn write_for_promise(&self) -> Option<WriteNumber> {
        if self.promises_after_disk() { self.write_of_all_changes() } else { None }
    }

    /// The write that the acknowledgement of an entry waits for.
    pub(super) fn write_for_ack(&self) -> Option<WriteNumber> {
        if self.acks == AckPolicy::AfterDisk { self.write_of_all_changes() } else { None }
    }
}

impl<E> ReplicaLog<E> {
    /// True if promises wait for the disk. If a crash changes the store id, promises are void after the crash. Once the
    /// store id is on disk, they need not wait.
    pub fn promises_after_disk(&self) -> bool {
        match self.acks {
            AckPolicy::AfterDisk => true,
            AckPolicy::BeforeDisk => self.writes.last_written == WriteNumber::default(),
            AckPolicy::WithoutDisk => false,
        }
    }

    /// Sequence number up to which the replica counts for quorums. If required, only entries on disk count.
    pub(in super::super) fn acknowledged_index(&self) -> u64 {
        match self.acks {
            AckPolicy::AfterDisk => self.writes.on_disk,
            AckPolicy::BeforeDisk | AckPolicy::WithoutDisk => self.log.end(),
        }
    }

    pub(in super::super) fn is_written(&self, number: Option<WriteNumber>) -> bool {
        number.is_none_or(|number| number <= self.writes.last_written)
    }
}
