//! The copy of a state that a backup reads.

use bytes::Bytes;
use tumen_core::cluster::backup::restore::read_id;
use tumen_core::ids::GroupId;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::table::Row;

use super::{ReplicatedState, StateError};

use crate::calls::state_machine::StateMachine;
use crate::table::Table;

/// A state that no longer changes.
pub(crate) struct FrozenState {
    /// It shares its rows and files with the replica's table.
    pub(crate) table: Table,
    /// The rows of the idempotency keys.
    pub(crate) keys: Vec<Row>,
    machines: Vec<CopiedMachine>,
}

struct CopiedMachine {
    /// The query that reads it.
    query: MessageId,
    /// The error concerns only a backup that wants this kind.
    machine: Result<Box<dyn StateMachine>, StateError>,
}

impl ReplicatedState {
    /// Copies the table, and the workers that can be backed up.
    pub(crate) fn copy_for_consistent_snapshot(&mut self) -> FrozenState {
        let table = self.table.copy();
        // Read through a separate table, so that the primary's keys aren't locked during the copy.
        let keys =
            Table::of(self.table.committed()).read().keys_by_time().map(|(_, row)| row.clone()).collect();

        let mut machines = Vec::new();
        for (index, kind) in self.kinds.clone().iter().enumerate() {
            let query = read_id(kind.name.as_str());
            if self.partition.group == GroupId::Users && self.kinds.kind_of(query) != Some(index) {
                continue;
            }
            let mut empty = (kind.factory)();
            let is_in_table = empty.attach_to_table(&table).is_some();
            let machine = if is_in_table { Ok(empty) } else { self.fork(index) };
            machines.push(CopiedMachine { query, machine });
        }
        FrozenState { table, keys, machines }
    }
}

impl FrozenState {
    /// Returns whether a worker could be copied only with its history.
    pub(crate) fn needs_histories(&self) -> bool {
        self.machines.iter().any(|copied| matches!(copied.machine, Err(StateError::NeedsHistories)))
    }

    /// Runs the query by which a backup reads a worker.
    pub(crate) fn query(&self, message: MessageId, body: Bytes) -> Reply {
        match self.machines.iter().find(|copied| copied.query == message).map(|copied| &copied.machine) {
            Some(Ok(machine)) => machine.query(message, body),
            Some(Err(reason)) => {
                Err(CallError::Rejected(format!("the state cannot be copied: {reason}").into()))
            }
            None => Err(RejectReason::UnknownMessage(message)
                .error(format!("no replicated worker handles messages of type {message}"))),
        }
    }
}
