//! The state of a replica, which follows the committed part of its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_core::partitions::anti_entropy::{Agreement, Origin};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{Body, ReplicaLog};
use tumen_core::time::MonotonicTime;

use super::pending_batch::PendingBatch;
use crate::replication::leadership::state::{LoadedWorker, ReplicatedState, StateError};
use crate::table::Table;

/// Delay after a change until a state that didn't read back is checked again.
const RECHECK_AFTER: Duration = Duration::from_secs(10);

/// A replica's state, with copies of the values that must be readable without its lock.
pub(super) struct AppliedState {
    /// Shared with the task that serialises the state. The log continues during that time, and the state catches up
    /// afterwards.
    state: Arc<Mutex<ReplicatedState>>,
    position: LogPosition,
    table: Table,
    error: Option<StateError>,
    is_partial: bool,
    has_replay: bool,
    write_obstacle: Option<String>,
    are_histories_long: bool,
    workers_len: usize,
    read_back: Option<ReadBackProblem>,
    hold: Option<Hold>,
    /// The last sequence that may be applied until a backup has copied the state.
    copy_end: Option<u64>,
    pin: Option<Pin>,
    last_pin_id: u64,
    /// By the index of each kind whose replicas are compared.
    agreements: BTreeMap<usize, Agreement>,
}

/// See [`PinnedState`](super::PinnedState).
#[derive(Clone, Copy)]
struct Pin {
    id: u64,
    last_sequence: u64,
    since: MonotonicTime,
}

/// A worker's state that didn't read back.
struct ReadBackProblem {
    text: String,
    /// Position of that state.
    position: LogPosition,
    /// Set once a later change may have repaired the state.
    recheck_at: Option<MonotonicTime>,
}

/// Position at which a state pauses.
#[derive(Clone, Copy, Debug)]
struct Hold {
    /// Last sequence that may be applied.
    last_sequence: u64,
    /// Time since which the state may lag behind.
    since: MonotonicTime,
    /// When the pause expires automatically.
    expires_at: MonotonicTime,
}

impl AppliedState {
    pub(super) fn new(state: ReplicatedState) -> Self {
        Self {
            position: state.applied(),
            table: state.table().clone(),
            error: (!state.is_numbered()).then_some(StateError::Unnumbered),
            agreements: agreements_of(&state, Origin::Stored),
            state: Arc::new(Mutex::new(state)),
            is_partial: false,
            has_replay: false,
            write_obstacle: None,
            are_histories_long: false,
            workers_len: 0,
            read_back: None,
            hold: None,
            copy_end: None,
            pin: None,
            last_pin_id: 0,
        }
    }

    /// The state. Under the replica's lock, only try its lock.
    pub(super) const fn state(&self) -> &Arc<Mutex<ReplicatedState>> {
        &self.state
    }

    /// Position of the last applied entry.
    pub(super) const fn position(&self) -> LogPosition {
        self.position
    }

    /// The committed rows.
    pub(super) const fn table(&self) -> &Table {
        &self.table
    }

    /// Their size in bytes.
    pub(super) fn rows_len(&self) -> u64 {
        self.table.lens().iter().map(|(_, len)| len).sum()
    }

    /// Reason why the state is unusable, if it is.
    pub(super) const fn error(&self) -> Option<&StateError> {
        self.error.as_ref()
    }

    /// True if fields were skipped since the state was last written to disk.
    pub(super) const fn is_partial(&self) -> bool {
        self.is_partial
    }

    /// See [`ReplicatedState::has_replay`].
    pub(super) const fn has_replay(&self) -> bool {
        self.has_replay
    }

    /// Called after the state was loaded from disk. `error` is the reason why it is unusable, if it is.
    pub(super) fn handle_loaded(&mut self, error: Option<StateError>) {
        self.error = error.or(self.error.take());
        self.begin(&mut Arc::clone(&self.state).lock());
    }

