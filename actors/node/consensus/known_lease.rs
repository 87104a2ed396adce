//! The cluster's [lease setting](Setting) as this node knows it. The node sends it in its greeting.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::cluster::consensus::lease::{Origin, Setting, SnapshotId};
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::ClusterId;

/// The cluster's lease as far as this node knows it.
#[derive(Debug)]
pub(crate) struct KnownLease(Mutex<Known>);

#[derive(Debug)]
struct Known {
    /// Kept when the node moves to another cluster, because a side that this node bootstraps continues with the same
    /// setting.
    setting: Setting,
    source: Option<Source>,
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
        Self(Mutex::new(Known { setting, source: None }))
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
        greeting.lease.length = known.setting.with_default();
        if let Some(source) = known.source {
            let mark = if source.has_record { Mark::LeaseRecorded } else { Mark::LeaseUnrecorded };
            mark.add_to(&mut greeting.info);
        }
    }
}
