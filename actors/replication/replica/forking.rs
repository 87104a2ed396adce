//! Gives a starting worker its own copy of the state at the end of the log. Copying a large state may take many seconds, so it
//! runs on a blocking thread, and the log continues meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use tumen_core::partitions::entry::{KindIndex, LogEntry};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{Body, ReplicaLog};
use tumen_core::partitions::request::CallError;

use super::LocalReplica;
use crate::calls::state_machine::StateMachine;
use crate::replication::leadership::state::{ReplicatedState, StateError};
use crate::task;

/// A kind's state at the end of the log.
pub(super) struct Forked {
    pub(super) machine: Box<dyn StateMachine>,
    pub(super) position: LogPosition,
}

impl LocalReplica {
    /// Returns a worker with the state at the end of the log. A primary that has opened its epoch starts with it.
    pub(crate) async fn fork_state_machine(
        self: &Arc<Self>,
        fence: &Fence,
        kind: KindIndex,
    ) -> Result<Box<dyn StateMachine>, CallError> {
        if let Some(machine) = self.attach_state_machine(fence, kind)? {
            return Ok(machine);
        }

        let replica = Arc::clone(self);
        let forked = task::spawn_blocking(move || replica.fork_at_end(kind)).await.map_err(failed)?;

        let mut inner = self.lock();
        inner.applied.note_read_back();
        // Only this kind's worker logs changes of the kind in this epoch, so the copy is current unless the epoch is over.
        inner.role.serving(fence)?;
        Ok(forked.map_err(failed)?.machine)
    }

    /// Returns a worker whose state is a part of the table, and so needs no copy.
    fn attach_state_machine(
        &self,
        fence: &Fence,
        kind: KindIndex,
    ) -> Result<Option<Box<dyn StateMachine>>, CallError> {
        let inner = &mut *self.lock();
        let primary = inner.role.serving(fence)?;
        match inner.applied.error() {
            Some(reason) => Err(failed(reason)),
            None => Ok(primary.attach_state_machine(kind)),
        }
    }

    /// Copies a kind's state, and applies the rest of the log to the copy. Call it on a blocking thread.
    pub(super) fn fork_at_end(&self, kind: KindIndex) -> Result<Forked, StateError> {
        loop {
            let shared = Arc::clone(self.read().applied.state());
            let mut state = shared.lock();

            let inner = self.read();
            if !Arc::ptr_eq(inner.applied.state(), &shared) {
                // A state snapshot has replaced the state while this thread waited.
                continue;
            }
            if let Some(reason) = inner.applied.error() {
                return Err(reason.clone());
            }
            let log = inner.role.replica_log();
            let position = log.last();
            let entries = entries_after(log, state.applied());
            drop(inner);

            let mut machine = match state.fork(kind.0.into()) {
                Err(StateError::NeedsHistories) => {
                    self.read_histories(&mut state)?;
                    state.fork(kind.0.into())?
                }
                forked => forked?,
            };
            for (position, data) in entries {
                apply(&state, &mut *machine, kind, data)
                    .map_err(|reason| StateError::Entry { position, reason })?;
            }
            return Ok(Forked { machine, position });
        }
    }
}

fn entries_after(log: &ReplicaLog<Bytes>, applied: LogPosition) -> Vec<(LogPosition, Bytes)> {
    let with_data = |sequence| {
        let entry = log.entry(sequence)?;
        let Body::Data(data) = &entry.body else { return None };
        Some((LogPosition::new(entry.epoch, sequence), data.clone()))
    };
    (applied.sequence + 1..=log.last().sequence).filter_map(with_data).collect()
}

/// Applies the changes of one kind in an entry.
fn apply(
    state: &ReplicatedState,
    machine: &mut dyn StateMachine,
    kind: KindIndex,
    data: Bytes,
) -> Result<(), String> {
    let entry = LogEntry::decode(data).map_err(|err| err.to_string())?;
    for changes in entry.changes().chunk_by(|one, next| one.kind == next.kind) {
        if state.index_of(&changes[0]) == Some(kind.0.into()) {
            machine.apply_all(changes).map_err(|err| err.to_string())?;
        }
    }
    Ok(())
}

fn failed(reason: impl std::fmt::Display) -> CallError {
    CallError::WorkerFailed(reason.to_string().into())
}
