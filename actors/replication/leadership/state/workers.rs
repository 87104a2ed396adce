//! Reads and replaces the state of one worker, for [anti-entropy](crate::replication::anti_entropy).

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::encoding::StateHash;
use tumen_core::partitions::entry::KindId;

use super::ReplicatedState;
use super::format::{self, KindData, ReadError};
use crate::calls::MachineError;
use crate::calls::state_machine::{StateMachine, StoredState};
use crate::replication::leadership::kinds::ReplicatedKind;

/// The serialised state of one worker.
pub(crate) struct WorkerData(KindData);

/// A worker that has read another replica's state.
pub(crate) struct LoadedWorker {
    machine: Box<dyn StateMachine>,
    data: KindData,
}

impl WorkerData {
    pub(crate) const fn of(state: StoredState) -> Self {
        Self(KindData::of(state))
    }

    pub(crate) fn encode(self, kind: &ReplicatedKind) -> Bytes {
        let mut parts = Vec::new();
        format::write(&KindIdTable::new([]), BTreeMap::from([(kind.name.clone(), self.0)]), &mut parts);
        parts.concat().into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, MachineError> {
        let mut kinds = format::read(&KindIdTable::new([]), bytes).map_err(MachineError::unreadable)?;
        let (_, data) = kinds.pop().ok_or_else(|| MachineError::unreadable(ReadError::Truncated))?;
        Ok(Self(data))
    }

    pub(crate) fn load(self, kind: &ReplicatedKind) -> Result<LoadedWorker, MachineError> {
        let mut machine = (kind.factory)();
        self.0.clone().load_into(KindId::Name(kind.name.clone()), &mut *machine)?;
        Ok(LoadedWorker { machine, data: self.0 })
    }
}

impl LoadedWorker {
    pub(crate) fn hash(&self) -> Result<StateHash, MachineError> {
        self.machine.hash()
    }
}

impl ReplicatedState {
    /// The indexes of the kinds whose replicas are compared.
    pub(crate) fn compared_kinds(&self) -> impl Iterator<Item = usize> {
        self.kinds.compared().map(|(index, _)| index)
    }

    pub(crate) fn hash_worker(&self, index: usize) -> Result<StateHash, MachineError> {
        self.state_machines[index].hash()
    }

    /// Returns what a state snapshot would have of one worker. `None` if that isn't in memory, or can't be written.
    pub(crate) fn worker_data(&mut self, index: usize) -> Option<WorkerData> {
        self.data_of(index).ok().map(WorkerData)
    }

    /// Exchanges a worker's state. `loaded` then has the previous machine, which may take long to drop.
    pub(crate) fn replace_worker(&mut self, index: usize, loaded: &mut LoadedWorker) {
        std::mem::swap(&mut self.state_machines[index], &mut loaded.machine);
        self.histories.replace(index, &loaded.data);
        self.has_data[index] = true;
    }

    /// Returns why a worker would reject every change, if one would.
    pub(crate) fn write_obstacle(&self) -> Option<String> {
        let mut machines = self.kinds.iter().zip(&self.state_machines);
        machines.find_map(|(kind, machine)| Some(format!("{}: {}", kind.name, machine.write_obstacle()?)))
    }
}
