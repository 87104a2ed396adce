//! Measures the round trips to other nodes for the metrics, and compares their wall clocks for health. One request is sent at a
//! time, whatever the cluster's size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::cluster::health_monitor::Source;
use tumen_actors::maintenance_timer;
use tumen_actors::transport::LaneError;
use tumen_core::cluster::health::skewed_clocks;
use tumen_core::schedules::SKEW_MAX_MS;
use tumen_core::{NodeName, UnixMillis};

use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Pause between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// The same for a node without an HTTP port. It exports no round trips, and only needs the clocks.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// Longest measurement. A slower round trip counts as this long.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// The part of a node that measures round trips and clocks.
pub(crate) struct RoundTrips {
    cluster: ClusterClient,
    latest: Mutex<BTreeMap<NodeName, Measurement>>,
}

struct Measurement {
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    round_trip: Duration,
    /// The middle of the round trip. The peer's clock was read within half of it, which is less than a skew.
    at: Instant,
    /// An older node sends none.
    clock: Option<UnixMillis>,
}

impl RoundTrips {
    pub(crate) const fn new(cluster: ClusterClient) -> Self {
        Self { cluster, latest: Mutex::new(BTreeMap::new()) }
    }

    /// Measures the connected nodes in turn, until it is cancelled.
    pub(crate) async fn measure(self: Arc<Self>, has_http_port: bool) {
        let mut last = None;
        let clock = self.cluster.runtime().lease_guard().clock();
        let mut read = (Instant::now(), clock.unix());
        loop {
            maintenance_timer::sleep(if has_http_port { MEASURE_EVERY } else { COMPARE_EVERY }).await;
            log_step(std::mem::replace(&mut read, (Instant::now(), clock.unix())), read);

            let peers = self.forget_disconnected();
            last = peers.iter().find(|peer| Some(*peer) > last.as_ref()).or_else(|| peers.first()).cloned();
            if let Some(peer) = &last {
                self.measure_one(peer).await;
            }
            // With only some of the clocks, a node whose own is wrong would blame another.
            if last.as_ref() == peers.last() {
                self.compare_clocks();
            }
        }
    }

    /// Returns the last round trip to each connected node.
    #[cfg(feature = "http")]
    pub(crate) fn latest(&self) -> BTreeMap<NodeName, Duration> {
        self.forget_disconnected();
        self.latest.lock().iter().map(|(peer, it)| (peer.clone(), it.round_trip)).collect()
    }

    async fn measure_one(&self, peer: &NodeName) {
        let begun = Instant::now();
        let clock = match self.cluster.ask(peer, PeerQuery::PING, &[], ROUND_TRIP_MAX).await {
            Ok(reply) => reply[..].try_into().ok().map(|bytes| UnixMillis(u64::from_be_bytes(bytes))),
            Err(LaneError::Timeout) => None,
            Err(_) => return,
        };

        let round_trip = begun.elapsed();
        // This process may have been frozen since the reply.
        let clock = clock.filter(|_| round_trip <= ROUND_TRIP_MAX);
        self.latest
            .lock()
            .insert(peer.clone(), Measurement { round_trip, at: begun + round_trip / 2, clock });
    }

    fn compare_clocks(&self) {
        let runtime = self.cluster.runtime();
        let mut clocks = vec![(self.cluster.own_name().clone(), runtime.lease_guard().clock().unix())];
        for (peer, Measurement { at, clock, .. }) in self.latest.lock().iter() {
            let since_ms = at.elapsed().as_millis() as u64;
            clocks.extend(clock.map(|clock| (peer.clone(), UnixMillis(clock.0.saturating_add(since_ms)))));
        }
        runtime.health().report(Source::ignoring_figures("clocks"), skewed_clocks(&clocks));
    }

    /// Returns the nodes that remain, sorted by name.
    fn forget_disconnected(&self) -> Vec<NodeName> {
        let sessions = self.cluster.runtime().transport().direct_sessions();
        let peers: Vec<NodeName> = sessions.into_iter().map(|session| session.peer.node).collect();
        self.latest.lock().retain(|peer, _| peers.contains(peer));
        peers
    }
}

/// Logs a step of the wall clock between two readings. A step of all nodes' clocks shows in no comparison.
fn log_step(before: (Instant, UnixMillis), after: (Instant, UnixMillis)) {
    let expected = before.1.0.saturating_add((after.0 - before.0).as_millis() as u64);
    let step_ms = after.1.0.abs_diff(expected);
    if step_ms > SKEW_MAX_MS {
        let direction = if after.1.0 > expected { "forward" } else { "back" };
        tracing::warn!(
            direction,
            seconds = step_ms / 1000,
            "wall clock has jumped, finished runs are not repeated"
        );
    }
}
