//! What this node knows about the ids by which its cluster refers to kinds in logs and state snapshots. The logic is in
//! [`tumen_core::cluster::deploys::kinds`].

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::cluster::deploys::kinds::{KindIdTable, KnownKinds, UnknownKindIds};
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Kind, NodeBoot};

use super::worker::Kinds;

/// The kinds of this node's program, peers and cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterKinds {
    me: NodeBoot,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug)]
struct Inner {
    known: Arc<KnownKinds>,
    /// Why this node can't use its replicas, according to the newest snapshot.
    problem: Option<UnknownKindIds>,
    unregistered: BTreeSet<Kind>,
}

impl ClusterKinds {
    /// Starts with the kinds of the users' partitions in this boot's program.
    pub fn new(me: NodeBoot, kinds: &Kinds) -> Self {
        let known = KnownKinds::new(kinds.iter().map(|kind| (kind.name.clone(), kind.is_replicated())));
        let inner = Inner { known: Arc::new(known), problem: None, unregistered: BTreeSet::new() };
        Self { me, inner: Arc::new(Mutex::new(inner)) }
    }

    /// The present knowledge.
    pub fn known(&self) -> Arc<KnownKinds> {
        Arc::clone(&self.inner.lock().known)
    }

    /// The table of kind ids with which this node reads its replicas. `None` if the table is not known yet, or if there
    /// is a [`problem`](Self::problem).
    pub fn kind_ids(&self) -> Option<KindIdTable> {
        let inner = self.inner.lock();
        if inner.problem.is_some() {
            return None;
        }
        inner.known.adopted().map(|adopted| adopted.kind_ids.clone())
    }

    /// Reason why this node, as a member, can't use its replicas of the users' partitions.
    pub fn problem(&self) -> Option<UnknownKindIds> {
        self.inner.lock().problem.clone()
    }

    /// Kinds that this program doesn't register, but for which a local replica has had data since the node started.
    pub fn unregistered(&self) -> BTreeSet<Kind> {
        self.inner.lock().unregistered.clone()
    }

    /// A session with a node opened.
    pub fn handle_peer_up(&self, peer: &Greeting) {
        Arc::make_mut(&mut self.inner.lock().known).handle_peer_up(peer);
    }

    /// The session with a node closed.
    pub fn handle_peer_down(&self, peer: &NodeBoot) {
        Arc::make_mut(&mut self.inner.lock().known).handle_peer_down(peer);
    }

    /// Handles the snapshot that was stored together with this node's replicas.
    pub(crate) fn handle_stored(&self, snapshot: Arc<Snapshot>) {
        Arc::make_mut(&mut self.inner.lock().known).handle_stored(snapshot);
    }

    /// Adopts the kind ids of a new snapshot.
    pub(crate) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut inner = self.inner.lock();
        let problem = Arc::make_mut(&mut inner.known).handle_snapshot(snapshot, &self.me).err();
        if let Some(error) = &problem
            && problem != inner.problem
        {
            tracing::error!(%error, "kinds in the cluster's data are unknown, this node serves none of them");
        }
        inner.problem = problem;
    }

    /// This node left its cluster and deleted its replicas.
    pub(crate) fn handle_left(&self) {
        let mut inner = self.inner.lock();
        Arc::make_mut(&mut inner.known).handle_left();
        inner.problem = None;
        inner.unregistered.clear();
    }

    /// Records that no replica has data of this kind any longer.
    pub(crate) fn forget_unregistered(&self, name: &str) {
        self.inner.lock().unregistered.retain(|kind| kind.as_str() != name);
    }

    /// Records that a replica has data of a kind that this program doesn't register.
    pub(crate) fn record_unregistered(&self, kind: &Kind) {
        if self.inner.lock().unregistered.insert(kind.clone()) {
            tracing::info!(%kind, "kind is not registered in this program, its data is kept until it returns");
        }
    }
}
