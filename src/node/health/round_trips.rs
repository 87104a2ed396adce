//! Measures the round trips to other nodes, for the metrics. One request is sent each second, whatever the cluster's size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::transport::LaneError;
use tumen_core::NodeName;

use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::Question;

/// Pause between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Longest measurement. A slower round trip counts as this long.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// The part of a node that measures round trips. It does so only if the node has an HTTP port.
pub(crate) struct RoundTrips {
    cluster: ClusterClient,
    latest: Mutex<BTreeMap<NodeName, Duration>>,
}

impl RoundTrips {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster, latest: Mutex::new(BTreeMap::new()) }
    }

    /// Measures the connected nodes in turn, until it is cancelled.
    pub(crate) async fn measure(self: Arc<Self>) {
        let mut last = None;
        loop {
            tokio::time::sleep(MEASURE_EVERY).await;
            let peers = self.forget_disconnected();
            last = peers.iter().find(|peer| Some(*peer) > last.as_ref()).or_else(|| peers.first()).cloned();
            let Some(peer) = &last else { continue };
            let begun = Instant::now();
            let reply = self.cluster.ask(peer, Question::Ping, &[], ROUND_TRIP_MAX);
            if matches!(reply.await, Ok(_) | Err(LaneError::Timeout)) {
                self.latest.lock().insert(peer.clone(), begun.elapsed());
            }
        }
    }

    /// Returns the last round trip to each connected node.
    pub(crate) fn latest(&self) -> BTreeMap<NodeName, Duration> {
        self.forget_disconnected();
        self.latest.lock().clone()
    }

    /// Returns the nodes that remain, sorted by name.
    fn forget_disconnected(&self) -> Vec<NodeName> {
        let sessions = self.cluster.runtime().transport().direct_sessions();
        let peers: Vec<NodeName> = sessions.into_iter().map(|session| session.peer.node).collect();
        self.latest.lock().retain(|peer, _| peers.contains(peer));
        peers
    }
}
