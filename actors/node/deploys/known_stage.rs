//! The stage of the [switch of formats](tumen_core::cluster::deploys::format) and the data's requirements, as this node knows them.

use parking_lot::Mutex;
use tumen_core::cluster::deploys::format::SwitchStage;
use tumen_core::cluster::deploys::requirements::Requirements;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Version};

/// The stage of the switch, as far as this node knows it.
#[derive(Debug, Default)]
pub(crate) struct KnownStage(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The stage in the newest snapshot, which may be the one on this node's disk.
    newest: Option<SeenStage>,
    /// The requirements of that snapshot.
    requirements: Option<Requirements>,
    /// True if this boot has seen an operator switch the format. A cluster that began with the new format doesn't
    /// count, because a node may briefly bootstrap such a cluster during a rolling upgrade.
    has_seen_switch: bool,
}

/// The stage that one snapshot had.
#[derive(Clone, Copy, Debug)]
struct SeenStage {
    cluster: ClusterId,
    version: Version,
    stage: SwitchStage,
}

impl KnownStage {
    /// Handles a snapshot that was applied, or loaded from disk.
    pub(crate) fn handle_snapshot(&self, snapshot: &Snapshot) {
        let mut inner = self.0.lock();
        let stage = snapshot.switch_stage();
        match inner.newest.filter(|seen| seen.cluster == snapshot.cluster) {
            Some(seen) if seen.version > snapshot.version => return,
            Some(before) => inner.has_seen_switch |= stage > before.stage,
            None => {}
        }
        inner.newest = Some(SeenStage { cluster: snapshot.cluster, version: snapshot.version, stage });
        inner.requirements = Some(Requirements::of(snapshot));
    }

    /// This node left its cluster.
    pub(crate) fn handle_left(&self) {
        let mut inner = self.0.lock();
        inner.newest = None;
        inner.requirements = None;
    }

    pub(crate) fn requirements(&self) -> Option<Requirements> {
        self.0.lock().requirements.clone()
    }

    pub(crate) fn refuses_older_nodes(&self) -> bool {
        self.0.lock().newest.is_some_and(|seen| seen.stage.refuses_older_nodes())
    }

    pub(crate) fn has_seen_switch(&self) -> bool {
        self.0.lock().has_seen_switch
    }
}
