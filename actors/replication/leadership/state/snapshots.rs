//! Writes and reads a replica's state snapshots.

use bytes::Bytes;
use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::entities;
use tumen_core::ids::{Kind, PartitionId};
use tumen_core::partitions::entry::KindId;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::table::{Part, RUNTIME_KIND};

use super::format::{self, KindData};
use super::{ReplicatedState, StateError};
use crate::calls::state_machine::{Completeness, StoredState};
use crate::codec;
use crate::replication::leadership::kinds::ReplicatedKinds;
use crate::replication::state_parts::{StateImage, StateParts};

/// The data of the workers that a snapshot has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WithData {
    All,
    /// The application's workers have only their hashes, which don't depend on the order of a map.
    Hashes,
}

/// The rows of the table that a snapshot has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WithRows {
    /// All. The table must have no files.
    All,
    /// Only those that never reach a file.
    Resident,
}

impl ReplicatedState {
    /// Serialises everything: position, sessions, and each worker's state.
    pub(crate) fn snapshot(&mut self, rows: WithRows) -> Result<StateParts, StateError> {
        self.checking(|state| state.serialise(WithData::All, rows))
    }

    /// As [`Self::snapshot`], with hashes in place of the states of the application's workers.
    pub(crate) fn snapshot_for_comparison(&mut self, rows: WithRows) -> Result<StateParts, StateError> {
        self.serialise(WithData::Hashes, rows)
    }

    fn serialise(&mut self, with_data: WithData, with_rows: WithRows) -> Result<StateParts, StateError> {
        let rows = self.table.committed();
        let unwritable = |err: String| StateError::Unwritable(err);
        if with_rows == WithRows::All && rows.stored().is_some() {
            return Err(unwritable("its rows are in files".into()));
        }
        if let Some(image) = &self.unread {
            return Ok(image.bytes.clone().into());
        }

        let sessions = codec::encode_state(&(self.applied, &self.sessions));
        let sessions = sessions.map_err(|err| unwritable(err.to_string()))?;

        // A state without a numbering is empty, and so equals that of a cluster whose kinds all came later.
        let kind_ids = self.kind_ids.clone().unwrap_or_else(|| KindIdTable::new([]));
        let mut kinds = self.unregistered.clone();
        for (index, kind) in self.kinds.clone().iter().enumerate() {
            if let Some(part) = self.table_parts[index]
                && with_rows == WithRows::Resident
            {
                // Write the entry even if it is empty, so that a program without the kind learns that the kind exists.
                let bytes = Bytes::from(rows.encode_resident(part));
                let data = (!bytes.is_empty()).then(|| KindData::of(StoredState { format: None, bytes }));
                kinds.insert(kind.name.clone(), data.unwrap_or_default());
                continue;
            }

            // Omit new kinds until they have data, so that the snapshot can number its kinds.
            if !self.has_data[index] && !kind_ids.workers().contains(&kind.name) {
                continue;
            }

            let data = if with_data == WithData::Hashes && kind.state_type.is_some() {
                let hash =
                    self.hash_worker(index).map_err(|err| unwritable(format!("{}: {err}", kind.name)))?;
                KindData::of(StoredState { format: None, bytes: codec::encode(&hash.value) })
            } else {
                self.write_worker(index)?
            };
            if !(data.is_empty() && kind.name.as_str() == entities::WORKER_KIND) {
                kinds.insert(kind.name.clone(), data);
            }
        }

        let bytes = Bytes::from(rows.encode_resident(Part::Runtime));
        if !bytes.is_empty() {
            let name = Kind::new(RUNTIME_KIND).expect("the name is valid");
            kinds.insert(name, KindData::of(StoredState { format: None, bytes }));
        }

        let mut parts = vec![Bytes::copy_from_slice(&(sessions.len() as u64).to_le_bytes()), sessions];
        format::write(&kind_ids, kinds, &mut parts);
        Ok(StateParts(parts))
    }

    /// Reads the state that [`Self::snapshot`] wrote.
    pub(crate) fn restore(
        kinds: ReplicatedKinds,
        partition: PartitionId,
        StateImage { mut bytes, rows }: StateImage,
    ) -> Result<Self, StateError> {
        let truncated = || StateError::Snapshot("it is truncated".into());
        let unreadable = |err: String| StateError::Snapshot(err);
        let has_rows = rows.is_some();
        let mut state = Self::with_rows(kinds, partition, rows.unwrap_or_default());
        for (has_data, part) in state.has_data.iter_mut().zip(&state.table_parts) {
            *has_data = has_rows && part.is_some();
        }
        let kind_ids = state.kind_ids.clone().ok_or(StateError::Unnumbered)?;
        let sessions = format::take_part(&mut bytes).ok_or_else(truncated)?;
        (state.applied, state.sessions) =
            codec::read_state(&sessions).map_err(|err| unreadable(err.to_string()))?;
        if state.applied == LogPosition::ZERO {
            return Ok(state);
        }
        for (kind, data) in format::read(&kind_ids, bytes).map_err(|err| unreadable(err.to_string()))? {
            state.restore_kind(&kind, data).map_err(|err| unreadable(format!("{kind}: {err}")))?;
        }
        Ok(state)
    }

    /// Reads the data of one kind, or keeps it if this program doesn't have the kind.
    fn restore_kind(&mut self, kind: &Kind, data: KindData) -> Result<(), String> {
        if kind.as_str() == RUNTIME_KIND {
            let (stored, _) = data.into_parts(KindId::Name(kind.clone()));
            return stored
                .map_or(Ok(()), |stored| self.table.load(Part::Runtime, &stored.bytes))
                .map_err(|err| err.to_string());
        }

        let Some(index) = self.kinds.index_of(kind) else {
            self.kinds.record_unregistered(kind);
            self.unregistered.insert(kind.clone(), data.detached());
            return Ok(());
        };

        let (stored, changes) = data.into_parts(KindId::Name(kind.clone()));
        if let Some(stored) = stored {
            let completeness =
                self.state_machines[index].read_state(&stored).map_err(|err| err.to_string())?;
            self.is_partial |= completeness == Completeness::Partial;
            self.has_data[index] = true;
            if self.state_machines[index].may_become_unreadable() {
                self.histories.count(stored.bytes.len());
            }
        }

        for change in changes {
            let change = change.ok_or("its changes are truncated")?;
            if let Some(part) = self.table_kinds.part_of(&change.kind) {
                self.table
                    .apply(None, std::iter::once((part, &change.payload)))
                    .map_err(|err| err.to_string())?;
            }
            self.apply_changes(&[change])?;
        }
        Ok(())
    }
}
