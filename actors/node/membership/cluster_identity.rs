//! The clusters that this node and its peers belong to, and whether this node may leave its own. The greeting that a node sends
//! first to each peer contains this.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::deploys::admission::Admission;
use tumen_core::cluster::membership::greeting::{ClusterSummary, Greeting};
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::snapshot::{GroupSpec, Mode};
use tumen_core::ids::{ClusterId, ClusterName, Generation, GroupId, Kind, NodeBoot, Version};
use tumen_core::wire::PROTOCOL;
use tumen_core::{SortedMap, UnixMillis};

use crate::calls::ClusterKinds;
use crate::cluster::LeaseGuard;
use crate::cluster::config_store::ConfigStore;
use crate::cluster::snapshots::Snapshots;
use crate::node::consensus::known_lease::KnownLease;

/// Creates the node's greeting from its current state.
pub(crate) struct Greeter {
    pub(crate) groups: Vec<(GroupId, GroupSpec)>,
    /// Replicated kinds of workers on this node, with their modes.
    pub(crate) modes: Vec<(Kind, Option<Mode>)>,
    pub(crate) cluster_kinds: ClusterKinds,
    pub(crate) lease: lease::Config,
    pub(crate) identity: Arc<ClusterIdentity>,
}

impl Greeter {
    pub(crate) fn greeting(&self) -> Greeting {
        let mut greeting = Greeting {
            protocol: PROTOCOL,
            cluster: self.identity.cluster_name.clone(),
            // A caller that has outlived its cluster must not keep the other nodes from bootstrapping the next one.
            member_of: if self.identity.info.is_caller() { None } else { self.identity.cluster_summary() },
            info: self.identity.info.clone(),
            groups: self.groups(),
            modes: self.modes.clone(),
            lease: self.lease,
            consistency: self.identity.consistency,
            admission: Some(*self.identity.admission.lock()),
        };
        self.identity.lease.add_to(&mut greeting);
        match self.cluster_kinds.known().adopted() {
            Some(adopted) => greeting.with_kind_ids(adopted.cluster, &adopted.kind_ids),
            None => greeting,
        }
    }

    /// Returns the groups that this node was started with, for other nodes to compare. Returns none if this node was a
    /// member before it restarted: the committed groups then take precedence.
    fn groups(&self) -> Vec<(GroupId, GroupSpec)> {
        let was_member =
            self.identity.snapshots.newest().is_some_and(|snapshot| !snapshot.names(&self.identity.info.id));
        if was_member { Vec::new() } else { self.groups.clone() }
    }
}

/// The clusters that this node and its peers belong to.
pub(crate) struct ClusterIdentity {
    /// Facts that this node announces about itself.
    pub(crate) info: NodeInfo,
    pub(crate) cluster_name: ClusterName,
    consistency: SplitPolicy,
    snapshots: Snapshots,
    lease_guard: LeaseGuard,
    pub(crate) client_writes: ClientWrites,
    /// The versions that this node accepts as peers.
    pub(crate) admission: Mutex<Admission>,
    pub(crate) lease: KnownLease,
    /// The cluster whose data this node found on its disk. The greeting includes it from the start. Otherwise a bootstrapping node
    /// without data would consider this node free, and bootstrap another cluster.
    stored_cluster: Mutex<Option<ClusterSummary>>,
    /// The cluster that this boot has bootstrapped, for as long as the node is its only member.
    bootstrapped_cluster: Mutex<Option<(ClusterId, UnixMillis)>>,
    /// True if this node has served no client for a while and its side may continue on its own.
    stranded: AtomicBool,
    /// The side that this node is moving to, until a snapshot of that side lists it.
    destination: Mutex<Option<ClusterSummary>>,
    /// Clusters that the connected nodes belonged to when they sent their greetings.
    peer_clusters: Mutex<SortedMap<NodeBoot, ClusterSummary>>,
}

impl ClusterIdentity {
    pub(crate) fn new(
        info: NodeInfo,
        cluster_name: ClusterName,
        consistency: SplitPolicy,
        snapshots: Snapshots,
        lease_guard: LeaseGuard,
        stored_cluster: Option<ClusterSummary>,
        lease: Duration,
    ) -> Self {
        Self {
            info,
            cluster_name,
            consistency,
            snapshots,
            client_writes: ClientWrites {
                store: ConfigStore::new(lease_guard.restore_pause().clone()),
                state: Mutex::default(),
            },
            lease_guard,
            admission: Mutex::default(),
            lease: KnownLease::new(lease),
            stored_cluster: Mutex::new(stored_cluster),
            bootstrapped_cluster: Mutex::default(),
            stranded: AtomicBool::new(false),
            destination: Mutex::default(),
            peer_clusters: Mutex::default(),
        }
    }

