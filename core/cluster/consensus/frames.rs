//! The frames on the channels of the lease and of the coordinator.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lease;
use crate::cluster::membership::greeting::ClusterSummary;
use crate::ids::{ClusterId, NodeName, Term};

/// A frame on the lease channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseFrame {
    /// A node requests a lease from the node that it considers the leader.
    Request(lease::Request),
    /// The reply of the leader, or of a node that is not the leader.
    Reply(lease::Reply),
    /// The sender needs a lease of this length. Sent to the leader.
    Need(Duration),
}

/// A frame on the coordinator's channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoordinatorFrame {
    /// The leader requests the release of these partitions.
    RequestRelease(Vec<lease::Release>),
    /// A node was elected. Other nodes send their lease requests to it from now on.
    AnnounceLeader {
        /// The cluster, once it is bootstrapped. Terms of two clusters cannot be compared.
        cluster: Option<ClusterId>,
        /// The new leader.
        leader: NodeName,
        /// The term of its election.
        term: Term,
    },
    /// The leader announces the voters, so that every node can display them. No decision depends on this frame.
    AnnounceVoters {
        /// The cluster.
        cluster: Option<ClusterId>,
        /// The leader's term.
        term: Term,
        /// The voters.
        voters: BTreeSet<NodeName>,
    },
    /// A node announces its side of the cluster, in clusters with the `available` consistency policy.
    AnnounceSide {
        /// The side, if the node belongs to one.
        side: Option<ClusterSummary>,
        /// True if the sender's current snapshot still contains the receiver as a member that may serve.
        receiver_may_serve: bool,
    },
    /// As [`Self::RequestRelease`], for moves that only improve the balance.
    RequestOptionalRelease(Vec<lease::Release>),
}
