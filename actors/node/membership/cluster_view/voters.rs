//! The voters that this node knows.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeName, Term};

use super::reachability::ConnectedPeers;
use crate::cluster::consensus::{self, Metrics};
use crate::watch;

/// The voters, as the leader of this term announced them.
type Announcement = (Term, BTreeSet<NodeName>);

/// The announcements of the voters. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub(crate) struct KnownVoters {
    announced: Arc<watch::Sender<Announcement>>,
    /// The last voters that each peer has announced, even if this node ignored that peer then.
    offered: Arc<Mutex<SortedMap<NodeName, Announcement>>>,
    peers: ConnectedPeers,
}

impl KnownVoters {
    pub(super) fn new(peers: ConnectedPeers) -> Self {
        Self { announced: Arc::default(), offered: Arc::default(), peers }
    }

    /// Records the voters that the leader of `term` announced, unless a later term's are known. Returns true if the
    /// recorded term or voters have changed.
    pub(crate) fn learn(&self, term: Term, nodes: BTreeSet<NodeName>) -> bool {
        self.announced.send_if_modified(|known| {
            let is_newer = term >= known.0 && *known != (term, nodes.clone());
            if is_newer {
                *known = (term, nodes);
            }
            is_newer
        })
    }

    /// Keeps a peer's announcement of the voters for [`Self::learn_from`].
    pub(crate) fn offer(&self, peer: &NodeName, term: Term, voters: &BTreeSet<NodeName>) {
        self.offered.lock().insert(peer.clone(), (term, voters.clone()));
    }

    /// Records the voters that a snapshot's leader has announced. A node with an arbiter ignores a leader until it has read
    /// that leader's claim, and would otherwise never learn the voters, or become ready.
    pub(crate) fn learn_from(&self, snapshot: &Snapshot) {
        let mut offered = self.offered.lock();
        offered
            .retain(|peer, _| snapshot.member(peer.as_str()).is_some() || self.peers.has_session_with(peer));
        if let Some((term, voters)) = offered.get(&snapshot.leader).filter(|(term, _)| *term == snapshot.term)
        {
            self.learn(*term, voters.clone());
        }
    }

    /// Returns the voters that the leader of this term announced, if it did.
    pub(crate) fn announced_in(&self, term: Term) -> Option<BTreeSet<NodeName>> {
        let (known, announced) = self.announced.borrow().clone();
        (known == term).then_some(announced)
    }

    /// Returns true if a leader that is at least as new as the node's own log announced voters without this node.
    pub(crate) fn excludes(&self, node: &NodeName, own: &Metrics) -> bool {
        let (term, announced) = self.announced.borrow().clone();
        term >= own.term && !announced.is_empty() && !announced.contains(node)
    }

    /// Returns the voters, as far as this node knows: by the leader's announcement, or by the node's own log if that is
    /// newer.
    pub(crate) fn current(&self, consensus: &consensus::Handle) -> BTreeSet<NodeName> {
        let (term, announced) = self.announced.borrow().clone();
        let metrics = consensus.metrics();
        let own = metrics.borrow();
        if announced.is_empty() || (own.running && own.term > term) {
            return own.voters.values().cloned().collect();
        }
        announced
    }

    pub(super) fn forget(&self) {
        self.announced.send_replace((Term::ZERO, BTreeSet::new()));
    }
}
