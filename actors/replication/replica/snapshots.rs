//! Serialises a replica's state: for its disk, for another replica, or for a cluster that its node joins. The log
//! continues during that time. All these functions may take long, and must run on a blocking thread.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::Body;

use super::{DiskState, LocalReplica, ReplicaActions};
use crate::replication::leadership::state::{ReplicatedState, SerialisedState, StateError, WithRows};
use crate::replication::state_parts::StateParts;
use crate::replication::store::records;
use crate::table::{Hold, Rows, Stored, TableFiles};

/// A state for the disk.
pub(crate) struct Checkpoint {
    pub(crate) position: LogPosition,
    pub(crate) parts: StateParts,
    /// The files with the rows that are not in `parts`.
    pub(crate) stored: Option<Arc<Stored>>,
}

/// A state for another replica.
pub(crate) struct StateCopy {
    pub(crate) position: LogPosition,
    pub(crate) parts: StateParts,
    /// The rows that are not in `parts`.
    pub(crate) rows: Option<CopiedRows>,
    /// False if `parts` has changes that are missing from the table.
    pub(crate) is_table_complete: bool,
}

/// The rows of a [`StateCopy`] that travel as a stream.
pub(crate) struct CopiedRows {
    pub(crate) rows: Rows,
    /// Lets the next copy consist of the changes since this one.
    pub(crate) hold: Hold,
}

impl LocalReplica {
    /// Writes the table's buffer into files, and returns them with the rest of the state and its position. A table without
    /// files gets some only if its size is within `first_lens`.
    pub(crate) fn checkpoint(
        &self,
        files: &Arc<TableFiles>,
        first_lens: &RangeInclusive<u64>,
        out: &mut ReplicaActions,
    ) -> Result<Checkpoint, StateError> {
        let table = self.read().applied.table().clone();
        // A failed checkpoint leaves its buffer frozen, and `freeze` fails until that buffer is written.
        table.write_frozen()?;

        let (position, parts, table) = self.serialise(out, |state| {
            let table = state.table().clone();
            let sizes = state.table().sizes();
            if sizes.runs.is_none() && !first_lens.contains(&sizes.buffered) {
                return Ok((state.applied(), state.snapshot(WithRows::All)?, None));
            }

            let parts = state.snapshot(WithRows::Resident)?;
            if !state.is_table_complete() {
                table.restart_history(state.applied());
            }
            table.freeze(files, state.applied())?;
            Ok((state.applied(), parts, Some(table)))
        })?;

        // Write the files after the state is unlocked, so that entries can be applied during the write.
        let stored = table.map(|table| table.write_frozen()).transpose()?.flatten();
        Ok(Checkpoint { position, parts, stored })
    }

    /// Takes the state for another replica.
    pub(crate) fn copy_state(&self, out: &mut ReplicaActions) -> Result<StateCopy, StateError> {
        self.serialise(out, |state| {
            let position = state.applied();
            let table = state.table().clone();
            let sizes = table.sizes();
            let is_stream = sizes.runs.is_some() || sizes.is_large();
            let parts = state.snapshot(if is_stream { WithRows::Resident } else { WithRows::All })?;
            let rows = is_stream.then(|| CopiedRows {
                rows: table.committed().without_resident(),
                hold: table.hold(position.sequence),
            });
            Ok(StateCopy { position, parts, rows, is_table_complete: state.is_table_complete() })
        })
    }

    /// The table's rows with their position, if the changes since then can be added to them.
    pub(crate) fn rows_for_changes(&self) -> Option<(LogPosition, Rows)> {
        let inner = self.read();
        let shared = inner.applied.error().is_none().then(|| Arc::clone(inner.applied.state()))?;
        // The state may stay locked for a whole snapshot, and the log must continue meanwhile.
        drop(inner);
        let state = shared.lock();
        state.is_table_complete().then(|| (state.applied(), state.table().committed().without_resident()))
    }

