//! Delays the changes of replica sets that [need the arbiter's consent](needs_consent) until the record has been renewed.
//!
//! ```text
//!  primary ─ Drop ─▶ leader ─ renewal that began after the request ─▶ coordinator ─▶ the partition writes again
//!                      └─ none in time: the primary retries, and acknowledges nothing meanwhile
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::MonotonicTime;
use tumen_core::cluster::arbiter::needs_consent;
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::NodeBoot;

use crate::clock::Clock;
use crate::cluster::lease_keeper::Lease;
use crate::node::arbiter::record::Arbitration;
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::membership::cluster_view::ConnectedPeers;

/// The longest wait in one request, which also delays the request's other changes.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Interval at which a waiting request checks the permit.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// Filters the primaries' requests before they reach the leader's coordinator.
pub(crate) struct ConsentGate {
    pub(crate) me: NodeBoot,
    pub(crate) clock: Clock,
    pub(crate) arbitration: Arc<Arbitration>,
    pub(crate) raft: Arc<CurrentRaftNode>,
    pub(crate) peers: ConnectedPeers,
    pub(crate) lease: Lease,
}

impl ConsentGate {
    /// Returns the updates that may be committed.
    pub(crate) async fn admit(&self, mut updates: Vec<InSyncUpdate>) -> Vec<InSyncUpdate> {
        let consensus = self.raft.consensus();
        let is_leader = consensus.leadership().borrow().is_leader;
        // Only Raft's state has the latest replica sets.
        let snapshot = consensus.state().borrow().state.snapshot.clone();
        let Some(snapshot) = snapshot.filter(|_| is_leader) else { return updates };

        let is_reached = |id: &NodeBoot| *id == self.me || self.peers.is_connected(id);
        let waiting: Vec<_> = updates.extract_if(.., |it| needs_consent(&snapshot, it, is_reached)).collect();
        let Some(asked_at) = waiting.iter().map(|update| self.ask(update)).max() else { return updates };

        let deadline = Instant::now() + WAIT_MAX;
        while !self.has_renewed_since(Lineage::from(&*snapshot), asked_at) {
            if Instant::now() >= deadline {
                tracing::debug!(
                    changes = waiting.len(),
                    "replica sets not changed without the arbiter's consent"
                );
                return updates;
            }
            sleep(CHECK_EVERY).await;
        }
        updates.extend(waiting);
        updates
    }

    /// Returns the time of an update's first request. If each retry needed a later renewal, a slow store would never consent.
    fn ask(&self, update: &InSyncUpdate) -> MonotonicTime {
        let mut state = self.arbitration.state.lock();
        if let Some((known, asked_at)) = state.consent_requests.get(&update.partition)
            && known == update
        {
            return *asked_at;
        }

        let now = self.clock.now();
        state.consent_requests.insert(update.partition, (update.clone(), now));
        state.wanted_permit_end = now + self.arbitration.window;
        self.arbitration.round_wanted.notify_one();
        now
    }

    /// A permit expires one window after its renewal began. A borrowed permit may have another node's longer window.
    fn has_renewed_since(&self, lineage: Lineage, since: MonotonicTime) -> bool {
        let window = self.arbitration.window;
        let longest = self.arbitration.state.lock().watch.known().map_or(window, |it| it.window.max(window));
        let permit = *self.lease.permit();
        permit.own_end(lineage) >= since + window || permit.end(lineage) >= since + longest
    }
}