    /// Continues with the state of another replica, and leaves the previous state in its place. The new state has a new lock, so
    /// that nothing waits for a task that is still serialising the previous one.
    pub(super) fn swap(&mut self, state: &mut Arc<Mutex<ReplicatedState>>, error: Option<StateError>) {
        std::mem::swap(&mut self.state, state);
        self.position = self.state.lock().applied();
        self.agreements = agreements_of(&self.state.lock(), Origin::Received);
        self.pin = None;
        self.error = error;
        self.begin(&mut Arc::clone(&self.state).lock());
    }

    /// Reads a state that waited for the cluster's numbering. Returns `false` if another task has the state's lock.
    pub(super) fn read_again(&mut self) -> bool {
        let shared = Arc::clone(&self.state);
        let Some(mut state) = shared.try_lock() else { return false };
        self.error = state.read_again().err();
        self.begin(&mut state);
        true
    }

    /// Tells the state machines their position after the state was replaced.
    fn begin(&mut self, state: &mut ReplicatedState) {
        self.is_partial = state.take_partial();
        self.has_replay = state.has_replay();
        self.write_obstacle = state.write_obstacle();
        self.table = state.table().clone();
        self.are_histories_long = false;
        self.workers_len = state.workers_len();
        self.read_back = None;
        if self.error.is_none() {
            state.notify_state_machines();
        }
    }

    /// See [`ReplicatedState::are_histories_long`].
    pub(super) const fn are_histories_long(&self) -> bool {
        self.are_histories_long
    }

    /// See [`ReplicatedState::workers_len`].
    pub(super) const fn workers_len(&self) -> usize {
        self.workers_len
    }

    /// Takes over the result of a check of the state. If another task has the state's lock, that task does so afterwards.
    pub(super) fn note_read_back(&mut self) {
        let Some(state) = self.state.try_lock() else { return };
        self.are_histories_long = state.are_histories_long();
        self.workers_len = state.workers_len();
        let position = state.applied();
        self.read_back = state.read_back_problem().map(|text| ReadBackProblem {
            text: text.clone(),
            position,
            recheck_at: None,
        });
    }

    /// The kind and the field that didn't read back at the last check.
    pub(super) fn read_back_problem(&self) -> Option<&str> {
        self.read_back.as_ref().map(|problem| problem.text.as_str())
    }

    /// Returns whether the state has changed since a check that failed.
    pub(super) fn awaits_recheck(&self) -> bool {
        self.read_back.as_ref().is_some_and(|problem| problem.position != self.position)
    }

    /// Returns whether such a state is to be checked now, so that the report of a repaired state clears.
    pub(super) fn take_recheck(&mut self, now: MonotonicTime) -> bool {
        let Some(problem) = &mut self.read_back else { return false };
        if problem.position == self.position {
            return false;
        }
        problem.recheck_at.get_or_insert(now + RECHECK_AFTER);
        problem.recheck_at.take_if(|at| *at <= now).is_some()
    }

    /// Records that the state is on disk.
    pub(super) const fn handle_saved(&mut self) {
        self.is_partial = false;
    }

    /// Records that the state could not be serialised.
    pub(super) fn handle_unwritable(&mut self, err: &StateError) {
        // An earlier error, such as a change that panicked, is the cause and stays in the reports.
        self.error.get_or_insert_with(|| err.clone());
    }

    /// Applies the committed entries, and returns their number. `fence` names the partition if that fails.
    #[inline]
    pub(super) fn catch_up(
        &mut self,
        replica_log: &ReplicaLog<Bytes>,
        pending: &mut PendingBatch,
        fence: Option<&Fence>,
    ) -> u64 {
        let pin_end = self.pin.map_or(u64::MAX, |pin| pin.last_sequence);
        let hold_end = self.hold.map_or(u64::MAX, |hold| hold.last_sequence).min(pin_end);
        let commit_index =
            replica_log.commit_position().sequence.min(hold_end).min(self.copy_end.unwrap_or(u64::MAX));
        if self.position.sequence >= commit_index {
            return 0;
        }

        // If another task serialises or reads the state, the next event applies the entries.
        let Some(mut state) = self.state.try_lock() else { return 0 };
        let before = state.applied().sequence;
        for sequence in before + 1..=commit_index {
            let Some(entry) = replica_log.entry(sequence) else { break };
            let position = LogPosition::new(entry.epoch, sequence);
            let applied = match (pending.take(position), &entry.body) {
                (Some(own), _) => state.apply(position, Some(&own)),
                (None, Body::Data(data)) => state.apply_encoded(position, data),
                (None, Body::Opening) => state.apply(position, None),
            };
            if let Err(err) = applied {
                let partition = fence.map(|fence| tracing::field::display(fence.partition));
                tracing::error!(partition, error = %err, "replica cannot apply its log, it is no longer usable");
                self.error = Some(err);
                break;
            }
        }

        self.position = state.applied();
        self.is_partial |= state.take_partial();
        self.has_replay = state.has_replay();
        // Only a worker with a replay rejects changes.
        self.write_obstacle = if self.has_replay { state.write_obstacle() } else { None };
        self.are_histories_long = state.are_histories_long();
        self.workers_len = state.workers_len();
        self.position.sequence - before
    }

