//! The partition manager of a node in the models. The real [`Reconciler`] decides, and workers start and stop
//! immediately.

use std::collections::VecDeque;

use tumen_core::NodeBoot;
use tumen_core::cluster::consensus::lease::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::reconcile::{Action, Reconciler};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Workers {
    reconciler: Reconciler,
    /// Epoch under which each partition's worker runs.
    pub serving: Vec<Option<u64>>,
}

impl Workers {
    pub fn new(me: NodeBoot, partitions: usize) -> Self {
        Self { reconciler: Reconciler::new(me), serving: vec![None; partitions] }
    }

    pub fn apply(&mut self, snapshot: &Snapshot) {
        let actions = self.reconciler.handle_snapshot(snapshot);
        assert_eq!(self.run(actions), [], "only a request leads to a release");
    }

    /// The leader requests a release. Returns the releases for the lease's holder.
    pub fn release(&mut self, requested: Release) -> Vec<Release> {
        let actions = self.reconciler.handle_release_requested(requested.partition, requested.epoch);
        self.run(actions)
    }

    fn run(&mut self, actions: Vec<Action>) -> Vec<Release> {
        let mut actions = VecDeque::from(actions);
        let mut releases = Vec::new();
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Start { partition, epoch } => self.serving[partition.index as usize] = Some(epoch.0),
                Action::Stop { partition, epoch } => {
                    self.serving[partition.index as usize] = None;
                    actions.extend(self.reconciler.handle_stopped(partition, epoch));
                }
                Action::Release { partition, epoch } => releases.push(Release { partition, epoch }),
            }
        }
        releases
    }
}
