//! Keeps a worker's state reachable if its type can write the state but can't read it back.
//!
//! A worker's *history* is its last readable state with all changes since. Applying the changes again gives the present state,
//! so the history replaces that state in state snapshots, and a primary's worker is computed from it.
//!
//! A replica with a disk has the history in its last state snapshot and its log, and reads it only when a check has failed. A
//! replica without a disk always keeps it, and shortens it whenever the changes are longer than the state.

use bytes::Bytes;
use tumen_core::partitions::entry::{Change, KindId, LogEntry};

use super::format::{self, KindData};
use super::{ReplicatedState, StateError};
use crate::calls::MachineError;
use crate::calls::state_machine::StateMachine;
use tumen_core::encoding::Encoding;

/// Number of bytes of changes after which a replica without a disk checks a small state.
const UNCHECKED_LEN_MIN: usize = 64 << 10;

/// The histories of a replica's workers.
#[derive(Default)]
pub(super) struct Histories {
    /// By the index of the kind. Empty while they aren't needed.
    of_kinds: Vec<Option<KindData>>,
    /// True without a disk.
    pub(super) are_permanent: bool,
    /// Number of bytes of changes since the last check.
    unchecked_len: usize,
    /// Number of bytes of the workers' states at that check.
    checked_len: usize,
    /// The kind and the field that the last check has found.
    problem: Option<String>,
}

impl Histories {
    #[inline]
    pub(super) fn record(&mut self, index: usize, changes: &[Change]) {
        self.unchecked_len += changes.iter().map(|change| change.payload.encoded_len()).sum::<usize>();
        if let Some(Some(history)) = self.of_kinds.get_mut(index) {
            changes.iter().for_each(|change| history.push(change));
        }
    }

    /// Counts the state of a worker that was read or written.
    pub(super) const fn count(&mut self, len: usize) {
        self.checked_len += len;
    }

    /// Lets a worker's history begin with this state, if the history is kept.
    pub(super) fn replace(&mut self, index: usize, data: &KindData) {
        if let Some(Some(history)) = self.of_kinds.get_mut(index) {
            *history = data.clone();
        }
    }

    fn get(&self, index: usize) -> Option<&KindData> {
        self.of_kinds.get(index)?.as_ref()
    }
}

impl ReplicatedState {
    /// Keeps the histories from now on, because no disk has them. `snapshot` is the one from which this state was read.
    pub(crate) fn keep_histories(&mut self, snapshot: Option<Bytes>) {
        self.histories.are_permanent = true;
        if self.unread.is_none()
            && let Err(error) = self.read_histories(snapshot, &[])
        {
            tracing::error!(partition = %self.partition, %error, "state snapshot was read only once");
        }
    }

    /// Reads the histories from a state snapshot, and from all applied log entries that follow it.
    pub(crate) fn read_histories(
        &mut self,
        snapshot: Option<Bytes>,
        entries: &[Bytes],
    ) -> Result<(), StateError> {
        let empty = self.state_machines.iter().map(|it| it.may_become_unreadable().then(KindData::default));
        let mut histories = Histories { of_kinds: empty.collect(), ..Histories::default() };

        if let Some(mut snapshot) = snapshot {
            let kind_ids = self.kind_ids.as_ref().ok_or(StateError::Unnumbered)?;
            format::take_part(&mut snapshot);
            let kinds =
                format::read(kind_ids, snapshot).map_err(|err| StateError::Snapshot(err.to_string()))?;
            for (kind, data) in kinds {
                if let Some(index) = self.kinds.index_of(&kind)
                    && let Some(history) = &mut histories.of_kinds[index]
                {
                    *history = data.detached();
                }
            }
        }

        for entry in entries {
            let entry =
                LogEntry::decode(entry.clone()).map_err(|err| StateError::Snapshot(err.to_string()))?;
            for changes in entry.changes().chunk_by(|one, next| one.kind == next.kind) {
                if let Some(index) = self.index_of(&changes[0]) {
                    histories.record(index, changes);
                }
            }
        }

        self.histories.of_kinds = histories.of_kinds;
        Ok(())
    }

