//! The node's present knowledge of its cluster. Every answer about members and partitions is based on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_actors::node::Runtime;
use tumen_core::cluster::membership::local_view::{Connectivity, LocalView};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{Epoch, PartitionId};

/// The newest snapshot that a node knows, with the information that limits its validity.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    snapshot: Arc<Snapshot>,
    contact: Arc<Connectivity>,
    lost: Arc<BTreeMap<PartitionId, Epoch>>,
}

impl ClusterView {
    /// Returns `None` before the node's first snapshot.
    pub(crate) fn of(runtime: &Runtime) -> Option<Self> {
        let snapshot = runtime.snapshots().newest()?;
        let contact = runtime.connectivity().borrow().clone();
        Some(Self { snapshot, contact, lost: runtime.lost_partitions() })
    }

    pub(crate) fn view(&self) -> LocalView<'_> {
        self.contact.view(&self.snapshot, &self.lost)
    }

    /// Returns the lost partitions with their epochs.
    pub(crate) fn lost(&self) -> &BTreeMap<PartitionId, Epoch> {
        &self.lost
    }
}