    /// Checks the state of a replica without a disk, which keeps the last readable one in memory.
    pub(crate) fn check_state(&self, out: &mut ReplicaActions) {
        // A broken state has nothing to check, and is reported already.
        drop(self.serialise(out, |state| {
            state.shorten_histories();
            Ok(())
        }));
        self.lock().is_checking_state = false;
    }

    /// Gives the state its workers' histories, from the last state snapshot and the log.
    #[cold]
    pub(super) fn read_histories(&self, state: &mut ReplicatedState) -> Result<(), StateError> {
        let inner = self.read();
        let log = inner.role.replica_log();
        let base = log.snapshot_position();
        if base.sequence > state.applied().sequence {
            // A state snapshot has replaced this state.
            return Err(StateError::NeedsHistories);
        }

        let record = inner.disk_state.as_ref().and_then(|it| it.contents().clone().state_at(base));
        let mut entries = Vec::new();
        for sequence in base.sequence + 1..=state.applied().sequence {
            if let Body::Data(data) = &log.entry(sequence).ok_or(StateError::NeedsHistories)?.body {
                entries.push(data.clone());
            }
        }
        drop(inner);

        let mut snapshot = None;
        if base != LogPosition::ZERO {
            let (store, record) = self.store.as_ref().zip(record).ok_or(StateError::NeedsHistories)?;
            let read = records::read_state(store, self.partition, record);
            let mut bytes = read.map_err(|err| StateError::Snapshot(err.to_string()))?;
            Stored::take_manifest(&mut bytes)?;
            snapshot = Some(bytes);
        }
        state.read_histories(snapshot, &entries)
    }

    /// Why the replica's log, or a worker's history, can't be replaced by a state snapshot, if that is so.
    pub(crate) fn snapshot_problem(&self) -> Option<String> {
        let inner = self.read();
        if let Some(reason @ StateError::Unwritable(_)) = inner.applied.error() {
            return Some(reason.to_string());
        }
        if let Some(problem) = inner.applied.read_back_problem() {
            return Some(problem.to_owned());
        }

        let is_overdue = inner.disk_state.as_ref().is_some_and(DiskState::is_snapshot_overdue);
        is_overdue.then(|| "its log keeps growing without a state snapshot".to_owned())
    }

    /// Runs `write` with the state after all committed entries.
    fn serialise<T>(
        &self,
        out: &mut ReplicaActions,
        write: impl Fn(&mut ReplicatedState) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let mut inner = self.lock();
        inner.apply_committed();
        // If this program can't read a state or an entry, it still passes the last bytes on, because the receiver may
        // be able to.
        if let Some(reason @ StateError::Unwritable(_)) = inner.applied.error() {
            return Err(reason.clone());
        }
        let shared = Arc::clone(inner.applied.state());
        // Serialising can take long, and the log must keep accepting entries meanwhile.
        drop(inner);
        let mut state = shared.lock();
        let mut written = write(&mut state);
        if matches!(written, Err(StateError::NeedsHistories)) {
            written = self.read_histories(&mut state).and_then(|()| write(&mut state));
        }
        drop(state);
        // This also applies the entries that were committed while the state was locked.
        self.with(out, |inner, _, _| {
            inner.applied.note_read_back();
            if let Err(reason @ StateError::Unwritable(_)) = &written {
                inner.applied.handle_unwritable(reason);
            }
        });
        written
    }

    /// Serialises the state of each kind that merges, with all committed entries applied. If that fails for a kind, its
    /// entry has the reason.
    pub(crate) fn export_states(&self) -> Result<Vec<SerialisedState>, StateError> {
        loop {
            let mut inner = self.lock();
            // A running comparison notices that the state has moved on, and starts again.
            inner.applied.end_hold();
            inner.apply_committed();
            if let Some(reason) = inner.applied.error() {
                return Err(reason.clone());
            }
            let is_behind =
                inner.applied.position().sequence < inner.role.replica_log().commit_position().sequence;
            let shared = Arc::clone(inner.applied.state());
            drop(inner);
            let state = shared.lock();
            if !is_behind {
                return Ok(state.export());
            }
            // Another task was reading the state, and has released it by now.
        }
    }
}
