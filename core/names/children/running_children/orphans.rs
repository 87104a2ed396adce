//! Instances that keep running while their node changes from one side of its cluster to another, or while their
//! directory starts again with less data.
//!
//! ```text
//!  Running ─ side changes, or directory lost ─▶ kept, by name ─┬─ transferred, started or audited ─▶ Running, new number
//!                                                              ├─ another claim has the name ──────▶ ends
//!                                                              └─ ends by itself
//! ```

use super::{Action, Instance, InstanceId, RunningChildren, State};
use crate::ids::{GroupId, PartitionId};
use crate::names::name::Name;
use crate::names::registry::claim::FencingToken;
use crate::supervision::Restart;

/// Placeholder for the directory of instances that keep running without one.
pub(super) const ORPHANED: PartitionId = PartitionId { group: GroupId::Names, index: u32::MAX };

/// An instance that keeps running without a directory.
#[derive(Clone, Debug)]
pub(super) struct Orphan {
    pub(super) id: InstanceId,
    pub(super) restart: Restart,
    pub(super) actor: u64,
}

impl RunningChildren {
    /// The node changes from one side of its cluster to another. Its running instances keep running, and the node
    /// transfers their claims: see [`Self::running_instances`].
    pub fn handle_side_changed(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.member_since.is_some() {
            let runs = |instance: &Instance| matches!(instance.state, State::Running { .. });
            let running: Vec<InstanceId> =
                self.instances.iter().filter(|(_, it)| runs(it)).map(|(id, _)| *id).collect();
            actions.extend(running.into_iter().filter_map(|id| self.make_orphan(id)));
        }
        actions.extend(self.handle_cluster_left());
        actions
    }

    /// A directory starts again with less data than it had. Its instances on this node keep running, and the node
    /// transfers their claims.
    pub fn handle_directory_lost(&mut self, directory: PartitionId) -> Vec<Action> {
        let belongs_to_it = |id: &&InstanceId| id.directory == directory;
        let ids: Vec<InstanceId> = self.instances.keys().filter(belongs_to_it).copied().collect();
        ids.into_iter().filter_map(|id| self.make_orphan(id)).collect()
    }

    fn make_orphan(&mut self, from: InstanceId) -> Option<Action> {
        let State::Running { actor } = self.instances.get(&from)?.state else { return None };
        let Instance { name, restart, .. } = self.instances.remove(&from)?;
        self.last_orphan += 1;
        let to = InstanceId { directory: ORPHANED, number: FencingToken(self.last_orphan) };
        self.orphans.insert(name, Orphan { id: to, restart, actor });
        Some(Action::Renumber { from, to })
    }

    /// Number of the actor that keeps running under a name without a directory.
    pub fn orphaned_actor(&self, name: &Name) -> Option<u64> {
        self.orphans.get(name).map(|orphan| orphan.actor)
    }

    /// True if the instance keeps running without a directory.
    pub fn is_orphan(&self, id: InstanceId) -> bool {
        id.directory == ORPHANED
    }

    /// A directory has recorded the kept instance under this name, with this fencing token from now on.
    pub fn handle_adopted(
        &mut self,
        name: &Name,
        directory: PartitionId,
        claim_number: FencingToken,
    ) -> Option<Action> {
        self.member_since?;
        let Orphan { id: from, restart, actor } = self.orphans.remove(name)?;
        let to = InstanceId { directory, number: claim_number };
        let state = State::Running { actor };
        self.instances.insert(to, Instance { name: name.clone(), restart, state });
        Some(Action::Renumber { from, to })
    }

    /// Another claim has the name of a kept instance here, so the instance stops.
    pub fn handle_orphan_rejected(&mut self, name: &Name) -> Option<Action> {
        let Orphan { id: instance, actor, .. } = self.orphans.remove(name)?;
        Some(Action::Stop { instance, actor, moves: false })
    }

    /// Instances that run here for a directory, with their names and actors.
    pub fn running_instances(&self) -> impl Iterator<Item = (&Name, InstanceId, u64)> {
        self.instances.iter().filter_map(|(id, instance)| match instance.state {
            State::Running { actor } => Some((&instance.name, *id, actor)),
            State::Starting { .. } | State::Stopping | State::Ended(_) => None,
        })
    }

    /// The directory has a later start under this name, so this instance stops.
    pub fn handle_superseded(&mut self, id: InstanceId) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(instance) = self.instances.get_mut(&id) {
            instance.stop(id, false, &mut actions);
        }
        actions
    }
}
