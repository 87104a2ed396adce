//! The events of a node and its cluster, as [`Builder::on_cluster_event`](crate::Builder::on_cluster_event) and
//! [`Node::subscribe`](crate::Node::subscribe) deliver them. The HTTP interface converts them to JSON.

use std::fmt;
use std::time::Duration;

use tumen_core::cluster::health::{Reason as HealthReason, Status};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::{FencingToken, Name, Reason};
use tumen_core::{ConfigVersion, Epoch, Kind, NodeBoot, NodeName, PartitionId, Term, Version};

/// An event of a node or its cluster, from the point of view of the node that delivers it.
///
/// ```no_run
/// # use tumen::prelude::*;
/// use tumen::cluster::{ClusterEvent, EventKind};
///
/// # async fn follow(node: Node) {
/// let mut events = node.subscribe::<ClusterEvent>();
/// while let Some(event) = events.next().await {
///     match event.kind {
///         EventKind::NodeDown { node, reason } => println!("{} is down: {reason}", node.node),
///         EventKind::PartitionMoved { partition, to: Some(to), .. } => println!("{partition} is on {to}"),
///         _ => {}
///     }
/// }
/// # }
/// ```
///
/// [`http::Event`](crate::http::Event) is the JSON of the same event, as `GET /events` sends it:
///
/// ```
/// use tumen::http::Event;
/// use tumen::cluster::{EventKind, Term};
///
/// let event = EventKind::Leader { leader: None, term: Term(4) };
/// let json = serde_json::to_string(&Event::from(&event)).unwrap();
/// assert_eq!(json, r#"{"event":"leader","leader":null,"term":4}"#);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// Sequence number of the event. Each time the node starts, it numbers its events from 1, without gaps.
    /// `None` for events that the node doesn't retain: events about names and children, and
    /// [`EventKind::Missed`].
    pub number: Option<u64>,
    /// The event.
    pub kind: EventKind,
}

/// A partition in an event. It is displayed as its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionRef {
    /// Id of the partition, for [`Node::call_partition`](crate::Node::call_partition).
    pub id: PartitionId,
    /// Name of the partition: `partition-3`, or `p-00500-00999` if keys are mapped by ranges.
    pub name: String,
}

impl PartitionRef {
    pub(crate) fn of(snapshot: &Snapshot, id: PartitionId) -> Self {
        Self { id, name: snapshot.name_of(id) }
    }
}

impl fmt::Display for PartitionRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.name)
    }
}

/// Information about a node that came back, as another node observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejoined {
    /// Time that the node was away.
    pub away: Duration,
    /// Number of partitions for which the node was the primary.
    pub primaries_held: u64,
    /// Number of partitions for which the node had a replica other than the primary.
    pub replicas_held: u64,
    /// Up to 256 of the partitions for which the node was the primary.
    pub primaries: Vec<PartitionRef>,
    /// Up to 256 of the partitions for which the node had a replica other than the primary.
    pub replicas: Vec<PartitionRef>,
}

/// Defines a set of causes. Each is displayed as its code, which the JSON of `GET /events` contains.
macro_rules! causes {
    ($(#[$about:meta])* $name:ident { $($(#[$variant_about:meta])* $variant:ident = $code:literal,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_about])* $variant,)*
        }

        impl $name {
            /// Returns the code in the JSON of `GET /events`.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.code())
            }
        }
    };
}

causes! {
    /// Reason why a node is down.
    NodeDownReason {
        /// The node disappeared.
        Lost = "lost",
        /// The node shut down gracefully, and is expected to return.
        Away = "away",
        /// The node left the cluster.
        Left = "left",
        /// The node restarted, so it has a new boot id.
        Restarted = "restarted",
        /// The node that reports the event can reach neither this node nor a majority of the voters.
        Unreachable = "unreachable",
    }
}

causes! {
    /// The reason why a partition has a new primary. It is derived from what happened to the previous
    /// primary.
    MoveReason {
        /// The previous primary's node disappeared.
        NodeLost = "node_lost",
        /// The previous primary's node shut down gracefully, and is expected to return.
        NodeAway = "node_away",
        /// The previous primary's node left the cluster.
        NodeLeft = "node_left",
        /// The previous primary's node restarted, so it has a new boot id.
        NodeRestarted = "node_restarted",
        /// The previous primary's node is being drained.
        Drain = "drain",
        /// The cluster is rebalancing its partitions.
        Balance = "balance",
        /// The partition had no primary and is served again.
        ServedAgain = "served_again",
        /// The partition had no primary and still has none.
        Unserved = "unserved",
    }
}

