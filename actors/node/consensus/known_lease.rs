//! The cluster's [lease setting](Setting) as this node knows it. The node sends it in its greeting.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::consensus::lease::{Origin, Setting, SnapshotId};
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeName};

/// The cluster's lease as far as this node knows it, and the peers that can follow a change of it.
#[derive(Debug)]
pub(crate) struct KnownLease(Mutex<Known>);

#[derive(Debug)]
struct Known {
    /// Kept when the node moves to another cluster, because a side that this node bootstraps continues with the same
    /// setting.
    setting: Setting,
    source: Option<Source>,
    /// The connected nodes.
    peers: SortedMap<NodeName, PeerLease>,
}

/// The lease duration that a peer uses when it is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerLease {
    /// The duration in the snapshot, because the peer has [`Feature::LeaseSetting`].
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
    pub(crate) const fn new(configured: Duration) -> Self {
        let setting = Setting::new(Origin::Inherited, configured);
        Self(Mutex::new(Known { setting, source: None, peers: SortedMap::new() }))
    }

    pub(crate) fn setting(&self) -> Setting {
        self.0.lock().setting
    }

    /// Handles a snapshot that was applied, or loaded from disk.
    pub(crate) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut known = self.0.lock();
        let id = SnapshotId::from(snapshot);
        if known.source.is_none_or(|source| source.cluster != snapshot.cluster || source.snapshot < id) {
            known.setting = known.setting.under(snapshot);
            let has_record = Setting::recorded_in(snapshot).is_some();
            known.source = Some(Source { cluster: snapshot.cluster, snapshot: id, has_record });
        }
    }

    /// Completes this node's greeting.
    pub(crate) fn add_to(&self, greeting: &mut Greeting) {
        let known = self.0.lock();
        greeting.lease.length = known.setting.of_older_nodes();
        if let Some(source) = known.source {
            let mark = if source.has_record { Mark::LeaseRecorded } else { Mark::LeaseUnrecorded };
            mark.add_to(&mut greeting.info);
        }
    }

    /// Returns whether a connected node has [`Feature::LeaseSetting`].
    pub(crate) fn is_followed_by(&self, node: &NodeName) -> bool {
        self.0.lock().peers.get(node) == Some(&PeerLease::Recorded)
    }

    /// Returns the lease duration of a connected node without [`Feature::LeaseSetting`].
    pub(crate) fn of_older_peer(&self, node: &NodeName) -> Option<Duration> {
        match self.0.lock().peers.get(node)? {
            PeerLease::Recorded => None,
            PeerLease::Own(length) => Some(*length),
        }
    }

    pub(crate) fn handle_peer_up(&self, peer: &Greeting) {
        let lease = if peer.info.has(Feature::LeaseSetting) {
            PeerLease::Recorded
        } else {
            PeerLease::Own(peer.lease.length)
        };
        self.0.lock().peers.insert(peer.info.name().clone(), lease);
    }

    pub(crate) fn handle_peer_down(&self, node: &NodeName) {
        self.0.lock().peers.remove(node);
    }
}
