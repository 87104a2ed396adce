//! A node's information about the sides of a cluster that is split by a network partition, if availability has priority over
//! consistency. [`super::side_changes`] moves the node from one side to another.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::consensus::frames::CoordinatorFrame;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::membership::sides::Neighbour;
use tumen_core::cluster::placement::snapshot::{GroupSpec, Snapshot};
use tumen_core::ids::{GroupId, NodeBoot};

use super::cluster_identity::ClusterIdentity;
use crate::actor_port::ActorPort;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::transport::{Channel, Transport};

/// A node's information about sides.
pub(crate) struct Sides {
    transport: Transport,
    identity: Arc<ClusterIdentity>,
    snapshots: Snapshots,
    coordinator: ActorPort<AssignmentCoordinatorMsg>,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    previous: PreviousSide,
    /// True if the previous side's configuration still has to be compared with the next cluster's.
    must_compare: bool,
    /// The peers. The flag is true if the coordinator has the peer as a candidate.
    peers: SortedMap<NodeBoot, (NodeInfo, bool)>,
}

/// The cluster that a node was last in. A new side is bootstrapped with the same groups and configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreviousSide {
    pub(crate) groups: Vec<(GroupId, GroupSpec)>,
    pub(crate) configuration: Arc<Configuration>,
}

impl Sides {
    pub(crate) fn new(
        transport: Transport,
        identity: Arc<ClusterIdentity>,
        snapshots: Snapshots,
        coordinator: ActorPort<AssignmentCoordinatorMsg>,
    ) -> Self {
        Self { transport, identity, snapshots, coordinator, inner: Mutex::default() }
    }

    /// Records the cluster that this node is leaving, as far as it knows it.
    pub(crate) fn record_previous(
        &self,
        snapshot: Option<&Snapshot>,
        configuration: Option<Arc<Configuration>>,
    ) {
        let mut inner = self.inner.lock();
        if let Some(snapshot) = snapshot {
            inner.previous.groups =
                snapshot.groups.iter().map(|group| (group.id, group.spec.clone())).collect();
        }
        if let Some(configuration) = configuration {
            inner.previous.configuration = configuration;
            inner.must_compare = true;
        }
    }

    /// Returns the cluster that this node was in last.
    pub(crate) fn previous(&self) -> PreviousSide {
        self.inner.lock().previous.clone()
    }

    /// Logs which entries of the previous side's configuration no longer apply. This happens once for each previous
    /// side.
    pub(crate) fn compare_configuration(&self, now: &Configuration) {
        let previous = {
            let mut inner = self.inner.lock();
            if !std::mem::take(&mut inner.must_compare) {
                return;
            }
            Arc::clone(&inner.previous.configuration)
        };
        let differing: Vec<_> = previous.differing(now).collect();
        if let Some(first) = differing.first() {
            tracing::warn!(
                node = %self.identity.info.id, keys = differing.len(), %first, version = %now.version(),
                "cluster configuration of the joined side differs from the previous one, and its values apply: set \
                 missing values again"
            );
        }
    }

    /// Returns the nodes that this node can reach, each with the side that it belongs to.
    pub(crate) fn neighbours(&self) -> Vec<Neighbour> {
        // A caller never bootstraps a side, so no node waits for it.
        let snapshot = self.snapshots.newest();
        let is_caller = |peer: &NodeBoot| {
            let member = snapshot.as_ref().and_then(|snapshot| snapshot.member(peer.node.as_str()));
            member.is_some_and(|member| member.info.is_caller())
        };
        let peer_clusters = self.identity.lock_peer_clusters();
        let sessions = self.transport.sessions().into_iter().filter(|session| !is_caller(&session.peer));
        let neighbour = |peer: NodeBoot| {
            let side = peer_clusters.get(&peer).cloned();
            Neighbour { name: peer.node, side }
        };
        sessions.map(|session| neighbour(session.peer)).collect()
    }

    /// Sends this node's side to every peer.
    pub(crate) fn announce(&self) {
        for session in self.transport.sessions() {
            self.announce_to(&session.peer);
        }
    }

    /// Sends this node's side to one peer.
    pub(crate) fn announce_to(&self, peer: &NodeBoot) {
        if !self.identity.each_side_serves() {
            return;
        }
        let snapshot = self.snapshots.newest().filter(|snapshot| snapshot.names(&self.identity.info.id));
        let may_serve = |snapshot: &Arc<Snapshot>| {
            let member = snapshot.member(peer.node.as_str());
            member.is_some_and(|member| member.id() == peer && member.status.may_serve())
        };
        let receiver_may_serve = snapshot.as_ref().is_some_and(may_serve);
        let frame =
            CoordinatorFrame::AnnounceSide { side: self.identity.cluster_summary(), receiver_may_serve };
        if let Err(error) = self.transport.cast(&peer.node, Channel::Coordinator, &codec::pack(&frame)) {
            tracing::debug!(to = %peer, %error, "side of this node not announced");
        }
    }

    /// Updates the coordinator's candidates: the peers of this node's own side, and those that belong to none.
    pub(crate) fn update_candidates(&self) {
        if !self.identity.each_side_serves() {
            return;
        }
        for (id, (info, is_candidate)) in &mut self.inner.lock().peers {
            let is_eligible = !self.identity.is_of_other_cluster(id);
            if std::mem::replace(is_candidate, is_eligible) == is_eligible {
                continue;
            }
            self.coordinator.cast(if is_eligible {
                AssignmentCoordinatorMsg::PeerUp(info.clone())
            } else {
                AssignmentCoordinatorMsg::PeerDown(id.clone())
            });
        }
    }

    /// Adds a peer with a new session. [`Self::update_candidates`] then decides whether it is a candidate.
    pub(crate) fn add_peer(&self, info: &NodeInfo) {
        self.inner.lock().peers.insert(info.id.clone(), (info.clone(), false));
    }

    /// Removes a peer whose session has closed.
    pub(crate) fn remove_peer(&self, peer: &NodeBoot) {
        self.inner.lock().peers.remove(peer);
    }
}
