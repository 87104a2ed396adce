//! The nodes that this node reaches, and whether it is isolated.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tumen_core::cluster::membership::local_view::Connectivity;
use tumen_core::ids::{NodeBoot, NodeName};

use crate::watch;

/// The boots with which a session is up. Cheap to clone; all clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct ConnectedPeers(Arc<Mutex<BTreeSet<NodeBoot>>>);

impl ConnectedPeers {
    /// Records whether a session with this boot is up.
    pub(crate) fn record_session(&self, id: &NodeBoot, up: bool) {
        let mut connected = self.0.lock();
        if up {
            connected.insert(id.clone())
        } else {
            connected.remove(id)
        };
    }

    /// Returns true if a session with this boot is up.
    pub(crate) fn is_connected(&self, id: &NodeBoot) -> bool {
        self.0.lock().contains(id)
    }

    /// Returns true if any session is up.
    pub(crate) fn has_session(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Returns true if a session with any boot of this node is up.
    pub(crate) fn has_session_with(&self, peer: &NodeName) -> bool {
        self.0.lock().iter().any(|it| it.node == *peer)
    }
}

/// The result of the last periodic check: whether this node is partitioned, and which nodes it reaches. Cheap to clone;
/// all clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct ConnectivityWatch(Arc<watch::Sender<Arc<Connectivity>>>);

impl ConnectivityWatch {
    pub(crate) fn set(&self, connectivity: Connectivity) {
        self.0.send_replace(Arc::new(connectivity));
    }

    pub(crate) fn current(&self) -> Arc<Connectivity> {
        Arc::clone(&self.0.borrow())
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.0.borrow().cut_off
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Connectivity>> {
        self.0.subscribe()
    }
}

/// What the periodic checks have found out about an [outage](crate::node::arbiter::outage).
#[derive(Default)]
pub(crate) struct Outage {
    /// True if the leader has granted no lease for longer than an election takes.
    lacks_majority: AtomicBool,
    /// True from when all other members have vanished until this node serves or reaches a member again. It stays true
    /// after their removal, which a lone voter can decide on its own.
    is_deserted: AtomicBool,
}

impl Outage {
    pub(crate) fn set_lacks_majority(&self, lacks_majority: bool) {
        self.lacks_majority.store(lacks_majority, Ordering::Relaxed);
    }

    pub(crate) fn lacks_majority(&self) -> bool {
        self.lacks_majority.load(Ordering::Relaxed)
    }

    pub(crate) fn set_deserted(&self, is_deserted: bool) {
        self.is_deserted.store(is_deserted, Ordering::Relaxed);
    }

    pub(crate) fn is_deserted(&self) -> bool {
        self.is_deserted.load(Ordering::Relaxed)
    }
}