    /// Returns true if availability has priority over consistency: each side of a network partition may then continue as a
    /// cluster of its own.
    pub(crate) const fn each_side_serves(&self) -> bool {
        self.consistency.is_available()
    }

    /// Records that this node has bootstrapped a cluster.
    pub(crate) fn record_bootstrapped(&self, id: ClusterId, at: UnixMillis) {
        *self.lock_bootstrapped_cluster() = Some((id, at));
    }

    /// Records that this node's cluster has another member.
    pub(crate) fn record_other_members(&self) {
        *self.lock_bootstrapped_cluster() = None;
    }

    /// Returns true if this boot has bootstrapped its cluster, and is its only member.
    pub(crate) fn is_lone_bootstrapper(&self) -> bool {
        self.lock_bootstrapped_cluster().is_some()
    }

    /// Begins to leave this node's cluster, unless a client relies on it. From then on, the node responds to no
    /// requests in that cluster.
    pub(crate) fn begin_leaving(&self) -> bool {
        if !self.lease_guard.begin_leaving() {
            return false;
        }
        let begun = self.client_writes.begin_leaving();
        if !begun {
            // The next grant of its lease opens the lease guard again.
            self.lease_guard.cancel_leaving();
        }
        begun
    }

    fn lock_bootstrapped_cluster(&self) -> MutexGuard<'_, Option<(ClusterId, UnixMillis)>> {
        self.bootstrapped_cluster.lock()
    }

    /// Records whether this node has served no client for a while, so that its side may continue on its own.
    pub(crate) fn set_stranded(&self, stranded: bool) {
        self.stranded.store(stranded, Ordering::SeqCst);
    }

    /// Records that this node is moving to another side of its cluster.
    pub(crate) fn begin_move(&self, side: ClusterSummary) {
        self.set_stranded(false);
        *self.destination.lock() = Some(side);
    }

    /// Completes the move, because a snapshot lists this node.
    pub(crate) fn end_move(&self) {
        *self.destination.lock() = None;
    }

    fn destination(&self) -> Option<ClusterSummary> {
        let destination = self.destination.lock().clone()?;
        Some(ClusterSummary { stranded: self.stranded.load(Ordering::SeqCst), ..destination })
    }

    /// Returns the cluster whose data this node found on its disk.
    pub(crate) fn stored_cluster(&self) -> Option<ClusterSummary> {
        self.stored_cluster.lock().clone()
    }

    /// Forgets the cluster that this node has bootstrapped, and the cluster whose data it found on its disk.
    pub(crate) fn forget_own_clusters(&self) {
        *self.admission.lock() = Admission::default();
        *self.lock_bootstrapped_cluster() = None;
        *self.stored_cluster.lock() = None;
    }

    /// Returns the cluster that this node has bootstrapped, is a member of, has data of, or is moving to. Merely having
    /// a cluster's snapshot doesn't make it the node's cluster.
    pub(crate) fn cluster_summary(&self) -> Option<ClusterSummary> {
        if self.lease_guard.is_leaving()
            && let Some(destination) = self.destination()
        {
            return Some(destination);
        }

        let bootstrapped = *self.lock_bootstrapped_cluster();
        let snapshot = self.snapshots.newest();
        if bootstrapped.is_none() && !snapshot.as_ref().is_some_and(|snapshot| snapshot.names(&self.info.id))
        {
            return self.destination().or_else(|| self.stored_cluster());
        }

        let id = snapshot.as_ref().map(|snapshot| snapshot.cluster).or(bootstrapped.map(|(id, _)| id))?;
        Some(ClusterSummary {
            id,
            bootstrapped_at: bootstrapped.map_or(UnixMillis(0), |(_, at)| at),
            generation: snapshot.as_ref().map_or(Generation::ZERO, |snapshot| snapshot.generation),
            version: snapshot.as_ref().map_or(Version::ZERO, |snapshot| snapshot.version),
            members: snapshot.as_ref().map_or(1, |snapshot| snapshot.servers().count() as u32),
            stranded: self.stranded.load(Ordering::SeqCst),
            // A node that did not bootstrap the cluster, or was not alone in it, doesn't know what other nodes or
            // earlier boots have acknowledged.
            has_client_data: bootstrapped.is_none()
                || self.lease_guard.is_relied_on()
                || self.client_writes.is_relied_on(),
        })
    }

    /// Returns the id of this node's cluster, if there is one.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_summary().map(|ours| ours.id)
    }

    /// Returns true if this node has a cluster of its own, or a snapshot of one.
    pub(crate) fn knows_cluster(&self) -> bool {
        self.snapshots.newest().is_some() || self.cluster_summary().is_some()
    }

    pub(crate) fn record_peer_cluster(&self, id: &NodeBoot, member_of: Option<ClusterSummary>) {
        let mut peer_clusters = self.lock_peer_clusters();
        match member_of {
            Some(theirs) => peer_clusters.insert(id.clone(), theirs),
            None => peer_clusters.remove(id),
        };
    }

    pub(crate) fn lock_peer_clusters(&self) -> MutexGuard<'_, SortedMap<NodeBoot, ClusterSummary>> {
        self.peer_clusters.lock()
    }

    /// Returns true if a connected node belonged to a cluster when it sent its greeting.
    pub(crate) fn is_connected_to_members(&self) -> bool {
        !self.lock_peer_clusters().is_empty()
    }

    /// Returns true if a node belongs to another cluster than this node: it did so in its greeting, and has not joined this
    /// node's cluster since. A node that is about to leave its own cluster accepts messages from all nodes.
    pub(crate) fn is_of_other_cluster(&self, id: &NodeBoot) -> bool {
        let peer_clusters = self.lock_peer_clusters();
        let Some(theirs) = peer_clusters.get(id).map(|theirs| theirs.id) else { return false };
        drop(peer_clusters);
        if self.each_side_serves() {
            // Nodes announce their side periodically, so the last value is current.
            return self.cluster_id().is_some_and(|ours| ours != theirs);
        }
        let Some(ours) = self.cluster_id() else { return false };
        if self.lease_guard.is_leaving() {
            return false;
        }
        ours != theirs && !self.snapshots.newest().is_some_and(|snapshot| snapshot.names(id))
    }

    /// Returns true if a node belongs to another side of this node's cluster.
    pub(crate) fn is_of_other_side(&self, id: &NodeBoot) -> bool {
        self.each_side_serves() && self.is_of_other_cluster(id)
    }

    /// Returns true if a cluster is another side than this node's.
    pub(crate) fn is_other_side(&self, cluster: ClusterId) -> bool {
        self.each_side_serves() && self.cluster_id().is_some_and(|ours| ours != cluster)
    }
}

