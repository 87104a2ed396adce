//! The cluster as a whole: its health, requests to its leader, and an operator's decisions about its founding and its recovery.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tumen_actors::node::{Recovered, Survey};
use tumen_core::assignment::Certificate;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::health::Assessment;
use tumen_core::cluster::placement::coordinator::Preview;
use tumen_core::{NodeName, Version};

use super::admin::Admin;
use crate::config::{Address, Value};
use crate::error::{Error, Result};
use crate::node::handle::Node;
use crate::node::membership::cluster_client::unexpected_response;

/// Maximum time for the leader to commit a request.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Result of [`Admin::create_partitions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreateOutcome {
    /// Version of the current snapshot (partition assignment), which contains the partitions.
    pub version: Version,
    /// `true` if this call created the partitions. Of several concurrent calls, this is `true` for at most one.
    pub changed: bool,
}

/// Result of [`Admin::rebalance_partitions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RebalanceOutcome {
    /// Version of the current snapshot (partition assignment).
    pub version: Version,
    /// `true` if there is a new snapshot, `false` if nothing had to change.
    pub changed: bool,
    /// The number of moves, together with a lower bound on the moves that any assignment would need.
    pub certificate: Certificate,
}

impl Node {
    /// Returns the result of this node's last health check, which covers nodes, partitions, replica lag and balance,
    /// with reasons and numbers. This method never waits. The node runs the check every [`Config::health_interval`],
    /// and after each new partition assignment and each loss. Each change in health is logged once and emits an event.
    ///
    /// [`Config::health_interval`]: crate::config::Config::health_interval
    #[doc(alias = "HealthMonitor")]
    pub fn health(&self) -> Arc<Assessment> {
        self.cluster().last_health().0
    }
}

/// # Members, placement and recovery
impl Admin<'_> {
    /// Creates the partitions if [`Config::create`](crate::config::Config::create) is manual. Repeated and concurrent calls
    /// create them only once. Returns the version of the snapshot that contains them, and whether this call created them.
    ///
    /// # Errors
    /// Fewer than [`Config::min_nodes`](crate::config::Config::min_nodes) nodes are present, or the cluster has no leader.
    #[doc(alias = "CreatePartitions")]
    pub async fn create_partitions(self) -> Result<CreateOutcome> {
        match self.node.cluster().request_leader(ClusterRequest::CreatePartitions, COMMIT_WITHIN).await? {
            ClusterReply::Created { version, changed } => Ok(CreateOutcome { version, changed }),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Gives every node its share of the partitions with the minimum number of moves, and waits for the new snapshot. Does
    /// nothing if the partitions are balanced.
    ///
    /// # Errors
    /// There are no partitions yet, the strategy failed, or the cluster has no leader.
    #[doc(alias = "RebalancePartitions")]
    pub async fn rebalance_partitions(self) -> Result<RebalanceOutcome> {
        match self.node.cluster().request_leader(ClusterRequest::Rebalance, COMMIT_WITHIN).await? {
            ClusterReply::Rebalanced { version, changed, certificate } => {
                Ok(RebalanceOutcome { version, changed, certificate })
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns the moves that would result if `add` nodes joined and the nodes in `remove` left. The method changes nothing.
    ///
    /// # Errors
    /// There are no partitions yet, a node in `remove` is not a member, or the cluster has no leader.
    pub async fn preview(self, add: u32, remove: Vec<NodeName>) -> Result<Preview> {
        match self
            .node
            .cluster()
            .request_leader(ClusterRequest::Preview { add, remove }, COMMIT_WITHIN)
            .await?
        {
            ClusterReply::Preview(preview) => Ok(preview),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Connects to the node whose cluster port is at this address, given as `host:port`. Nodes normally find each other
    /// automatically, so use this method only if you learn an address before the cluster does. It cancels
    /// [`Admin::node_down`]. Repeated calls have no further effect.
    pub fn node_up(self, address: &str) {
        self.node.runtime().node_up(address);
    }

    /// Replaces the configured seed addresses, at which this node looks for other nodes. Other discovery methods stay
    /// active, and the node doesn't forget the nodes that it already knows.
    ///
    /// # Errors
    /// One of the addresses is invalid. Nothing changed.
    pub fn set_seeds<S: AsRef<str>>(self, seeds: impl IntoIterator<Item = S>) -> Result<()> {
        let checked = seeds.into_iter().map(|seed| {
            let seed = seed.as_ref();
            let wrong = |reason| Error::runtime_rejection(format!("{seed:?} {reason}"));
            Address::parse(seed).map(|address| address.show()).map_err(wrong)
        });
        self.node.runtime().set_seeds(checked.collect::<Result<_>>()?);
        Ok(())
    }

    /// Treats another node as down. This node closes its session with that node, and [`Node::live_nodes`] no longer
    /// contains it. If the other node is still running, it comes back after 2 s, or immediately after
    /// [`Admin::node_up`]. A call with this node's own name has no effect.
    pub fn node_down(self, node: &NodeName) {
        self.node.runtime().node_down(node);
    }

    /// Bootstraps a new, empty cluster, without waiting for the missing members of this node's previous cluster or for
    /// unresponsive seeds. [`Node::not_ready`] lists the members that the node is waiting for. If the node finds a
    /// running cluster, it joins that cluster instead. Returns `false`, and changes nothing, if the node was not
    /// waiting.
    ///
    /// With an [arbiter](crate::arbiter), the new cluster starts from the arbiter's copy of the children, provided that
    /// the copy is readable and has the same cookie.
    ///
    /// Call this only if those members are permanently lost. A member that returns with its data still belongs to the
    /// old cluster, and the two clusters then keep running separately.
    pub fn found_without_missing(self) -> bool {
        self.node.runtime().found_without_missing()
    }

    /// Leaves this node's cluster, quarantines the node's data on disk, and joins the other cluster with the same name.
    /// `GET /health/cluster` reports such a cluster with the code `two_clusters`. Call this on every node of the
    /// cluster that you want to abandon. Returns `false`, and changes nothing, if the node knows of no other cluster.
    pub fn join_other_cluster(self) -> bool {
        self.node.runtime().join_rival()
    }

    /// Returns which data this node has, and which data would be lost if you recovered the cluster from this node
    /// alone. Use it if the cluster has permanently lost the majority of its voters. The method changes nothing.
    ///
    /// # Errors
    /// A majority of the voters is still working, or this node has too little information. See
    /// [`NotRecovered`](crate::admin::NotRecovered).
    pub async fn survey_recovery(self) -> Result<Survey> {
        Ok(self.node.runtime().survey().await?)
    }

    /// Recovers the cluster from this node alone, after the majority of its voters has been permanently lost. The
    /// cluster keeps its name, its id and its configuration, and starts a new generation with this node's data. If
    /// nodes of the previous generation return, they quarantine their data and join as new nodes.
    ///
    /// With `stopped` you confirm that these members are stopped. It must contain all members in [`Survey::missing`].
    /// If one of them is still running, both generations acknowledge writes until they reconnect, and the writes of the
    /// previous generation are then lost. With `accepts_loss`, the method recovers from this node even if another reachable
    /// node has newer data.
    ///
    /// # Errors
    /// See [`NotRecovered`](crate::admin::NotRecovered).
    pub async fn recover_cluster(
        self,
        stopped: &BTreeSet<NodeName>,
        accepts_loss: bool,
    ) -> Result<Recovered> {
        Ok(self.node.runtime().recover(stopped, accepts_loss).await?)
    }
}
