//! Writes one replica to disk, and continues what waited for that.

use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, WriteNumber};
use tumen_core::time::MonotonicTime;
use tumen_storage::journal::Journaled;

use super::disk_state::DiskUsage;
use super::{DiskState, InMode, Inner, LocalReplica, ReplicaActions, Role, acks_of};
use crate::replication::leadership::state::StateError;
use crate::replication::store::records::{self, RecordBuffer, StateRecord, StoredContents};

impl Journaled for LocalReplica {
    fn write_to_journal(&self, journal: &mut RecordBuffer) {
        let inner = &mut *self.lock();
        if inner.may_ack_before_disk()
            && let Some(disk_state) = &mut inner.disk_state
        {
            disk_state.write_to_journal(self.partition, &mut inner.role, journal);
        }
    }

    fn write_for_sync(&self, journal: &mut RecordBuffer) -> Option<WriteNumber> {
        let inner = &mut *self.lock();
        let disk_state = inner.disk_state.as_mut()?;
        disk_state.write_to_journal(self.partition, &mut inner.role, journal);
        disk_state.handle_dequeued();
        disk_state.take_unsynced()
    }
}

impl LocalReplica {
    /// Adds the replica's changes to a segment, ahead of the batch for which it is queued.
    pub(crate) fn write_early(&self, journal: &mut RecordBuffer) {
        if let Inner { disk_state: Some(disk_state), role, .. } = &mut *self.lock() {
            disk_state.write_to_journal(self.partition, role, journal);
        }
    }

    /// Adds the replica's whole log to a segment.
    pub(crate) fn rewrite_log(&self, journal: &mut RecordBuffer) {
        if let Inner { disk_state: Some(disk_state), role, .. } = &mut *self.lock() {
            disk_state.rewrite_log(self.partition, role, journal);
        }
    }

    /// Adds the whole log to the records of another directory, and changes nothing here. Returns the state that it names.
    pub(crate) fn copy_log(&self, to: &mut RecordBuffer) -> Option<StateRecord> {
        let inner = self.read();
        let mut log = inner.role.replica_log().clone();
        let state = inner.disk_state.as_ref()?.contents().clone().state_at(log.snapshot_position());
        drop(inner);
        log.request_whole_write();
        let write = log.take_write()?;
        to.add(|bytes| records::encode_write(bytes, self.partition, &write, state));
        state
    }

    /// The newest fence that the replica has sealed.
    pub(crate) fn sealed_fence(&self) -> Fence {
        *self.read().role.replica_log().sealed_fence()
    }

    /// The log has only the entries after this position.
    pub(crate) fn log_start(&self) -> LogPosition {
        self.read().role.replica_log().start()
    }

    /// The part of the disk that this replica needs.
    pub(crate) fn disk_usage(&self) -> DiskUsage {
        let inner = self.read();
        let log = inner.role.replica_log();
        let contents = inner.disk_state.as_ref().map(DiskState::contents);
        DiskUsage {
            oldest_segment: contents.and_then(|contents| contents.spans.oldest()),
            log_len: log.wire_len() as u64,
            state_len: contents.map_or(0, StoredContents::state_len),
            can_trim_log: inner.applied.error().is_none() && log.commit_position() > log.snapshot_position(),
        }
    }

    /// Records that the state has to be written. Returns `false` if that was already known.
    pub(crate) fn request_state_write(&self) -> bool {
        self.lock().disk_state.as_mut().is_some_and(DiskState::request_state_write)
    }

    /// Called once this write and all earlier ones are on disk.
    pub(crate) fn handle_written(&self, now: MonotonicTime, ticket: WriteNumber, out: &mut ReplicaActions) {
        self.with(out, |inner, actions, out| {
            inner.role.handle_written(now, ticket, actions);
            if let Some(disk_state) = &mut inner.disk_state {
                disk_state.handle_written(ticket, &mut out.written_replies);
            }
        });
    }

    /// Reason why this program can't read the replica's data, if it can't.
    pub(crate) fn unreadable(&self) -> Option<String> {
        match self.read().applied.error() {
            Some(reason @ (StateError::Entry { .. } | StateError::Snapshot(_))) => Some(reason.to_string()),
            _ => None,
        }
    }

    /// Returns whether a worker keeps a replay for another version.
    pub(crate) fn has_replay(&self) -> bool {
        self.read().applied.has_replay()
    }

    /// Called once the whole state of this position is on disk. Returns `false` if the replica was deleted, and so will
    /// never free that state.
    pub(crate) fn handle_state_written(
        &self,
        now: MonotonicTime,
        position: LogPosition,
        state: StateRecord,
        out: &mut ReplicaActions,
    ) -> bool {
        self.with(out, |inner, actions, _| {
            let keep = inner.config.keep_entries;
            let is_accepted = inner.role.handle_state_written(now, position, keep, actions);
            if let Some(disk_state) = &mut inner.disk_state {
                disk_state.end_state_write();
                disk_state.handle_state_written(position, state, is_accepted);
            }
            if is_accepted {
                inner.applied.handle_saved();
            }
            inner.disk_state.as_ref().is_some_and(|disk_state| !disk_state.is_closed())
        })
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
    /// This stays true while the disk lags, because an earlier acknowledgement may still be in flight.
    pub(super) fn may_ack_before_disk(&self) -> bool {
        self.config.mode != Mode::Strong || self.role.replica_log().acks() == AckPolicy::BeforeDisk
    }

    /// Sets the group's mode, which determines when a replica with a disk acknowledges.
    pub(super) fn set_mode(&mut self, mode: Mode, out: &mut ReplicaActions) {
        let previous = std::mem::replace(&mut self.config.mode, mode);
        if previous != mode {
            out.past_phases = Some(InMode { mode: previous, value: std::mem::take(&mut self.phases) });
        }
        if let Some(disk_state) = &mut self.disk_state {
            disk_state.set_acks(&mut self.role, acks_of(mode));
        }
    }
}
