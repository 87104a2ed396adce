//! Decisions of an operator about clusters: founding one without lost members, and giving up one of two with the same name.

use super::admin::Admin;

impl Admin<'_> {
    /// Founds a new, empty cluster without the missing members of this node's former cluster, and without silent seeds.
    /// [`Node::not_ready`](crate::Node::not_ready) names the members for which the node waits. If the node finds a running
    /// cluster, it joins that instead. Returns `false` if the node was not waiting. Nothing changed then.
    /// With an [arbiter](crate::arbiter) the cluster begins with its copy of the children, if that is readable and has this cookie.
    ///
    /// Call this only if those members are lost for good. A member that returns with its data still belongs to the old
    /// cluster, and neither cluster gives way to the other.
    pub fn found_without_missing(self) -> bool {
        self.node.runtime().found_without_missing()
    }

    /// Leaves this node's cluster, sets its data on disk aside, and joins the other cluster with the same name.
    /// `GET /health/cluster` reports such a cluster with the code `two_clusters`. Call this on every node of the cluster
    /// that you want to abandon. Returns `false` if the node knows no other cluster. Nothing changed then.
    pub fn join_other_cluster(self) -> bool {
        self.node.runtime().join_rival()
    }
}
