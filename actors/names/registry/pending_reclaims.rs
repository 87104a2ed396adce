//! Moves of this node from one cluster to another, and the names that it claims again after a move or the loss of a
//! directory.

use parking_lot::{Mutex, MutexGuard};
use tumen_core::SortedMap;
use tumen_core::ids::PartitionId;
use tumen_core::names::{Name, directory_of};

use crate::watch;

/// Number of times that this node left a cluster, and whether it is a member of the next one yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ClusterMoves {
    left_count: u64,
    arrived: bool,
}

/// Names and children that are being claimed again, in the next cluster or in a directory that was lost.
#[derive(Debug)]
pub(crate) struct PendingReclaims {
    moves: watch::Sender<ClusterMoves>,
    /// Names that are being claimed, each with a count, because a node may leave again before it has finished.
    pending: Mutex<SortedMap<Name, u32>>,
}

impl Default for PendingReclaims {
    fn default() -> Self {
        // A node that never left a cluster has nothing to claim.
        let moves = watch::Sender::new(ClusterMoves { left_count: 0, arrived: true });
        Self { moves, pending: Mutex::default() }
    }
}

impl PendingReclaims {
    /// Records that this node has left its cluster.
    pub(crate) fn handle_left(&self) {
        self.moves.send_modify(|moves| {
            *moves = ClusterMoves { left_count: moves.left_count + 1, arrived: false };
        });
    }

    /// Records that this node has become a member that may serve.
    pub(crate) fn handle_arrived(&self) {
        self.moves.send_if_modified(|moves| !std::mem::replace(&mut moves.arrived, true));
    }

    /// Number of times that this node left a cluster.
    pub(crate) fn left_count(&self) -> u64 {
        self.moves.borrow().left_count
    }

    /// Returns whether this node is a member of its cluster, and not in transit to the next one.
    pub(crate) fn has_arrived(&self) -> bool {
        self.moves.borrow().arrived
    }

    /// Waits until this node leaves a cluster again. `left_count` is the number of times that it did so before.
    pub(crate) async fn wait_until_left(&self, left_count: u64) {
        // The sender lives as long as `self`, so this can't fail.
        drop(self.moves.subscribe().wait_for(|moves| moves.left_count != left_count).await);
    }

    /// Waits until this node is a member again.
    pub(crate) async fn wait_until_arrived(&self) {
        // The sender lives as long as `self`, so this can't fail.
        drop(self.moves.subscribe().wait_for(|moves| moves.arrived).await);
    }

    /// Returns whether a name is being claimed. If it is, its absence from the table doesn't mean that it is free.
    pub(crate) fn is_pending(&self, name: &Name) -> bool {
        self.lock().contains(name)
    }

    /// Returns whether a name or a key is being brought back to this directory.
    pub(crate) fn has_pending_in(&self, directory: PartitionId) -> bool {
        self.lock().0.keys().any(|name| directory_of(name) == directory)
    }

    /// Locks the names that are being claimed. [`Self::is_pending`] blocks while the lock is held.
    pub(crate) fn lock(&self) -> PendingNames<'_> {
        PendingNames(self.pending.lock())
    }
}

/// The locked names that are being claimed.
pub(crate) struct PendingNames<'a>(MutexGuard<'a, SortedMap<Name, u32>>);

impl PendingNames<'_> {
    /// Returns whether this name is being claimed.
    pub(crate) fn contains(&self, name: &Name) -> bool {
        self.0.contains_key(name)
    }

    /// Records that a claim of this name begins.
    pub(crate) fn add(&mut self, name: &Name) {
        *self.0.entry(name.clone()).or_default() += 1;
    }

    /// Records that a claim of this name has finished.
    pub(crate) fn remove(&mut self, name: &Name) {
        if let Some(count) = self.0.get_mut(name) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_pending_until_its_last_claim_ends_also_on_a_node_that_never_left_a_cluster() {
        let reclaims = PendingReclaims::default();
        let name = Name::new("billing").unwrap();
        reclaims.lock().add(&name);
        reclaims.lock().add(&name);
        reclaims.lock().remove(&name);
        assert!(reclaims.is_pending(&name));
        reclaims.lock().remove(&name);
        assert!(!reclaims.is_pending(&name));
    }
}
