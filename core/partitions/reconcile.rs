//! Reconciliation of a snapshot with the workers of this node: it starts missing workers, stops surplus ones, and
//! leaves the others running.
//!
//! ```text
//!            snapshot names this boot              snapshot names another, or a release is requested
//!  absent ─────────────────────────▶ serving(epoch) ─────────────────────────▶ stopping(epoch)
//!     ▲                                                                             │ stopped
//!     └─────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A newer snapshot may arrive before the previous one is fully applied. It replaces the wanted state, and the
//! difference to the present state is computed again.

use std::collections::BTreeMap;

use crate::SortedMap;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::{Epoch, NodeBoot, PartitionId, Version};

/// An action for the caller. Stops come before starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Withhold all further replies of this partition's workers, then stop the workers. Call
    /// [`Reconciler::handle_stopped`] once they have stopped.
    Stop {
        /// The partition.
        partition: PartitionId,
        /// Epoch of the running workers.
        epoch: Epoch,
    },
    /// Start the partition's workers under this epoch.
    Start {
        /// The partition.
        partition: PartitionId,
        /// Epoch of the new workers.
        epoch: Epoch,
    },
    /// Notify the leader that this boot will never again serve the partition under this epoch.
    Release {
        /// The partition.
        partition: PartitionId,
        /// The released epoch.
        epoch: Epoch,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Serving,
    Stopping { then_release: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ServedPartition {
    epoch: Epoch,
    state: State,
}

/// Partitions that run on one boot of one node, and those that its newest snapshot assigns to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reconciler {
    me: NodeBoot,
    version: Version,
    wanted: BTreeMap<PartitionId, Epoch>,
    served: SortedMap<PartitionId, ServedPartition>,
    /// Number of serving slots. It is cached, because it is needed after every event and there may be many thousand
    /// slots.
    serving_len: usize,
    /// Newest released epoch of each partition. This boot never serves it again.
    released: BTreeMap<PartitionId, Epoch>,
}

impl Reconciler {
    /// Creates the state of a boot without workers and without a snapshot.
    pub const fn new(me: NodeBoot) -> Self {
        Self {
            me,
            version: Version::ZERO,
            wanted: BTreeMap::new(),
            served: SortedMap::new(),
            serving_len: 0,
            released: BTreeMap::new(),
        }
    }

    /// Version of the newest applied snapshot.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// Partitions that this boot serves or starts to serve, with their epochs.
    pub fn serving(&self) -> impl Iterator<Item = (PartitionId, Epoch)> {
        let serving = |served: &ServedPartition| served.state == State::Serving;
        self.served.iter().filter(move |(_, served)| serving(served)).map(|(id, served)| (*id, served.epoch))
    }

    /// True if this boot serves the partition under this epoch, or starts to.
    pub fn serves(&self, partition: PartitionId, epoch: Epoch) -> bool {
        let serving = |served: &ServedPartition| served.state == State::Serving && served.epoch == epoch;
        self.served.get(&partition).is_some_and(serving)
    }

    /// Number of partitions that this boot serves or starts to serve.
    pub const fn serving_len(&self) -> usize {
        self.serving_len
    }

    /// True if this boot serves exactly the partitions that the newest snapshot assigns to it.
    pub fn is_settled(&self) -> bool {
        let wanted = self.wanted.iter().filter(|(id, epoch)| !self.is_released(**id, **epoch)).count();
        wanted == self.served.len() && self.served.values().all(|served| served.state == State::Serving)
    }

    /// Applies a snapshot. Snapshots that are not newer than the present one have no effect.
    pub fn handle_snapshot(&mut self, snapshot: &Snapshot) -> Vec<Action> {
        if snapshot.version <= self.version {
            return Vec::new();
        }
        self.version = snapshot.version;
        self.wanted = local_assignments(&self.me, snapshot);
        // A released epoch is forgotten once a newer one is known, because no later snapshot can contain the old one.
        self.released.retain(|id, epoch| snapshot.assignment(*id).is_some_and(|a| a.epoch <= *epoch));
        let mut actions = self.stop_unassigned();
        actions.extend(self.start_missing());
        actions
    }

    /// The node left its cluster. All its workers stop, and the next snapshot is accepted with any version.
    pub fn handle_cluster_left(&mut self) -> Vec<Action> {
        self.version = Version::ZERO;
        self.wanted.clear();
        self.released.clear();
        self.stop_unassigned()
    }

    /// True if no worker runs or stops.
    pub fn is_idle(&self) -> bool {
        self.served.is_empty()
    }

    /// The leader requests the release of a partition. Without a worker the release follows immediately, otherwise once
    /// the worker has stopped. Duplicate requests have no further effect.
    pub fn handle_release_requested(&mut self, partition: PartitionId, epoch: Epoch) -> Vec<Action> {
        if self.is_released(partition, epoch) {
            // The leader retries the request because the release did not reach it, so the release is sent again.
            let stopping = self.served.get(&partition).is_some_and(|served| served.epoch <= epoch);
            return if stopping { Vec::new() } else { vec![Action::Release { partition, epoch }] };
        }
        self.released.insert(partition, epoch);
        match self.served.get_mut(&partition) {
            Some(served) if served.epoch <= epoch => {
                let stopping = matches!(served.state, State::Stopping { .. });
                self.serving_len -= usize::from(!stopping);
                served.state = State::Stopping { then_release: true };
                let stop = Action::Stop { partition, epoch: served.epoch };
                if stopping { Vec::new() } else { vec![stop] }
            }
            _ => vec![Action::Release { partition, epoch }],
        }
    }

    /// A worker has stopped.
    pub fn handle_stopped(&mut self, partition: PartitionId, epoch: Epoch) -> Vec<Action> {
        let Some(served) = self.served.get(&partition).copied().filter(|served| served.epoch == epoch) else {
            return Vec::new();
        };
        let State::Stopping { then_release } = served.state else { return Vec::new() };
        self.served.remove(&partition);
        let mut actions = Vec::new();
        if then_release {
            let epoch = self.released.get(&partition).copied().unwrap_or(epoch);
            actions.push(Action::Release { partition, epoch });
        }
        // A later snapshot may have assigned the partition to this boot again.
        if let Some(epoch) = self.wanted.get(&partition).copied() {
            actions.extend(self.start_if_missing(partition, epoch));
        }
        actions
    }

    fn is_released(&self, partition: PartitionId, epoch: Epoch) -> bool {
        self.released.get(&partition).is_some_and(|released| epoch <= *released)
    }

    fn stop_unassigned(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        for (partition, served) in &mut self.served {
            let is_assigned = self.wanted.get(partition) == Some(&served.epoch);
            if !is_assigned && served.state == State::Serving {
                served.state = State::Stopping { then_release: false };
                self.serving_len -= 1;
                actions.push(Action::Stop { partition: *partition, epoch: served.epoch });
            }
        }
        actions
    }

    fn start_missing(&mut self) -> Vec<Action> {
        let wanted = std::mem::take(&mut self.wanted);
        let start = |(partition, epoch): (&PartitionId, &Epoch)| self.start_if_missing(*partition, *epoch);
        let actions = wanted.iter().filter_map(start).collect();
        self.wanted = wanted;
        actions
    }

    fn start_if_missing(&mut self, partition: PartitionId, epoch: Epoch) -> Option<Action> {
        // If the worker of the previous epoch is still stopping, the new worker starts after it.
        if self.served.contains_key(&partition) || self.is_released(partition, epoch) {
            return None;
        }
        self.served.insert(partition, ServedPartition { epoch, state: State::Serving });
        self.serving_len += 1;
        Some(Action::Start { partition, epoch })
    }
}

/// Partitions that a snapshot assigns to this boot, with their epochs.
pub fn local_assignments(me: &NodeBoot, snapshot: &Snapshot) -> BTreeMap<PartitionId, Epoch> {
    let is_own = |a: &Assignment| snapshot.primary(a).is_some_and(|primary| primary.id() == me);
    snapshot.partitions().filter(|(_, a)| is_own(a)).map(|(id, a)| (id, a.epoch)).collect()
}

#[cfg(test)]
mod tests;
