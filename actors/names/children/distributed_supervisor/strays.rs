//! Stops stray instances: those that their directories may not know about.

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::children::running_children::InstanceId;
use tumen_core::names::registry::era::Era;
use tumen_core::names::{Name, Reason, directories};

use super::{DistributedSupervisor, DistributedSupervisorState, Myself};

impl DistributedSupervisor {
    /// Stops the instances of each directory that, according to this snapshot, may have lost log entries.
    pub(super) fn end_previous_eras(
        &self,
        myself: &Myself,
        state: &mut DistributedSupervisorState,
        snapshot: &Snapshot,
    ) {
        let mut actions = Vec::new();
        for directory in directories() {
            let era = Era::of(snapshot, directory);
            let epoch = snapshot.epoch_of(directory).unwrap_or_default();
            actions.extend(self.with_children(|children| children.handle_era(directory, era, epoch)));
        }

        // Instances that are starting or stopping have no effect.
        let outdated: Vec<InstanceId> = self.with_children(|children| children.outdated().collect());
        for running in outdated.iter().filter_map(|id| state.instances.get(id)) {
            running.control.supervised.replace();
        }
        self.end_lost_children(myself, state, actions, &Reason::NodeDown);
    }

    /// Reports and stops each instance that has no claim at two consecutive checks. One check isn't enough, because the
    /// table may just be ahead of the snapshot that stops the instance.
    pub(super) fn check_instances(&self, myself: &Myself, state: &mut DistributedSupervisorState) {
        let context = &self.shared.context;
        let suspects = std::mem::take(&mut state.suspects);
        if !context.lease_guard.is_open() {
            return;
        }
        context.invariant_monitor.record_instances(None);

        let me = &self.shared.link.me;
        let mut unclaimed: Vec<(Name, InstanceId)> = Vec::new();
        for (name, id, _) in self.shared.running_children.lock().running_instances() {
            if context
                .table
                .claim(name)
                .is_none_or(|claim| claim.number != id.number || claim.node() != Some(me))
            {
                unclaimed.push((name.clone(), id));
            }
        }

        for (name, id) in unclaimed {
            let Some(running) = state.instances.get(&id) else { continue };
            let Some(fence) = running.control.fence.get() else { continue };
            if running.control.is_stopping() || !suspects.contains(&id) {
                state.suspects.insert(id);
                continue;
            }

            let other = context.table.lookup(&name).map(|found| found.holder);
            let known = other.as_ref().map_or_else(|| "no instance".to_owned(), ToString::to_string);
            let seen = format!("{name} runs on {me} under the fence {fence}, and its directory has {known}");
            context.invariant_monitor.record_instances(Some(seen));

            let actions = self.with_children(|children| children.handle_superseded(id));
            self.end_lost_children(myself, state, actions, &Reason::Conflict(other));
        }
    }
}
