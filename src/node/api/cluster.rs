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
use crate::node::membership::cluster_client::unexpected_answer;
use crate::node::membership::unavailability::{check_all_names, check_configuration};

/// Maximum time for the leader to commit a request.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Result of [`Admin::create_partitions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreateOutcome {
    /// Version of the present snapshot, which contains the partitions.
    pub version: Version,
    /// `true` if this call created the partitions. Of several concurrent calls, this is `true` for at most one.
    pub changed: bool,
}

/// Result of [`Admin::rebalance_partitions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RebalanceOutcome {
    /// Version of the present snapshot.
    pub version: Version,
    /// `true` if there is a new snapshot, `false` if nothing had to change.
    pub changed: bool,
    /// Number of moves, with the lower bound for any assignment.
    pub certificate: Certificate,
}

impl Node {
    /// Returns the result of this node's last health check: nodes, partitions, lag of replicas and balance, with reasons and
    /// numbers. This method never waits. The node checks every [`Config::health_interval`], and after each new snapshot and
    /// each loss. Each change is logged once and causes an event.
    ///
    /// [`Config::health_interval`]: crate::config::Config::health_interval
    #[doc(alias = "HealthMonitor")]
    pub fn health(&self) -> Arc<Assessment> {
        self.cluster().last_health().0
    }

    /// Returns this node if it knows the cluster's names, children, metadata and configuration.
    ///
    /// Local reads without a `Result`, such as [`Node::lookup`] and [`Node::which_children`], return what the node has received.
    /// Call this first where "there is none" must be true.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let is_free = node.informed()?.lookup("carts/7").is_none();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The node has not joined, has no lease or still receives the data, or a name directory is lost. A retry is safe.
    pub fn informed(&self) -> Result<&Self> {
        check_all_names(self.runtime())?;
        check_configuration(self.runtime())?;
        Ok(self)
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
            other => Err(unexpected_answer(&other)),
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
            other => Err(unexpected_answer(&other)),
        }
    }

    /// Returns the moves that would result if `add` nodes joined and the nodes in `remove` left. The method changes nothing.
    ///
    /// # Errors
    /// There are no partitions yet, a name in `remove` is not that of a member, or the cluster has no leader.
    pub async fn preview(self, add: u32, remove: Vec<NodeName>) -> Result<Preview> {
        match self
            .node
            .cluster()
            .request_leader(ClusterRequest::Preview { add, remove }, COMMIT_WITHIN)
            .await?
        {
            ClusterReply::Preview(preview) => Ok(preview),
            other => Err(unexpected_answer(&other)),
        }
    }

    /// Connects to a node at this address of its cluster port, given as `host:port`. Nodes find each other without this
    /// method. Use it if you know an address earlier than the cluster does. It cancels [`Admin::node_down`]. Repeated calls
    /// have no further effect.
    pub fn node_up(self, address: &str) {
        self.node.runtime().node_up(address);
    }

    /// Replaces the configured addresses at which this node looks for other nodes. Other means of discovery stay in use, and
    /// known nodes stay known.
    ///
    /// # Errors
    /// One of the addresses is invalid. Nothing changed.
    pub fn set_seeds<S: AsRef<str>>(self, seeds: impl IntoIterator<Item = S>) -> Result<()> {
        let checked = seeds.into_iter().map(|seed| {
            let seed = seed.as_ref();
            let wrong = |why| Error::refused(format!("{seed:?} {why}"));
            Address::parse(seed).map(|address| address.show()).map_err(wrong)
        });
        self.node.runtime().set_seeds(checked.collect::<Result<_>>()?);
        Ok(())
    }

    /// Treats another node as gone. Its session with this node ends, and
    /// [`Node::live_nodes`] does not contain it. If the
    /// node is running, it returns after 2 s, or immediately after [`Admin::node_up`]. A call with this node's own name has
    /// no effect.
    pub fn node_down(self, node: &NodeName) {
        self.node.runtime().node_down(node);
    }

    /// Founds a new, empty cluster without the missing members of this node's former cluster, and without silent seeds.
    /// [`Node::not_ready`] names the members for which the node waits. If the node finds a running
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

    /// Returns the data that this node has, and the data that would be given up if the cluster were recovered from this node
    /// alone. Use it if the cluster has lost the majority of its voters for good. The method changes nothing.
    ///
    /// # Errors
    /// A majority works, or this node knows too little. See [`NotRecovered`](crate::NotRecovered).
    pub async fn survey_recovery(self) -> Result<Survey> {
        Ok(self.node.runtime().survey().await?)
    }

    /// Recovers the cluster from this node alone, after the majority of its voters is lost for good. The cluster keeps its
    /// name, its id and its configuration. It begins a new generation with the data of this node. Nodes of the former
    /// generation that return set their data aside and join as new nodes.
    ///
    /// `stopped` confirms that these members are stopped. It must contain all members in [`Survey::missing`]. If one of them
    /// still runs, both generations acknowledge writes until they meet, and the writes of the former generation are then
    /// lost. With `gives_up` the method recovers from this node even if another reachable node has newer data.
    ///
    /// # Errors
    /// See [`NotRecovered`](crate::NotRecovered).
    pub async fn recover_cluster(self, stopped: &BTreeSet<NodeName>, gives_up: bool) -> Result<Recovered> {
        Ok(self.node.runtime().recover(stopped, gives_up).await?)
    }
}