/// The cluster configuration on this node, and whether a client wrote to it. A bootstrapping node may accept writes, or drop its
/// cluster for an older one, but not both: the first of the two prevents the other.
#[derive(Debug, Default)]
pub(crate) struct ClientWrites {
    pub(crate) store: ConfigStore,
    state: Mutex<WriteState>,
}

/// State of the writes in the cluster that this node is in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriteState {
    /// No client wrote through this node.
    #[default]
    Unwritten,
    /// A write may have been acknowledged.
    Written,
    /// The node leaves its cluster, and accepts no further writes in it.
    Leaving,
}

impl ClientWrites {
    /// Returns true if a client may rely on this node staying in its cluster.
    pub(crate) fn is_relied_on(&self) -> bool {
        *self.state.lock() == WriteState::Written || self.store.view().configuration().has_users_writes()
    }

    /// Begins a write. Returns false if the node is leaving its cluster.
    pub(crate) fn begin_write(&self) -> bool {
        self.enter_state(WriteState::Written)
    }

    /// Begins to leave the cluster. Returns false if a client wrote in it.
    pub(crate) fn begin_leaving(&self) -> bool {
        self.enter_state(WriteState::Leaving)
    }

    /// Begins to leave the cluster, even if a client wrote in it.
    pub(crate) fn force_leaving(&self) {
        *self.state.lock() = WriteState::Leaving;
    }

    fn enter_state(&self, next: WriteState) -> bool {
        let mut state = self.state.lock();
        let is_allowed = [WriteState::Unwritten, next].contains(&*state);
        if is_allowed {
            *state = next;
        }
        is_allowed
    }

    /// Forgets the configuration, because this node has left its cluster.
    pub(crate) fn forget(&self) {
        self.store.clear();
        *self.state.lock() = WriteState::Unwritten;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_client_writes_does_not_leave_and_a_leaving_node_accepts_no_writes() {
        let writes = ClientWrites::default();
        assert!(!writes.is_relied_on());
        assert!(writes.begin_leaving() && writes.begin_leaving());
        assert!(!writes.begin_write() && !writes.is_relied_on());
        writes.forget();
        assert!(writes.begin_write() && writes.begin_write());
        assert!(!writes.begin_leaving() && writes.is_relied_on());
    }
}
