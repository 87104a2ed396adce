//! Measures the round trips to other nodes, for the metrics. One request is sent each second, whatever the cluster's size.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::time::Instant;
use tumen_actors::transport::{LaneError, Service};
use tumen_core::NodeName;

use super::handle::Node;
use super::load::ASK_NOTHING;

/// Pause between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Longest measurement. A slower round trip counts as this long.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// Measures the connected nodes in turn, until it is cancelled.
pub(super) async fn measure(node: Node) {
    let transport = node.runtime().transport();
    let mut last = None;
    loop {
        tokio::time::sleep(MEASURE_EVERY).await;
        let peers = node.forget_disconnected();
        last = peers.iter().find(|peer| Some(*peer) > last.as_ref()).or_else(|| peers.first()).cloned();
        let Some(peer) = &last else { continue };
        let begun = Instant::now();
        let reply =
            transport.call(peer, Service::Load, ROUND_TRIP_MAX, |body| body.extend_from_slice(ASK_NOTHING));
        if matches!(reply.await, Ok(_) | Err(LaneError::Timeout)) {
            node.lock_round_trips().insert(peer.clone(), begun.elapsed());
        }
    }
}

impl Node {
    /// Returns the last round trip to each connected node.
    pub(crate) fn round_trips(&self) -> BTreeMap<NodeName, Duration> {
        self.forget_disconnected();
        self.lock_round_trips().clone()
    }

    /// Returns the nodes that remain, sorted by name.
    fn forget_disconnected(&self) -> Vec<NodeName> {
        let sessions = self.runtime().transport().direct_sessions();
        let peers: Vec<NodeName> = sessions.into_iter().map(|session| session.peer.node).collect();
        self.lock_round_trips().retain(|peer, _| peers.contains(peer));
        peers
    }

    fn lock_round_trips(&self) -> MutexGuard<'_, BTreeMap<NodeName, Duration>> {
        self.inner.round_trips.lock()
    }
}
