//! Events of a node, for `GET /events` and callbacks.

use serde::{Deserialize, Serialize};
use tumen_core::cluster::health::Status;

/// Information about a node that came back, as another node observed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejoined {
    /// Time that the node was away, in milliseconds.
    pub away_ms: u64,
    /// Number of partitions for which the node was the primary.
    pub primaries_held: u64,
    /// Number of partitions for which the node had a replica other than the primary.
    pub replicas_held: u64,
    /// The names of up to 256 partitions for which the node was the primary.
    pub primaries: Vec<String>,
    /// The names of up to 256 partitions for which the node had a replica other than the primary.
    pub replicas: Vec<String>,
}

/// An event of `GET /events`. Its JSON is the `data:` field of a server-sent event, and [`Event::name`] is the `event:`
/// field. In Rust a node delivers the same event as [`ClusterEvent`](crate::cluster::ClusterEvent), with ids in place of text.
/// `Event::from(&event.kind)` converts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// A node became a member that receives partitions, or an `unreachable` node can be reached again.
    NodeUp {
        /// Name of the node.
        node: String,
        /// Boot id of the node, in hexadecimal.
        boot: String,
        /// Details of the node's absence, if the responding node has seen it as a member before. Otherwise
        /// the field is omitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rejoined: Option<Rejoined>,
    },
    /// A node is no longer a member that receives partitions.
    NodeDown {
        /// Name of the node.
        node: String,
        /// Boot id of the node, in hexadecimal.
        boot: String,
        /// The reason: `lost` (the node disappeared), `away` (it shut down gracefully and is expected to
        /// return), `left`, `restarted` (it has a new boot id), or `unreachable` (the responding node can
        /// reach neither this node nor a majority of the voters). Empty if a node with an older version sent
        /// the event.
        #[serde(default)]
        reason: String,
    },
    /// A node that was lost or away has been removed from the membership. Other nodes rebuild its replicas.
    NodeRemoved {
        /// Name of the node.
        node: String,
        /// Boot id of the node, in hexadecimal.
        boot: String,
    },
    /// There is a new snapshot, which is the committed partition assignment. A new listener first receives
    /// this event for the current snapshot.
    Snapshot {
        /// Version of the snapshot.
        version: u64,
        /// Term of the leader that computed it.
        term: u64,
        /// Name of the leader that computed it.
        leader: String,
    },
    /// A partition has a different primary.
    PartitionMoved {
        /// Id of the partition.
        partition: String,
        /// Name of the previous primary node. `null` if there was none.
        from: Option<String>,
        /// Name of the new primary node. `null` if no node can take over.
        to: Option<String>,
        /// New epoch of the partition.
        epoch: u64,
        /// Version of the snapshot that contains the change.
        version: u64,
        /// Reachable nodes that already held replicas. New replicas get their data from them.
        #[serde(default)]
        copies_from: Vec<String>,
        /// The reason, which is derived from what happened to the previous primary: `node_lost`, `node_away`,
        /// `node_left`, `node_restarted`, `drain`, `balance`, `served_again` or `unserved`.
        #[serde(default)]
        reason: String,
    },
    /// The replicas of a partition are assigned to different nodes. The primary stays.
    PartitionCopies {
        /// Id of the partition.
        partition: String,
        /// Nodes that receive a replica.
        added: Vec<String>,
        /// Nodes whose replica is removed.
        removed: Vec<String>,
        /// Reachable nodes that already held replicas. New replicas get their data from them.
        copies_from: Vec<String>,
        /// Version of the snapshot that contains the change.
        version: u64,
    },
    /// A rebalance has started, because a snapshot moves replicas or primaries. The rebalance includes all
    /// changes until `rebalance_completed`, even those that come with later snapshots.
    RebalanceStarted {
        /// Cause of the rebalance: `node_up`, `node_down`, `drain`, or `balance` if no member changed.
        trigger: String,
        /// Nodes that caused the rebalance.
        nodes: Vec<String>,
        /// Number of replicas and primaries that move.
        moves: u64,
        /// Version of the snapshot.
        version: u64,
    },
    /// The rebalance is complete, as far as the responding node knows.
    RebalanceCompleted {
        /// Cause of the rebalance.
        trigger: String,
        /// Number of moves in all snapshots of the rebalance.
        moves: u64,
        /// Version of its last snapshot.
        version: u64,
        /// Duration in milliseconds.
        took_ms: u64,
    },
    /// The cluster-wide configuration changed. A starting node also sends this event for each existing key.
    /// `GET /config/{key}` returns the value.
    ConfigUpdated {
        /// The key.
        key: String,
        /// Version of the change.
        version: u64,
        /// `true` if the key was deleted.
        deleted: bool,
    },
    /// Some changes to the configuration were skipped, because they came too quickly. Request
    /// `GET /config?prefix=` to get the current values.
    ConfigMissed {
        /// Number of changes that were skipped.
        count: u64,
    },
    /// The transfer of a state snapshot from or to the responding node has started.
    HandoverStarted {
        /// Id of the partition.
        partition: String,
        /// Node that sends the state snapshot.
        from: String,
        /// Node that receives the state snapshot.
        to: String,
        /// Length of the state snapshot in bytes.
        bytes: u64,
    },
    /// The transfer of a state snapshot has completed or failed. A failed transfer is retried for as long as
    /// the replica is needed.
    HandoverFinished {
        /// Id of the partition.
        partition: String,
        /// Node that sent the state snapshot.
        from: String,
        /// Node that was to receive the state snapshot.
        to: String,
        /// Number of bytes that were sent or received.
        bytes: u64,
        /// Duration in milliseconds.
        took_ms: u64,
        /// The reason for the failure. `null` if the transfer succeeded.
        failed: Option<String>,
    },
    /// A partition is lost because too few of its replicas are left. It is not served until a replica returns or an operator
    /// accepts the loss.
    PartitionLost {
        /// Id of the partition.
        partition: String,
        /// Epoch of the partition.
        epoch: u64,
    },
    /// A lost partition is available again.
    PartitionFound {
        /// Id of the partition.
        partition: String,
    },
    /// The health of the cluster or of a member changed, as seen by the responding node. Each change causes
    /// one event.
    Health {
        /// Name of the member. `null` if the event is about the cluster.
        node: Option<String>,
        /// New status. `null` if the node is not a member now.
        status: Option<Status>,
        /// The previous status. `null` if it was not known.
        was: Option<Status>,
        /// For the cluster: codes of the new reasons. For a member: codes of all its reasons.
        reasons: Vec<String>,
        /// Codes of the reasons that no longer apply.
        cleared: Vec<String>,
    },
    /// The cluster has a different leader.
    Leader {
        /// Name of the leader. `null` if there is none.
        leader: Option<String>,
        /// Term of the leader.
        term: u64,
    },
    /// The listener was too slow, so some events were skipped. Request `GET /cluster` to get the current
    /// state.
    Missed {
        /// Number of events that were skipped.
        count: u64,
    },
    /// An actor registered a name. Only listeners that request it (`?names=true`) receive this event and all those below.
    NameRegistered {
        /// The name.
        name: String,
        /// Node on which the actor runs.
        node: String,
        /// Boot id of that node, in hexadecimal.
        boot: String,
        /// Number of the actor. It is unique for this boot of the node.
        actor: u64,
        /// Fencing token of the claim.
        fence: u64,
    },
    /// The public value of a name has changed. An actor or a child holds the name.
    NameUpdated {
        /// The name.
        name: String,
        /// Fencing token of the claim.
        fence: u64,
    },
    /// A name was released.
    NameUnregistered {
        /// The name.
        name: String,
        /// Node of the actor that held the name.
        node: Option<String>,
        /// Fencing token of the claim.
        fence: u64,
        /// Reason, such as `normal`, `crashed: ...` or `node down`.
        reason: String,
    },
    /// A child started.
    ChildStarted {
        /// Name of the child.
        name: String,
        /// Kind of the child.
        kind: String,
        /// Node on which it runs.
        node: String,
        /// Boot id of that node, in hexadecimal.
        boot: String,
        /// Fencing token of this instance.
        fence: u64,
    },
    /// A child stopped in order to move to another node. `child_started` follows when it runs there.
    ChildMoving {
        /// Name of the child.
        name: String,
        /// Kind of the child.
        kind: String,
        /// The node that the child is leaving.
        from: Option<String>,
        /// Fencing token of the instance that exited.
        fence: u64,
    },
    /// A child exited, or failed to start.
    ChildEnded {
        /// Name of the child.
        name: String,
        /// Kind of the child.
        kind: String,
        /// Node on which it ran, if it ran.
        node: Option<String>,
        /// Fencing token of the instance that exited.
        fence: u64,
        /// Reason, such as `normal`, `crashed: ...`, `node down` or `given up: ...`.
        reason: String,
        /// `true` if the child will be restarted.
        goes_on: bool,
    },
    /// The listener was too slow, so some events about names and children were skipped. No other events were
    /// skipped. Request `GET /registry` and `GET /children` to get the current state.
    NamesMissed {
        /// Number of events that were skipped.
        count: u64,
    },
}

