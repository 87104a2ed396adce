//! The state that results from a replica's log: the [table](crate::table), the workers' states and the executed requests.
//!
//! ```text
//!  log   1 2 3 4 5 6 7 8            every replica applies entries up to the commit index; the primary's workers run ahead,
//!        ───── state ▲ ▲ end        on their own forks of this state or on the table's overlay
//!         commit index └ workers
//! ```
//!
//! The data of a kind that this program doesn't have is kept as bytes: its last state, and the changes since. State
//! snapshots carry both, and a program that has the kind applies them.

mod backup;
mod contents;
pub(crate) mod detached;
mod format;
mod histories;
mod snapshots;
mod table_kinds;
mod workers;

use std::collections::BTreeMap;

use bytes::Bytes;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::ids::{Kind, PartitionId};
use tumen_core::partitions::entry::{Change, LogEntry};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::partitions::session::Sessions;
use tumen_core::table::Part;

pub(crate) use self::backup::FrozenState;
pub(crate) use self::contents::Contents;
use self::format::KindData;
use self::histories::Histories;
pub(crate) use self::snapshots::WithRows;
pub(crate) use self::table_kinds::TableKinds;
pub(crate) use self::workers::{LoadedWorker, WorkerData};
use super::kinds::ReplicatedKinds;
use crate::calls::MachineError;
use crate::calls::state_machine::{Completeness, StateMachine};
use crate::codec;
use crate::replication::state_parts::StateImage;
use crate::supervision::catch_panic;
use crate::table::{Rows, Table, TableError};

/// Maximum length of the changes that a replica keeps for one kind that this program doesn't have, in bytes. This is
/// half of a state snapshot's limit.
const UNAPPLIED_LEN_MAX: usize = codec::STATE_LEN_MAX / 2;

/// Reason why a replica's state is unusable. It stays unusable until another replica sends a state snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StateError {
    /// An entry or one of its changes is unreadable.
    #[error("the entry at {position} cannot be applied: {reason}")]
    Entry {
        /// Position of the entry.
        position: LogPosition,
        /// Reason for the failure.
        reason: String,
    },
    /// A state snapshot is unreadable.
    #[error("a state snapshot cannot be read: {0}")]
    Snapshot(String),
    /// The state can't be serialised.
    #[error("the state cannot be serialised: {0}")]
    Unwritable(String),
    /// The state waits until this node knows which kind each number stands for.
    #[error("this node does not know the kinds in its cluster's data yet")]
    Unnumbered,
    /// A worker's state doesn't read back, and its [history](histories) has to be read from the disk. The state stays usable.
    #[error("the state would not read back, and the last readable one is not in memory")]
    NeedsHistories,
    /// The table's files failed. The state stays usable.
    #[error(transparent)]
    Files(#[from] TableError),
}

/// Serialised state of one worker, or the reason why there is none.
pub(crate) type SerialisedState = (Kind, Result<Bytes, MachineError>);

/// The state at one position of the log.
pub(crate) struct ReplicatedState {
    kinds: ReplicatedKinds,
    partition: PartitionId,
    /// The table of kind ids. `None` if this node didn't know it when it created the state, which therefore can't read
    /// anything.
    kind_ids: Option<KindIdTable>,
    /// One for each kind of this program.
    state_machines: Vec<Box<dyn StateMachine>>,
    table: Table,
    table_kinds: TableKinds,
    /// For each machine, the part of the table that is its state.
    table_parts: Vec<Option<Part>>,
    /// For each machine, whether it has read a state or a change.
    has_data: Vec<bool>,
    /// The data of the kinds that this program doesn't have.
    unregistered: BTreeMap<Kind, KindData>,
    histories: Histories,
    sessions: Sessions,
    applied: LogPosition,
    /// True if fields of another program version were skipped since the last [`Self::take_partial`].
    is_partial: bool,
    /// The received snapshot, if this program can't read it. Other nodes may be able to.
    unread: Option<StateImage>,
}

impl ReplicatedState {
    /// Creates the state of a partition before its first entry.
    pub(crate) fn new(kinds: ReplicatedKinds, partition: PartitionId) -> Self {
        Self::with_rows(kinds, partition, Rows::default())
    }

