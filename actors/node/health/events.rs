//! Events of a node and its cluster, for people and programs that observe them.

use std::sync::Arc;

use tokio::sync::broadcast;
use tumen_core::cluster::health::Change;
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term};

/// An event. A slow subscriber misses the oldest events, and receives their number.
#[derive(Clone, Debug)]
pub enum Event {
    /// A session with a node is up.
    NodeUp {
        /// Name and boot id of the node.
        node: NodeBoot,
    },
    /// The session with a node ended.
    NodeDown {
        /// Name and boot id of the node.
        node: NodeBoot,
        /// The reason.
        reason: String,
    },
    /// Two nodes exchanged greetings, and do not become peers.
    SessionRejected {
        /// The other node's address.
        address: String,
        /// The reason.
        rejection: PeerRejection,
        /// True if this node refused the other one, false if it was refused.
        by_us: bool,
    },
    /// This node applies a new snapshot.
    SnapshotApplied {
        /// The snapshot.
        snapshot: Arc<Snapshot>,
        /// The snapshot that this node applied before.
        previous: Option<Arc<Snapshot>>,
    },
    /// Too few replicas of a partition are left. The partition is not served until one returns, or until an operator accepts
    /// the loss.
    PartitionLost {
        /// The partition.
        partition: PartitionId,
        /// The epoch under which it is lost.
        epoch: Epoch,
    },
    /// A partition is no longer lost.
    PartitionFound {
        /// The partition.
        partition: PartitionId,
    },
    /// The cluster's health changed, as this node sees it.
    HealthChanged {
        /// The change.
        change: Change,
    },
    /// The leader changed.
    LeaderChanged {
        /// The new leader. `None`: no node leads.
        leader: Option<NodeName>,
        /// The leader's term.
        term: Term,
    },
}

/// The most events that wait for a slow subscriber.
const EVENTS_MAX: usize = 4096;

/// The channel of a node's events. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Events(broadcast::Sender<Event>);

impl Default for Events {
    fn default() -> Self {
        Self(broadcast::Sender::new(EVENTS_MAX))
    }
}

impl Events {
    pub(crate) fn publish(&self, event: Event) {
        // There may be no subscriber.
        drop(self.0.send(event));
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.0.subscribe()
    }
}