    /// Returns what a state snapshot has of one worker: its present state, or else its history.
    pub(super) fn write_worker(&mut self, index: usize) -> Result<KindData, StateError> {
        let data = self.data_of(index)?;
        if self.state_machines[index].may_become_unreadable() {
            self.histories.count(data.len());
        }
        self.histories.replace(index, &data);
        Ok(data)
    }

    pub(super) fn data_of(&mut self, index: usize) -> Result<KindData, StateError> {
        let machine = &self.state_machines[index];
        // Leaving these changes out would lose their effect for all nodes.
        let mut data = match machine.replay() {
            Some((state, changes)) => {
                let mut data = KindData::of(state.clone());
                changes.iter().for_each(|change| data.push(change));
                data
            }
            None => match machine.write_state() {
                Ok(state) => KindData::of(state),
                Err(err @ MachineError::NoReadBack(_)) => return self.history_after(index, &err),
                Err(err) => return Err(StateError::Unwritable(self.describe(index, &err))),
            },
        };

        machine.pending_changes().iter().for_each(|change| data.push_encoded(Encoding::Named, change));
        Ok(data)
    }

    /// Creates a worker with the same state that can run ahead of this one.
    pub(crate) fn fork(&mut self, index: usize) -> Result<Box<dyn StateMachine>, StateError> {
        let history = match self.state_machines[index].fork() {
            Ok(machine) => return Ok(machine),
            Err(err @ MachineError::Unwritable(_)) if self.state_machines[index].may_become_unreadable() => {
                self.history_after(index, &err)?
            }
            Err(err) => return Err(StateError::Unwritable(err.to_string())),
        };

        let kind = self.kinds.iter().nth(index).expect("each machine has a kind");
        let mut machine = (kind.factory)();
        let loaded = history.load_into(KindId::Name(kind.name.clone()), &mut *machine);
        loaded.map_err(|err| StateError::Unwritable(self.describe(index, &err)))?;
        Ok(machine)
    }

    fn history_after(&mut self, index: usize, err: &MachineError) -> Result<KindData, StateError> {
        self.histories.problem = Some(self.describe(index, err));
        self.histories.get(index).cloned().ok_or(StateError::NeedsHistories)
    }

    fn describe(&self, index: usize, err: &MachineError) -> String {
        let kind = self.kinds.iter().nth(index).expect("each machine has a kind");
        format!("{}: {err}", kind.name)
    }

    /// Runs `write`, which passes each worker to [`Self::write_worker`], and forgets what is no longer needed afterwards.
    pub(super) fn checking<T>(&mut self, write: impl FnOnce(&mut Self) -> T) -> T {
        self.histories.problem = None;
        self.histories.unchecked_len = 0;
        self.histories.checked_len = 0;
        let written = write(self);
        if self.histories.problem.is_none() && !self.histories.are_permanent {
            self.histories.of_kinds = Vec::new();
        }
        written
    }

    /// Replaces each history by the present state, if that reads back.
    pub(crate) fn shorten_histories(&mut self) {
        self.checking(|state| {
            for index in 0..state.state_machines.len() {
                if state.histories.get(index).is_some()
                    && let Err(err) = state.write_worker(index)
                {
                    state.histories.problem = Some(err.to_string());
                }
            }
        });
    }

    /// Returns whether [`Self::shorten_histories`] is due. Its cost then is proportional to that of the changes.
    #[inline]
    pub(crate) fn are_histories_long(&self) -> bool {
        let Histories { are_permanent, unchecked_len, checked_len, .. } = self.histories;
        are_permanent && unchecked_len >= checked_len.max(UNCHECKED_LEN_MIN)
    }

    /// Estimates the states of the application's workers in bytes: as they were last serialised, with all changes since.
    pub(crate) const fn workers_len(&self) -> usize {
        self.histories.checked_len + self.histories.unchecked_len
    }

    /// The kind and the field that didn't read back at the last check.
    pub(crate) const fn read_back_problem(&self) -> Option<&String> {
        self.histories.problem.as_ref()
    }
}