    fn with_rows(kinds: ReplicatedKinds, partition: PartitionId, rows: Rows) -> Self {
        let table = Table::of(rows);
        let kind_ids = kinds.kind_ids();

        let mut state_machines = Vec::new();
        let mut table_parts = Vec::new();
        for kind in kinds.iter() {
            let mut machine = (kind.factory)();
            machine.attach_to_replica(partition);
            table_parts.push(machine.attach_to_table(&table));
            state_machines.push(machine);
        }

        let parts = kinds.iter().zip(&table_parts).filter_map(|(kind, part)| Some((&kind.name, (*part)?)));
        let table_kinds = kind_ids.as_ref().map(|kind_ids| TableKinds::new(kind_ids, parts));
        Self {
            kind_ids,
            table,
            table_kinds: table_kinds.unwrap_or_default(),
            table_parts,
            kinds,
            partition,
            has_data: vec![false; state_machines.len()],
            state_machines,
            unregistered: BTreeMap::new(),
            histories: Histories::default(),
            sessions: Sessions::default(),
            applied: LogPosition::ZERO,
            is_partial: false,
            unread: None,
        }
    }

    /// Creates a state that this program can't read. It keeps the bytes and sends them to others, and applies no
    /// entries.
    pub(crate) fn unreadable(
        kinds: ReplicatedKinds,
        partition: PartitionId,
        applied: LogPosition,
        image: StateImage,
    ) -> Self {
        let rows = image.rows.clone().unwrap_or_default();
        Self { applied, unread: Some(image), ..Self::with_rows(kinds, partition, rows) }
    }

    /// Returns whether the state was created with the cluster's numbering.
    pub(crate) const fn is_numbered(&self) -> bool {
        self.kind_ids.is_some()
    }

    /// Reads the bytes that waited for the cluster's numbering.
    pub(crate) fn read_again(&mut self) -> Result<(), StateError> {
        let kinds = self.kinds.clone();
        let partition = self.partition;
        let snapshot = self.unread.as_ref().map(|image| image.bytes.clone());
        let keeps_histories = self.histories.are_permanent;
        *self = match self.unread.clone() {
            Some(image) => Self::restore(kinds, partition, image)?,
            None => Self::new(kinds, partition),
        };
        if keeps_histories {
            self.keep_histories(snapshot);
        }
        if self.is_numbered() { Ok(()) } else { Err(StateError::Unnumbered) }
    }

    /// Returns whether fields were skipped since the last call.
    pub(crate) const fn take_partial(&mut self) -> bool {
        std::mem::replace(&mut self.is_partial, false)
    }

    /// Position of the last applied entry.
    pub(crate) const fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The executed requests.
    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The committed rows.
    pub(crate) const fn table(&self) -> &Table {
        &self.table
    }

    /// Returns whether the table has all changes up to [`Self::applied`]. Changes of a kind that this program doesn't
    /// have are kept outside the table.
    pub(crate) fn is_table_complete(&self) -> bool {
        self.unread.is_none() && self.unregistered.is_empty()
    }

    /// Returns whether [`Self::snapshot`] would have all rows of the table.
    pub(crate) fn has_kinds_of_all_rows(&self) -> bool {
        let is_written =
            |part| self.table_parts.contains(&Some(part)) || self.table.read().stored_len(part) == 0;
        self.unread.is_none() && [Part::Entities, Part::Values].into_iter().all(is_written)
    }

    pub(crate) const fn table_kinds(&self) -> &TableKinds {
        &self.table_kinds
    }

    /// Decodes the next entry, and applies it.
    pub(crate) fn apply_encoded(&mut self, position: LogPosition, data: &Bytes) -> Result<(), StateError> {
        let entry = LogEntry::decode(data.clone())
            .map_err(|err| StateError::Entry { position, reason: err.to_string() })?;
        self.apply(position, Some(&entry))
    }

