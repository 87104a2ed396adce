//! This node's knowledge of how its cluster names kinds in logs and state snapshots. [`tumen_core::cluster::deploys::kinds`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::cluster::deploys::kinds::{KnownKinds, Numbering, UnknownNumbering};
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
    /// Reason why this node can't use its replicas, by the newest snapshot.
    problem: Option<UnknownNumbering>,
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

    /// The numbering with which this node reads its replicas. `None`: it doesn't know it yet, or has a
    /// [`problem`](Self::problem).
    pub fn numbering(&self) -> Option<Numbering> {
        let inner = self.inner.lock();
        if inner.problem.is_some() {
            return None;
        }
        inner.known.adopted().map(|adopted| adopted.numbering.clone())
    }

    /// Reason why this node, as a member, can't use its replicas of the users' partitions.
    pub fn problem(&self) -> Option<UnknownNumbering> {
        self.inner.lock().problem.clone()
    }

    /// Kinds that this program lacks, and of which a replica on this node has had data since the start.
    pub fn unregistered(&self) -> BTreeSet<Kind> {
        self.inner.lock().unregistered.clone()
    }

    /// A session with a node opened.
    pub fn handle_peer_up(&self, peer: &Greeting) {
        Arc::make_mut(&mut self.inner.lock().known).handle_peer_up(peer);
    }

    /// The session with a node ended.
    pub fn handle_peer_down(&self, peer: &NodeBoot) {
        Arc::make_mut(&mut self.inner.lock().known).handle_peer_down(peer);
    }

    /// This snapshot was stored beside the replicas on this node.
    pub(crate) fn handle_stored(&self, snapshot: Arc<Snapshot>) {
        Arc::make_mut(&mut self.inner.lock().known).handle_stored(snapshot);
    }

    /// Adopts the numbering of a new snapshot.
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

    /// A replica keeps data of a kind that this program lacks.
    pub(crate) fn record_unregistered(&self, kind: &Kind) {
        if self.inner.lock().unregistered.insert(kind.clone()) {
            tracing::info!(%kind, "kind is not registered in this program, its data is kept until it returns");
        }
    }
}
