//! A node's part of the cluster's [lease setting](Setting): it greets with it, and refuses older nodes that have another.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::coordinator::AskError;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::greeting::Greeting;
use tumen_core::cluster::lease::{Origin, Setting, SnapshotId};
use tumen_core::cluster::mark::Mark;
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeName};

use super::parts::NodeParts;
use super::{LeaderRequestError, Runtime};

/// The cluster's lease as far as this node knows it, and the peers that can follow a change of it.
#[derive(Debug)]
pub(super) struct KnownLease(Mutex<Known>);

#[derive(Debug)]
struct Known {
    /// It outlasts a move to another cluster, because a side that this node founds continues with it.
    setting: Setting,
    source: Option<Source>,
    /// The connected nodes.
    peers: SortedMap<NodeName, PeerLease>,
}

/// The lease that a peer grants and awaits as a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerLease {
    /// That of the snapshot, because the peer has [`Feature::LeaseSetting`].
    Recorded,
    Own(Duration),
}

/// The newest snapshot, which may be the one on this node's disk.
#[derive(Clone, Copy, Debug)]
struct Source {
    cluster: ClusterId,
    snapshot: SnapshotId,
    has_record: bool,
}

impl KnownLease {
    pub(super) const fn new(configured: Duration) -> Self {
        let setting = Setting::new(Origin::Inherited, configured);
        Self(Mutex::new(Known { setting, source: None, peers: SortedMap::new() }))
    }

    pub(super) fn setting(&self) -> Setting {
        self.0.lock().setting
    }

    /// This snapshot was applied, or found on the disk.
    pub(super) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut known = self.0.lock();
        let id = SnapshotId::from(snapshot);
        if known.source.is_none_or(|source| source.cluster != snapshot.cluster || source.snapshot < id) {
            known.setting = known.setting.under(snapshot);
            let has_record = Setting::recorded_in(snapshot).is_some();
            known.source = Some(Source { cluster: snapshot.cluster, snapshot: id, has_record });
        }
    }

    /// Completes this node's greeting.
    pub(super) fn add_to(&self, greeting: &mut Greeting) {
        let known = self.0.lock();
        greeting.lease.length = known.setting.of_older_nodes();
        if let Some(source) = known.source {
            let mark = if source.has_record { Mark::LeaseRecorded } else { Mark::LeaseUnrecorded };
            mark.add_to(&mut greeting.info);
        }
    }

    /// Returns whether a connected node has [`Feature::LeaseSetting`].
    pub(super) fn is_followed_by(&self, node: &NodeName) -> bool {
        self.0.lock().peers.get(node) == Some(&PeerLease::Recorded)
    }

    /// Returns the lease of a connected node that lacks [`Feature::LeaseSetting`].
    pub(super) fn of_older_peer(&self, node: &NodeName) -> Option<Duration> {
        match self.0.lock().peers.get(node)? {
            PeerLease::Recorded => None,
            PeerLease::Own(length) => Some(*length),
        }
    }

    pub(super) fn handle_peer_down(&self, node: &NodeName) {
        self.0.lock().peers.remove(node);
    }
}

/// Handles a new session, before any message of the peer.
pub(super) fn handle_peer_up(parts: &NodeParts, peer: &Greeting) {
    let lease = if peer.info.has(Feature::LeaseSetting) {
        PeerLease::Recorded
    } else {
        PeerLease::Own(peer.lease.length)
    };
    parts.identity.lease.0.lock().peers.insert(peer.info.name().clone(), lease);
    disconnect_if_unfit(parts, peer);
}

/// Handles a snapshot before it counts as applied, so that no older node with another lease is connected by then.
pub(super) fn handle_snapshot(parts: &NodeParts, previous: Option<&Snapshot>, snapshot: &Snapshot) {
    let known = &parts.identity.lease;
    let before = known.setting();
    known.handle_snapshot(snapshot);
    let setting = known.setting();
    if setting.of_older_nodes() != before.of_older_nodes() {
        for peer in parts.members.sessions().up() {
            disconnect_if_unfit(parts, &peer);
        }
    }
    if previous.is_some() && setting.length != before.length {
        tracing::info!(
            from_ms = before.length.as_millis() as u64,
            to_ms = setting.length.as_millis() as u64,
            origin = setting.origin.name(),
            "lease changed"
        );
    }
}

/// Ends the session with an older node that was greeted before a change. The next greeting has the reason.
fn disconnect_if_unfit(parts: &NodeParts, peer: &Greeting) {
    if !peer.info.has(Feature::LeaseSetting)
        && peer.lease.length != parts.identity.lease.setting().of_older_nodes()
    {
        parts.transport.disconnect(&peer.info.id);
    }
}

impl Runtime {
    /// Returns the cluster's lease. Before the first snapshot, it is the one that this node was configured with.
    pub fn lease_setting(&self) -> Setting {
        self.parts.identity.lease.setting()
    }

    /// Changes the cluster's lease, and waits until every serving member has it. `None` lets the cluster choose.
    ///
    /// # Errors
    /// The length is out of range, a member lacks [`Feature::LeaseSetting`], another change is under way, or no leader
    /// answered.
    pub async fn set_lease(
        &self,
        length: Option<Duration>,
        within: Duration,
    ) -> Result<ClusterReply, LeaderRequestError> {
        // An older leader could not read the request.
        let snapshot = self.parts.view.snapshots.newest().ok_or(AskError::NoPlan)?;
        let older = snapshot.members_without(Feature::LeaseSetting);
        if !older.is_empty() {
            return Err(AskError::OlderNodes(older).into());
        }
        self.parts.leader_requests.send_to_leader(ClusterRequest::SetLease(length), within).await
    }
}