impl Event {
    /// Returns the name of the event: the `event:` field of the server-sent event, and the field `event` in its data.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::NodeUp { .. } => "node_up",
            Self::NodeDown { .. } => "node_down",
            Self::NodeRemoved { .. } => "node_removed",
            Self::Snapshot { .. } => "snapshot",
            Self::PartitionMoved { .. } => "partition_moved",
            Self::PartitionCopies { .. } => "partition_copies",
            Self::RebalanceStarted { .. } => "rebalance_started",
            Self::RebalanceCompleted { .. } => "rebalance_completed",
            Self::ConfigUpdated { .. } => "config_updated",
            Self::ConfigMissed { .. } => "config_missed",
            Self::HandoverStarted { .. } => "handover_started",
            Self::HandoverFinished { .. } => "handover_finished",
            Self::PartitionLost { .. } => "partition_lost",
            Self::PartitionFound { .. } => "partition_found",
            Self::Health { .. } => "health",
            Self::Leader { .. } => "leader",
            Self::Missed { .. } => "missed",
            Self::NameRegistered { .. } => "name_registered",
            Self::NameUpdated { .. } => "name_updated",
            Self::NameUnregistered { .. } => "name_unregistered",
            Self::ChildStarted { .. } => "child_started",
            Self::ChildMoving { .. } => "child_moving",
            Self::ChildEnded { .. } => "child_ended",
            Self::NamesMissed { .. } => "names_missed",
        }
    }
}
