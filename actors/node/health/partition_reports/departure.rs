//! Distinguishes a node that an operator has removed from a node that is partitioned. Neither has a lease, but only the
//! latter is a problem.

use std::sync::atomic::{AtomicBool, Ordering};

use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::placement::coordinator::Departure;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

/// This node's knowledge of its own removal.
pub(super) struct OwnDeparture {
    id: NodeBoot,
    /// The leader deletes the order once the node has gone, so the node remembers it.
    is_ordered: AtomicBool,
}

impl OwnDeparture {
    pub(super) const fn new(id: NodeBoot) -> Self {
        Self { id, is_ordered: AtomicBool::new(false) }
    }

    /// Returns whether this node has carried out `tumen drain --leave`.
    pub(super) fn has_left(
        &self,
        snapshot: &Snapshot,
        configuration: &Configuration,
        is_isolated: bool,
    ) -> bool {
        let is_ordered =
            Departures::of(configuration).get(&self.id) == Some(Departure::Drain { leave: true });
        if !snapshot.names(&self.id) {
            return self.is_ordered.fetch_or(is_ordered, Ordering::Relaxed) || is_ordered;
        }
        self.is_ordered.store(is_ordered, Ordering::Relaxed);

        // The snapshot that removes the node may never reach it. The node's lease expires before that, once it has no
        // replica left.
        let has_replicas =
            || snapshot.partitions().any(|(_, assignment)| assignment.is_in_sync(&self.id.node));
        is_ordered && is_isolated && !has_replicas()
    }
}
