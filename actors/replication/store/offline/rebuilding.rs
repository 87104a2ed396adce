//! Rebuilds a replica from its best state and all log entries after that.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;

use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::partitions::replication::Body;
use tumen_core::partitions::routing::RoutingTable;
use tumen_core::sorting::SharedSort;

use super::super::records;
use super::logs::Log;
use crate::replication::leadership::state::detached::{DetachedState, LoadValues};
use crate::store::Store;
use crate::table::{Rows, Stored, Table, TableFiles, UnnamedFiles};

/// The sources of all replicas in a data directory.
pub(super) struct Sources<'a> {
    pub(super) dir: &'a Path,
    pub(super) store: &'a Store,
    pub(super) files: Arc<TableFiles>,
    /// Read only if a state is lost.
    pub(super) unnamed: OnceCell<UnnamedFiles>,
    pub(super) routing: RoutingTable,
    pub(super) load_values: LoadValues,
}

/// A replica, and what it may be missing.
pub(super) struct Rebuilt {
    pub(super) state: DetachedState,
    pub(super) missing: Vec<String>,
}

impl Sources<'_> {
    pub(super) fn rebuild(&self, partition: PartitionId, mut log: Log, kind_ids: &KindIdTable) -> Rebuilt {
        let mut missing = Vec::new();
        let mut state = self.best_state(partition, &log, kind_ids).unwrap_or_default();
        let needed = log.state_position.sequence;
        let is_outdated = state.applied.sequence < needed;
        // The files of an outdated state may be gone, so the log has to have every entry.
        if is_outdated && log.entries.range(..=needed).count() as u64 == needed {
            state = DetachedState::default();
        } else if is_outdated
            || (state.applied.sequence == 0 && !log.is_whole && !log.entries.contains_key(&1))
        {
            missing.push(
                "its state snapshot: rows may be absent or outdated, and deleted ones may be back".to_owned(),
            );
            if let Some(rows) = self.rows_by_keys(partition) {
                state.table = Table::of(rows);
            }
        }

        let mut last = state.applied.sequence;
        let mut has_hole = false;
        let mut failure = None;
        // The last entries may be uncommitted. The stored commit index lags, so they may also be acknowledged.
        for (sequence, entry) in log.entries.split_off(&(last + 1)) {
            if entry.epoch < state.applied.epoch {
                continue;
            }
            has_hole |= sequence != last + 1;
            last = sequence;
            if let Body::Data(data) = entry.body
                && let Err(err) = state.apply(data, kind_ids, !has_hole || partition.group == GroupId::Names)
            {
                has_hole = true;
                failure
                    .get_or_insert_with(|| format!("entry {sequence} of its log, and perhaps others: {err}"));
            }
        }

        missing.extend(failure);
        if has_hole || !log.is_whole {
            let after = state.applied.sequence;
            missing.push(format!(
                "perhaps writes after entry {after} of its log: their keys may be absent or outdated"
            ));
        }
        Rebuilt { state, missing }
    }

    /// Returns whether anything is left of a partition without a log.
    pub(super) fn has_remains(&self, partition: PartitionId) -> bool {
        records::states(self.store, partition).is_ok_and(|states| !states.is_empty())
            || self.rows_by_keys(partition).is_some()
    }

    /// The state that a whole log names, or else the newest readable one.
    pub(super) fn best_state(
        &self,
        partition: PartitionId,
        log: &Log,
        kind_ids: &KindIdTable,
    ) -> Option<DetachedState> {
        let mut states = records::states(self.store, partition).ok()?;
        states.retain(|state| !log.is_whole || Some(state.number) <= log.state);
        states.shared_sort_by_key(|state| Reverse(state.number));
        states.into_iter().find_map(|state| {
            let mut bytes = records::read_state(self.store, partition, state).ok()?;
            let rows = Stored::open(&self.files, &mut bytes).ok()?.map(Rows::of).unwrap_or_default();
            DetachedState::read(bytes, rows, kind_ids, self.load_values).ok()
        })
    }

    pub(super) fn rows_by_keys(&self, partition: PartitionId) -> Option<Rows> {
        if partition.group != GroupId::Users {
            return None;
        }
        let unnamed = self.unnamed.get_or_init(|| UnnamedFiles::read(&self.files, self.dir));
        unnamed.rows(|key| self.routing.partition_of(GroupId::Users, key) == Ok(partition))
    }
}
