//! Follows the cluster's [margin](tumen_core::cluster::health::margin), and requests it from the leader.
//!
//! Only voters learn which replicas count between two snapshots, and the leader learns it first. So the leader responds
//! to requests, and each voter keeps figures of its own for the metrics.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_actors::maintenance_timer;
use tumen_core::NodeName;
use tumen_core::cluster::health::margin::{Margin, StopCheck, Watch};

use crate::error::{Error, Result};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Interval between two looks at the cluster. The record of a departure lasts longer, so none passes for a loss.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Maximum wait for the leader's answer.
const RESPONSE_WITHIN: Duration = Duration::from_secs(1);

/// The part of a node that knows what the cluster can lose. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Margins {
    cluster: ClusterClient,
    watch: Arc<Mutex<Watch>>,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Margin,
    Without(Vec<NodeName>),
}

#[derive(Serialize, Deserialize)]
enum MarginResponse {
    Margin(Margin),
    Without(StopCheck),
    NotLeader,
}

impl Margins {
    pub(crate) fn new(cluster: ClusterClient) -> Self {
        Self { cluster, watch: Arc::default() }
    }

    /// Notes losses, and since when the margin is too small. Runs until it is cancelled.
    pub(crate) async fn follow(self) {
        loop {
            maintenance_timer::pause(CHECK_EVERY).await;
            self.with_present_facts(|_| Some(()));
        }
    }

    /// Returns the margin as this node sees it. `None` if the node doesn't vote, or is isolated.
    pub(crate) fn own(&self) -> Option<Margin> {
        self.with_present_facts(|watch| watch.margin(self.cluster.runtime().lease_guard().now()))
    }

    /// Requests the margin from the leader.
    pub(crate) async fn margin(&self) -> Result<Margin> {
        match self.ask_leader(&Query::Margin).await? {
            MarginResponse::Margin(margin) => Ok(margin),
            MarginResponse::Without(_) | MarginResponse::NotLeader => Err(Error::NoLeader),
        }
    }

    /// Asks the leader what would happen without these nodes.
    pub(crate) async fn without(&self, nodes: Vec<NodeName>) -> Result<StopCheck> {
        match self.ask_leader(&Query::Without(nodes)).await? {
            MarginResponse::Without(check) => Ok(check),
            MarginResponse::Margin(_) | MarginResponse::NotLeader => Err(Error::NoLeader),
        }
    }

    /// Responds to another node. A query of a later version gets no response that it could read.
    pub(crate) fn answer(&self, query: &[u8]) -> Vec<u8> {
        let Ok(query) = serde_json::from_slice(query) else { return Vec::new() };
        serde_json::to_vec(&self.respond_as_leader(&query)).unwrap_or_default()
    }

    async fn ask_leader(&self, query: &Query) -> Result<MarginResponse> {
        self.cluster.check_majority()?;
        let leader = self.cluster.leader().ok_or(Error::NoLeader)?;
        if leader == *self.cluster.own_name() {
            return Ok(self.respond_as_leader(query));
        }

        let query = serde_json::to_vec(query).unwrap_or_default();
        let response = self.cluster.ask(&leader, PeerQuery::MARGIN, &query, RESPONSE_WITHIN).await;
        serde_json::from_slice(&response.map_err(|_| Error::NoLeader)?).map_err(|err| {
            Error::runtime_rejection(format!("the response of {leader} cannot be read: {err}"))
        })
    }

    fn respond_as_leader(&self, query: &Query) -> MarginResponse {
        if !self.cluster.runtime().leadership().borrow().first_entry_applied {
            return MarginResponse::NotLeader;
        }

        let response = match query {
            Query::Margin => self.own().map(MarginResponse::Margin),
            Query::Without(nodes) => {
                self.with_present_facts(|watch| Some(MarginResponse::Without(watch.needs()?.without(nodes))))
            }
        };
        response.unwrap_or(MarginResponse::NotLeader)
    }

    fn with_present_facts<T>(&self, read: impl FnOnce(&Watch) -> Option<T>) -> Option<T> {
        // The facts are read under the lock, so that older ones never follow newer ones.
        let mut watch = self.watch.lock();
        let runtime = self.cluster.runtime();
        watch.handle_facts(runtime.lease_guard().now(), runtime.margin_facts()?);
        read(&watch)
    }
}
