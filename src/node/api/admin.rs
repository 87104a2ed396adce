//! The operations of a node that applications rarely need. The other files of this folder add their methods.

use crate::node::handle::Node;

/// Administrative operations on a cluster and on one of its nodes. Get it from [`Node::admin`]. The `tumen` command
/// offers most of these operations over HTTP.
///
/// | To | Begin with |
/// |---|---|
/// | move load | [`drain_node`](Self::drain_node), [`set_weight`](Self::set_weight), [`rebalance_partitions`](Self::rebalance_partitions), [`preview`](Self::preview) |
/// | see what may fail | [`margin`](Self::margin), [`ok_to_stop`](Self::ok_to_stop) |
/// | look at partitions | [`list_partitions`](Self::list_partitions), [`partition_stats`](Self::partition_stats), [`moves`](Self::moves) |
/// | change settings and secrets | [`set_cluster_setting`](Self::set_cluster_setting), [`set_lease`](Self::set_lease), [`upgrade_cluster`](Self::upgrade_cluster), [`reload_secrets`](Self::reload_secrets) |
/// | check replicas | [`full_sync`](Self::full_sync), [`invariants`](Self::invariants) |
/// | recover | [`accept_loss`](Self::accept_loss), [`survey_recovery`](Self::survey_recovery), [`recover_cluster`](Self::recover_cluster) |
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    pub(crate) node: &'a Node,
}

impl Node {
    /// Returns the administrative API: drains, settings, partitions, checks and recovery.
    ///
    /// ```no_run
    /// # async fn leave(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().drain().await?;
    /// node.stop().await;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "SuperCache.Cluster.Manager")]
    pub const fn admin(&self) -> Admin<'_> {
        Admin { node: self }
    }
}
