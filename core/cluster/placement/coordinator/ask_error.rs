//! The reasons why the leader rejects a request.

use serde::{Deserialize, Serialize};

use crate::cluster::configuration::settings::InvalidSetting;
use crate::ids::{NodeName, PartitionId};

/// Why the coordinator did not carry out a request. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// This node is not the leader.
    #[error(
        "this node is not the leader; nothing changed; {}",
        .leader.as_ref().map_or_else(|| "retry later".to_owned(), |l| format!("ask {l}"))
    )]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeName>,
    },
    /// Fewer nodes are present than `--min-nodes` requires.
    #[error(
        "{present} of {wanted} required nodes are present (--min-nodes {wanted}); nothing changed; start {} more",
        .wanted - .present
    )]
    TooFewNodes {
        /// Number of present nodes.
        present: usize,
        /// Required number of nodes.
        wanted: usize,
    },
    /// There are no partitions yet.
    #[error("no partitions exist yet; nothing changed; create them first")]
    NoPlan,
    /// No member has this name.
    #[error("no member is named {0}")]
    NoSuchNode(NodeName),
    /// The snapshot has no such partition.
    #[error("the cluster has no {0}")]
    NoSuchPartition(PartitionId),
    /// The partition is not lost, so none of its data was discarded.
    #[error("the loss of {partition} was not accepted: {why}; nothing changed")]
    NotLost {
        /// The partition.
        partition: PartitionId,
        /// Why the partition is not lost.
        why: String,
    },
    /// No node may serve the partition.
    #[error("no present node can serve {0}; nothing changed; start a node that can, then retry")]
    Unserved(PartitionId),
    /// The node that should serve the partition did not report its state.
    #[error("{node} did not report the remaining replicas of {partition} in time; nothing changed; retry")]
    Unanswered {
        /// The partition.
        partition: PartitionId,
        /// The node.
        node: NodeName,
    },
    /// The partition's primary or replicas have changed in the meantime.
    #[error("{0} has another primary by now; nothing changed; retry if it is still lost")]
    Overtaken(PartitionId),
    /// Too many requests to accept a loss are already in progress.
    #[error("the loss of {0} other partitions is being accepted; nothing changed; retry in a moment")]
    TooManyLosses(usize),
    /// The snapshot is too large to be committed.
    #[error(
        "the snapshot has {len} bytes, and the voters can commit at most {max}; nothing changed; use fewer \
         partitions, replicas or members"
    )]
    PlanTooLong {
        /// The snapshot's size in bytes.
        len: usize,
        /// Maximum size in bytes.
        max: usize,
    },
    /// The strategy failed, or its layout was rejected.
    #[error("strategy {strategy:?} returned no valid layout: {why}; nothing changed")]
    Strategy {
        /// The strategy's name.
        strategy: String,
        /// Why the strategy failed, or its layout was rejected.
        why: String,
    },
    /// Members run a version that does not support the request.
    #[error(
        "this request needs a newer version of tumen on {}; nothing changed; finish the upgrade first", .0.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
    )]
    OlderNodes(Vec<NodeName>),
    /// The setting does not exist, is fixed, or cannot have this value.
    #[error("{0}; nothing changed")]
    Setting(#[from] InvalidSetting),
    /// Another setting is being changed. Settings change one by one.
    #[error("another setting is being changed; this request changed nothing; retry in a moment")]
    SettingChanging,
    /// A primary did not release a partition that had to restart in the new mode.
    #[error("{node} did not stop serving {partition} in time; the setting was not changed; retry")]
    NotReleased {
        /// The partition.
        partition: PartitionId,
        /// The partition's primary.
        node: NodeName,
    },
}
