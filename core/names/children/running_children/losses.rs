//! The instances from before a [loss of their directory](crate::names::registry::era). They stop without a report,
//! because the directory may assign their fencing tokens again.

use super::{Action, BatchPosition, InstanceId, RunningChildren, State};
use crate::ids::{Epoch, PartitionId};
use crate::names::registry::era::Era;

impl RunningChildren {
    /// A snapshot has this era and epoch for a directory.
    pub fn handle_era(&mut self, directory: PartitionId, era: Era, epoch: Epoch) -> Vec<Action> {
        let mut actions = Vec::new();
        let known = self.eras.entry(directory).or_insert(era);
        if era <= *known {
            return actions;
        }
        *known = era;

        self.ignore_commands_before(directory, epoch);
        self.instances
            .retain(|id, instance| id.directory != directory || !matches!(instance.state, State::Ended(_)));
        for (id, instance) in &mut self.instances {
            if id.directory == directory {
                self.outdated.insert(*id);
                instance.stop(*id, false, &mut actions);
            }
        }
        actions
    }

    /// The primary of this epoch checks whether the node is free of its directory's instances. Returns `None` if some
    /// from before this era may still run, and `Some(false)` if a primary of an older version has started some in this
    /// era.
    pub fn handle_roll_call(&mut self, directory: PartitionId, era: Era, epoch: Epoch) -> Option<bool> {
        if *self.eras.get(&directory)? < era || self.outdated().any(|id| id.directory == directory) {
            return None;
        }
        self.ignore_commands_before(directory, epoch);
        Some(self.instances.keys().all(|id| id.directory != directory))
    }

    /// The instances from before a loss that have not stopped yet.
    pub fn outdated(&self) -> impl Iterator<Item = InstanceId> {
        self.outdated.iter().copied()
    }

    /// The epoch of a directory's newest commands.
    pub fn epoch_of(&self, directory: PartitionId) -> Epoch {
        self.newest_batches.get(&directory).map_or(Epoch::ZERO, |position| position.epoch)
    }

    fn ignore_commands_before(&mut self, directory: PartitionId, epoch: Epoch) {
        let newest = self.newest_batches.entry(directory).or_default();
        *newest = BatchPosition { epoch, number: 0 }.max(*newest);
    }
}
