//! Reads the children for the mover, and passes the members from a directory's agent to its primary.

use std::sync::Arc;

use parking_lot::MutexGuard;
use tumen_core::ids::PartitionId;
use tumen_core::names::children::commands::NodeChooser;
use tumen_core::names::children::planner::ChildFacts;
use tumen_core::names::children::start_log::StartLog;
use tumen_core::names::children::{handover, shards};
use tumen_core::names::{ChildStatus, Claim, FencingToken, Name, Specification, directory_of};

use super::{NameEntry, NameTable, ShardState, Step};

impl NameTable {
    /// Lets a directory's primary place new children by the members that its agent knows. With newer members, it could
    /// assign a child to a node that the agent takes for removed (N7).
    pub(crate) fn offer_chooser(&self, directory: PartitionId, chooser: &Arc<NodeChooser>) {
        if let Some(shard) = self.shard(directory) {
            *shard.chooser.lock() = Arc::downgrade(chooser);
        }
    }

    /// Returns `None` while the directory's agent places no children.
    pub(crate) fn chooser(&self, directory: PartitionId) -> Option<Arc<NodeChooser>> {
        self.shard(directory)?.chooser.lock().upgrade()
    }

    /// Returns what this node knows about failed starts. Don't read the table while you hold the result.
    pub fn start_log(&self) -> MutexGuard<'_, StartLog> {
        self.shared.start_log.lock()
    }

    /// Follows a step that is about to be applied.
    pub(super) fn record_starts(&self, shard: &ShardState, step: &Step) {
        let before = |name: &Name| {
            let entry = shard.entries.get(name)?;
            Some((entry.number, entry.child()?))
        };
        let mut start_log = self.start_log();
        step.changes.iter().for_each(|change| start_log.handle_change(change, before));
    }

    /// Returns the number and the stage of a child's present instance.
    pub(crate) fn child_status(&self, name: &Name) -> Option<(FencingToken, ChildStatus)> {
        self.read(directory_of(name), |shard| {
            let entry = shard.entries.get(name)?;
            Some((entry.number, entry.child()?.status.clone()))
        })?
    }

    /// Returns the wanted children, in no order.
    pub(crate) fn child_facts(&self, is_wanted: fn(&Specification) -> bool) -> Vec<ChildFacts> {
        let mut found = Vec::new();
        for shard in &self.shared.shards {
            for (name, entry) in &shard.inner.read().entries {
                let child = entry.child().filter(|child| is_wanted(&child.spec));
                found.extend(child.map(|child| ChildFacts::new(name.clone(), entry.number, child)));
            }
        }
        found
    }

    /// Returns the shards of all sets, without reading other names.
    pub(crate) fn shard_facts(&self) -> Vec<ChildFacts> {
        let mut found = Vec::new();
        for (key, meta) in self.select_meta(shards::KEY_PREFIX.as_bytes(), usize::MAX) {
            let Some(record) = shards::Record::decode(&key, &meta.value) else { continue };
            for name in (0..record.count).map(|index| shards::name_of(&record.name, index)) {
                let Some(claim) = self.claim(&name) else { continue };
                found.extend(claim.child().map(|child| ChildFacts::new(name, claim.number, child)));
            }
        }
        found
    }

    /// Returns the children that have run or failed before, and now wait for a node or start.
    pub(crate) fn restarting_children(&self) -> Vec<(Name, Claim)> {
        self.select(b"", usize::MAX, |_, entry| {
            entry.child().is_some_and(|child| {
                child.restarts > 0
                    && matches!(child.status, ChildStatus::Waiting | ChildStatus::Starting { .. })
            })
        })
    }

    /// Returns whether the directory of a name has the record of any large handover.
    pub(crate) fn has_handovers_beside(&self, name: &Name) -> bool {
        let Ok(prefix) = Name::new(handover::KEY_PREFIX) else { return false };
        let found = self.read(directory_of(name), |shard| {
            shard
                .meta
                .range(prefix.clone()..)
                .next()
                .is_some_and(|(key, _)| key.as_bytes().starts_with(prefix.as_bytes()))
        });
        found == Some(true)
    }

    /// Returns whether any entry is wanted.
    pub(crate) fn has_entry(&self, is_wanted: impl Fn(&Name, &NameEntry) -> bool) -> bool {
        let has_wanted =
            |shard: &ShardState| shard.entries.iter().any(|(name, entry)| is_wanted(name, entry));
        self.shared.shards.iter().any(|shard| has_wanted(&shard.inner.read()))
    }
}