    /// Pauses at the present position, for at most `within`.
    pub(super) fn hold(&mut self, now: MonotonicTime, within: Duration) {
        self.hold =
            Some(Hold { last_sequence: self.position.sequence, since: now, expires_at: now + within });
    }

    /// Lets a paused state continue up to `sequence`. Returns `false` if the pause is over, or the state is already
    /// past that entry.
    pub(super) fn move_hold(&mut self, now: MonotonicTime, sequence: u64) -> bool {
        match &mut self.hold {
            Some(hold) if now < hold.expires_at && self.position.sequence <= sequence => {
                hold.last_sequence = sequence;
                true
            }
            _ => false,
        }
    }

    pub(super) const fn copy_end(&self) -> Option<u64> {
        self.copy_end
    }

    pub(super) const fn set_copy_end(&mut self, sequence: Option<u64>) {
        self.copy_end = sequence;
    }

    pub(super) fn held_since(&self) -> Option<MonotonicTime> {
        self.hold.map(|hold| hold.since).into_iter().chain(self.pin.map(|pin| pin.since)).min()
    }

    pub(super) fn expire_hold(&mut self, now: MonotonicTime) {
        self.hold.take_if(|hold| hold.expires_at <= now);
    }

    pub(super) const fn end_hold(&mut self) {
        self.hold = None;
    }

    /// Pauses after this entry. Returns the id of the pin, or `None` if there is one already.
    pub(super) fn pin(&mut self, now: MonotonicTime, last_sequence: u64) -> Option<u64> {
        if self.pin.is_some() {
            return None;
        }
        self.last_pin_id += 1;
        self.pin = Some(Pin { id: self.last_pin_id, last_sequence, since: now });
        Some(self.last_pin_id)
    }

    /// Returns `false` if the pin is gone, because the state was replaced.
    pub(super) fn move_pin(&mut self, id: u64, last_sequence: u64) -> bool {
        self.pin.as_mut().filter(|pin| pin.id == id).map(|pin| pin.last_sequence = last_sequence).is_some()
    }

    pub(super) fn unpin(&mut self, id: u64) {
        self.pin.take_if(|pin| pin.id == id);
    }

    pub(super) const fn agreements(&self) -> &BTreeMap<usize, Agreement> {
        &self.agreements
    }

    pub(super) fn agreement_mut(&mut self, kind: usize) -> Option<&mut Agreement> {
        self.agreements.get_mut(&kind)
    }

    /// See [`ReplicatedState::replace_worker`]. Returns `false` if another task has the state's lock.
    pub(super) fn replace_worker(&mut self, kind: usize, loaded: &mut LoadedWorker) -> bool {
        let Some(mut state) = self.state.try_lock() else { return false };
        state.replace_worker(kind, loaded);
        self.has_replay = state.has_replay();
        self.write_obstacle = state.write_obstacle();
        true
    }

    /// See [`ReplicatedState::write_obstacle`].
    pub(super) fn write_obstacle(&self) -> Option<&str> {
        self.write_obstacle.as_deref()
    }
}

fn agreements_of(state: &ReplicatedState, origin: Origin) -> BTreeMap<usize, Agreement> {
    state.compared_kinds().map(|kind| (kind, Agreement::new(origin))).collect()
}
