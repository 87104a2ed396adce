//! Turns panics in the application's state machine into errors. Replicas run that code on tasks that all partitions
//! share, so a panic must not unwind into those tasks.

use bytes::Bytes;
use tumen_core::encoding::StateHash;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::entry::Change;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::table::Part;

use super::{RunningWorker, WorkerInfo};
use crate::calls::MachineError;
use crate::calls::state_machine::{ChangeBuffer, Completeness, StateMachine, StoredState};
use crate::supervision::catch_panic;
use crate::table::Table;

/// Wraps a state machine, and returns an error wherever the inner machine panics.
#[allow(missing_debug_implementations, reason = "the state is the user's")]
pub struct GuardedMachine {
    machine: Box<dyn StateMachine>,
    /// Set if applying a change panicked. The change may be half applied, so the state must not be read, stored or
    /// sent.
    broken_by: Option<MachineError>,
}

impl GuardedMachine {
    /// Guards a machine and its forks.
    pub fn around(machine: Box<dyn StateMachine>) -> Box<dyn StateMachine> {
        Box::new(Self { machine, broken_by: None })
    }

    fn read<T>(
        &self,
        read: impl FnOnce(&dyn StateMachine) -> Result<T, MachineError>,
    ) -> Result<T, MachineError> {
        self.broken_by.clone().map_or(Ok(()), Err)?;
        catch(|| read(&*self.machine))?
    }

    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut dyn StateMachine) -> Result<T, MachineError>,
    ) -> Result<T, MachineError> {
        self.broken_by.clone().map_or(Ok(()), Err)?;
        catch(|| change(&mut *self.machine)).inspect_err(|err| self.broken_by = Some(err.clone()))?
    }
}

fn catch<T>(work: impl FnOnce() -> T) -> Result<T, MachineError> {
    catch_panic(work).map_err(MachineError::Panicked)
}

impl StateMachine for GuardedMachine {
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        self.change(|machine| machine.apply(change))
    }

    fn apply_all(&mut self, changes: &[Change]) -> Result<Completeness, MachineError> {
        self.change(|machine| machine.apply_all(changes))
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        self.read(|machine| machine.fork()).map(Self::around)
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        self.read(|machine| machine.snapshot())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.change(|machine| machine.restore(snapshot))
    }

    fn write_state(&self) -> Result<StoredState, MachineError> {
        self.read(|machine| machine.write_state())
    }

    fn hash(&self) -> Result<StateHash, MachineError> {
        self.read(|machine| machine.hash())
    }

    fn write_obstacle(&self) -> Option<String> {
        self.machine.write_obstacle()
    }

    fn read_state(&mut self, state: &StoredState) -> Result<Completeness, MachineError> {
        self.change(|machine| machine.read_state(state))
    }

    fn may_become_unreadable(&self) -> bool {
        self.machine.may_become_unreadable()
    }

    fn pending_changes(&self) -> Vec<Bytes> {
        self.machine.pending_changes()
    }

    fn replay(&self) -> Option<(&StoredState, &[Change])> {
        let replay = self.machine.replay();
        if self.broken_by.is_none() { replay } else { None }
    }

    fn attach_to_table(&mut self, table: &Table) -> Option<Part> {
        self.machine.attach_to_table(table)
    }

    fn attach_to_replica(&mut self, partition: PartitionId) {
        self.machine.attach_to_replica(partition);
    }

    fn handle_committed(&mut self, position: LogPosition) {
        self.machine.handle_committed(position);
    }

    fn query(&self, message: MessageId, body: Bytes) -> Reply {
        self.read(|machine| Ok(machine.query(message, body)))
            .map_err(|err| CallError::WorkerFailed(err.to_string().into()))?
    }

    fn into_worker(self: Box<Self>, info: WorkerInfo, changes: ChangeBuffer) -> Box<dyn RunningWorker> {
        self.machine.into_worker(info, changes)
    }
}
