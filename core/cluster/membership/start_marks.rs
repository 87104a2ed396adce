//! Marks: facts about how a node was started that other nodes need.

use crate::cluster::membership::member::NodeInfo;

/// One fact about how a node was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mark {
    /// The node keeps everything in memory: when its process exits, all its data is lost.
    InMemory,
    /// The node bootstraps a cluster if it finds none, because it was started without the address of another node.
    Bootstraps,
    /// The program has a replicated worker or an entity.
    Replicates,
    /// The program has a kind whose own mode is `strong`.
    StrongKind,
    /// A caller node, which only sends requests: it has no data, no vote and no children.
    Caller,
    /// When the node greeted, its newest snapshot recorded the cluster's lease.
    LeaseRecorded,
    /// When the node greeted, its newest snapshot was of an older version, and recorded no lease.
    LeaseUnrecorded,
    /// The node has an arbiter, and serves only with its permit.
    Arbiter,
    /// Its arbiter keeps a copy of the children, which the node stores and restores.
    KeepsCopy,
    /// One of its kinds limits its starts, so callers report the children that they wait for.
    LimitsStarts,
    /// One of its workers runs the application's code when it starts. The node reports the starts that succeed.
    StartsCanFail,
    /// The program has a projection.
    Projects,
}

impl NodeInfo {
    /// Returns whether this is a caller node, which only sends requests. Its weight is 0.
    pub fn is_caller(&self) -> bool {
        self.weight == 0 && self.shows(Mark::Caller)
    }
}