causes! {
    /// Cause of a rebalance.
    RebalanceTrigger {
        /// Nodes joined or returned.
        NodeUp = "node_up",
        /// Nodes left or were lost.
        NodeDown = "node_down",
        /// Nodes are being drained.
        Drain = "drain",
        /// The membership did not change.
        Balance = "balance",
    }
}

/// What happened. The variants have the names of the events of `GET /events`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// A node became a member that receives partitions, or an `unreachable` node can be reached again.
    NodeUp {
        /// The node.
        node: NodeBoot,
        /// Details of the node's absence, if the reporting node has seen it as a member before.
        rejoined: Option<Rejoined>,
    },
    /// A node is no longer a member that receives partitions.
    NodeDown {
        /// The node.
        node: NodeBoot,
        /// The reason.
        reason: NodeDownReason,
    },
    /// A node that was lost or away has been removed from the membership. Other nodes rebuild its replicas.
    NodeRemoved {
        /// The node.
        node: NodeBoot,
    },
    /// There is a new snapshot, which is the committed partition assignment.
    Snapshot {
        /// Version of the snapshot.
        version: Version,
        /// Term of the leader that computed it.
        term: Term,
        /// Leader that computed it.
        leader: NodeName,
    },
    /// A partition has a different primary.
    PartitionMoved {
        /// The partition.
        partition: PartitionRef,
        /// The previous primary node. `None` if there was none.
        from: Option<NodeName>,
        /// The new primary node. `None` if no node can take over.
        to: Option<NodeName>,
        /// New epoch of the partition.
        epoch: Epoch,
        /// Version of the snapshot that contains the change.
        version: Version,
        /// Reachable nodes that already held replicas. New replicas get their data from them.
        copies_from: Vec<NodeName>,
        /// The reason.
        reason: MoveReason,
    },
    /// The replicas of a partition are assigned to different nodes. The primary stays.
    PartitionCopies {
        /// The partition.
        partition: PartitionRef,
        /// Nodes that receive a replica.
        added: Vec<NodeName>,
        /// Nodes whose replica is removed.
        removed: Vec<NodeName>,
        /// Reachable nodes that already held replicas. New replicas get their data from them.
        copies_from: Vec<NodeName>,
        /// Version of the snapshot that contains the change.
        version: Version,
    },
    /// A rebalance has started, because a snapshot moves replicas or primaries. The rebalance includes all
    /// changes until [`Self::RebalanceCompleted`], even those that come with later snapshots.
    RebalanceStarted {
        /// Cause of the rebalance.
        trigger: RebalanceTrigger,
        /// Nodes that caused the rebalance.
        nodes: Vec<NodeName>,
        /// Number of replicas and primaries that move.
        moves: u64,
        /// Version of the snapshot.
        version: Version,
    },
    /// The rebalance is complete, as far as this node knows.
    RebalanceCompleted {
        /// Cause of the rebalance.
        trigger: RebalanceTrigger,
        /// Number of moves in all snapshots of the rebalance.
        moves: u64,
        /// Version of its last snapshot.
        version: Version,
        /// Duration of the rebalance.
        took: Duration,
    },
    /// The cluster-wide configuration changed. A starting node also reports each existing key.
    /// [`ClusterConfig::get`](crate::cluster::ClusterConfig::get) returns the value.
    ConfigUpdated {
        /// The key.
        key: String,
        /// Version of the change.
        version: ConfigVersion,
        /// `true` if the key was deleted.
        deleted: bool,
    },
    /// Some changes to the configuration were skipped, because they came too quickly.
    /// [`ClusterConfig::values`](crate::cluster::ClusterConfig::values) returns the current values.
    ConfigMissed {
        /// Number of changes that were skipped.
        count: u64,
    },
    /// The transfer of a state snapshot from or to this node began.
    HandoverStarted {
        /// The partition.
        partition: PartitionRef,
        /// Node that sends the state snapshot.
        from: NodeName,
        /// Node that receives the state snapshot.
        to: NodeName,
        /// Length of the state snapshot in bytes.
        bytes: u64,
    },
    /// The transfer of a state snapshot has completed or failed. A failed transfer is retried for as long as
    /// the replica is needed.
    HandoverFinished {
        /// The partition.
        partition: PartitionRef,
        /// Node that sent the state snapshot.
        from: NodeName,
        /// Node that was to receive the state snapshot.
        to: NodeName,
        /// Number of bytes that were sent or received.
        bytes: u64,
        /// Duration of the transfer.
        took: Duration,
        /// The reason for the failure. `None` if the transfer succeeded.
        failed: Option<String>,
    },
    /// A partition is lost because too few of its replicas are left. It is not served until a replica returns or an operator
    /// accepts the loss.
    PartitionLost {
        /// The partition.
        partition: PartitionRef,
        /// Epoch of the partition.
        epoch: Epoch,
    },
    /// A lost partition is available again.
    PartitionFound {
        /// The partition.
        partition: PartitionRef,
    },
    /// The health of the cluster or of a member changed, as seen by this node. Each change causes one event.
    Health {
        /// The member. `None` if the event is about the cluster.
        node: Option<NodeName>,
        /// New status. `None` if the node is not a member now.
        status: Option<Status>,
        /// The previous status. `None` if it was not known.
        was: Option<Status>,
        /// For the cluster: the new reasons. For a member: all its reasons.
        reasons: Vec<HealthReason>,
        /// The reasons that no longer apply, with their last numbers.
        cleared: Vec<HealthReason>,
    },
    /// The cluster has a different leader.
    Leader {
        /// The leader. `None` if there is none.
        leader: Option<NodeName>,
        /// Term of the leader.
        term: Term,
    },
    /// The listener was too slow, so some events were skipped. [`Admin::state`](crate::Admin::state) returns
    /// the current state.
    Missed {
        /// Number of events that were skipped.
        count: u64,
    },
    /// An actor registered a name. This event and all the events below are delivered only by
    /// [`Builder::on_cluster_event`](crate::Builder::on_cluster_event). To subscribe to them instead, use
    /// [`NameEvent`](crate::names::NameEvent).
    NameRegistered {
        /// The name.
        name: Name,
        /// Node and boot on which the actor runs.
        node: NodeBoot,
        /// Number of the actor. It is unique for this boot of the node.
        actor: u64,
        /// Fencing token of the claim.
        fence: FencingToken,
    },
    /// The public value of a name has changed. An actor or a child holds the name.
    NameUpdated {
        /// The name.
        name: Name,
        /// Fencing token of the claim.
        fence: FencingToken,
    },
    /// A name was released.
    NameUnregistered {
        /// The name.
        name: Name,
        /// Node and boot of the actor that held the name.
        node: Option<NodeBoot>,
        /// Fencing token of the claim.
        fence: FencingToken,
        /// The reason.
        reason: Reason,
    },
    /// A child started.
    ChildStarted {
        /// Name of the child.
        name: Name,
        /// Kind of the child.
        kind: Kind,
        /// Node and boot on which it runs.
        node: NodeBoot,
        /// Fencing token of this instance.
        fence: FencingToken,
    },
    /// A child stopped in order to move to another node. [`Self::ChildStarted`] follows when it runs there.
    ChildMoving {
        /// Name of the child.
        name: Name,
        /// Kind of the child.
        kind: Kind,
        /// Node and boot that the child is leaving.
        from: Option<NodeBoot>,
        /// Fencing token of the instance that exited.
        fence: FencingToken,
    },
    /// A child exited, or failed to start.
    ChildEnded {
        /// Name of the child.
        name: Name,
        /// Kind of the child.
        kind: Kind,
        /// Node and boot on which it ran, if it ran.
        node: Option<NodeBoot>,
        /// Fencing token of the instance that exited.
        fence: FencingToken,
        /// The reason.
        reason: Reason,
        /// `true` if the child will be restarted.
        goes_on: bool,
    },
    /// The listener was too slow, so some events about names and children were skipped. No other events were
    /// skipped. [`Node::registered`](crate::Node::registered) and
    /// [`Node::which_children`](crate::Node::which_children) return the current state.
    NamesMissed {
        /// Number of events that were skipped.
        count: u64,
    },
}

impl EventKind {
    /// Converts a change of a name.
    pub(crate) fn of_name(event: &DirectoryEvent) -> Self {
        match event.clone() {
            DirectoryEvent::Registered { name, claim_number: fence, holder, kind } => match kind {
                Some(kind) => Self::ChildStarted { name, kind, node: holder.node, fence },
                None => Self::NameRegistered { name, node: holder.node, actor: holder.actor, fence },
            },
            DirectoryEvent::Updated { name, claim_number: fence } => Self::NameUpdated { name, fence },
            DirectoryEvent::Unregistered {
                name,
                claim_number: fence,
                holder,
                kind,
                reason,
                will_restart,
            } => {
                let node = holder.map(|holder| holder.node);
                match kind {
                    Some(kind) if will_restart && reason == Reason::Moved => {
                        Self::ChildMoving { name, kind, from: node, fence }
                    }
                    Some(kind) => Self::ChildEnded { name, kind, node, fence, reason, goes_on: will_restart },
                    None => Self::NameUnregistered { name, node, fence, reason },
                }
            }
        }
    }
}