    /// Applies the next entry. `None`: the entry has no data.
    pub(crate) fn apply(
        &mut self,
        position: LogPosition,
        entry: Option<&LogEntry>,
    ) -> Result<(), StateError> {
        if let Some(entry) = entry {
            let state_error = |reason: String| StateError::Entry { position, reason };
            for changes in entry.changes().chunk_by(|one, next| one.kind == next.kind) {
                self.apply_changes(changes).map_err(state_error)?;
            }
            let mut rows = self.table_kinds.changes_in(entry).peekable();
            if rows.peek().is_some() {
                self.table.apply(Some(position), rows).map_err(|reason| state_error(reason.to_string()))?;
            }
            self.sessions.apply(position, entry);
        }
        if position.epoch != self.applied.epoch {
            self.table.handle_epoch(position);
        }
        self.applied = position;
        self.notify_state_machines();
        Ok(())
    }

    /// Applies the changes of one kind, or keeps them if this program doesn't have the kind. Changes to the table are
    /// left to the caller.
    #[inline]
    fn apply_changes(&mut self, changes: &[Change]) -> Result<(), String> {
        let kind_ids = self.kind_ids.as_ref().ok_or_else(|| StateError::Unnumbered.to_string())?;
        let kind = kind_ids.kind_of(&changes[0].kind).ok_or_else(|| {
            format!("its writer had more replicated workers than {kind_ids}, with which the cluster began")
        })?;

        if let Some(index) = self.kinds.index_of(kind) {
            if self.table_kinds.part_of(&changes[0].kind).is_none() {
                let completeness = self.state_machines[index].apply_all(changes);
                let completeness = completeness.map_err(|err| format!("a change of {kind}: {err}"))?;
                self.is_partial |= completeness == Completeness::Partial;
                if self.state_machines[index].may_become_unreadable() {
                    self.histories.record(index, changes);
                }
            }
            self.has_data[index] = true;
            return Ok(());
        }

        if matches!(changes, [change] if change.is_reset()) {
            self.unregistered.remove(kind);
            return Ok(());
        }

        let data = self.unregistered.entry(kind.clone()).or_insert_with(|| {
            self.kinds.record_unregistered(kind);
            KindData::default()
        });
        if data.changes_len() >= UNAPPLIED_LEN_MAX {
            return Err(format!(
                "this program lacks {kind}, whose changes have reached {UNAPPLIED_LEN_MAX} bytes"
            ));
        }
        changes.iter().for_each(|change| data.push(change));
        Ok(())
    }

    /// Returns whether a worker keeps a [replay](StateMachine::replay).
    pub(crate) fn has_replay(&self) -> bool {
        self.state_machines.iter().any(|machine| machine.replay().is_some())
    }

    /// Returns the index of a change's kind, if this program has the kind.
    pub(crate) fn index_of(&self, change: &Change) -> Option<usize> {
        self.kinds.index_of(self.kind_ids.as_ref()?.kind_of(&change.kind)?)
    }

    /// Informs the workers that their state belongs to a replica, and of its position.
    pub(crate) fn notify_state_machines(&mut self) {
        let applied = self.applied;
        self.state_machines.iter_mut().for_each(|machine| machine.handle_committed(applied));
    }

    /// Handles a read-only message.
    pub(crate) fn query(&self, message: MessageId, body: Bytes) -> Reply {
        match self.kinds.kind_of(message) {
            Some(index) => self.state_machines[index].query(message, body),
            None => Err(RejectReason::UnknownMessage(message)
                .error(format!("no replicated worker handles messages of type {message}"))),
        }
    }

    /// Serialises the state of each worker that merges, unless it equals that of a new worker. If that fails, the entry
    /// has the reason.
    pub(crate) fn export(&self) -> Vec<SerialisedState> {
        let mergeable = self.kinds.iter().zip(&self.state_machines).filter(|(kind, _)| kind.can_merge);
        let serialised = mergeable.filter_map(|(kind, machine)| {
            let serialise = || {
                let bytes = machine.snapshot()?;
                let empty = (kind.factory)().snapshot()?;
                Ok((bytes != empty).then_some(bytes))
            };
            let serialised = catch_panic(serialise).map_err(MachineError::Panicked).flatten();
            Some((kind.name.clone(), serialised.transpose()?))
        });
        let lacking = |kind: &Kind| (kind.clone(), Err(MachineError::UnknownKind));
        serialised.chain(self.unregistered.keys().map(lacking)).collect()
    }
}
