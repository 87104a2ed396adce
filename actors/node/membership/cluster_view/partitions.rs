//! Facts about partitions that no snapshot shows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tumen_core::cluster::health::PausedFailback;
use tumen_core::cluster::placement::coordinator::LaggingReplicas;
use tumen_core::ids::{Epoch, PartitionId};

use crate::watch;

/// Lost partitions, each with the epoch under which it is lost.
pub(crate) type LostPartitions = BTreeMap<PartitionId, Epoch>;

/// The partitions that are lost now.
pub(crate) struct LostPartitionTracker {
    /// Read before `lost`, because usually no partition is lost.
    any: AtomicBool,
    lost: watch::Sender<Arc<LostPartitions>>,
}

impl Default for LostPartitionTracker {
    fn default() -> Self {
        Self { any: AtomicBool::new(false), lost: watch::Sender::new(Arc::default()) }
    }
}

impl LostPartitionTracker {
    /// Returns the partitions that are lost now.
    pub(crate) fn current(&self) -> Arc<LostPartitions> {
        Arc::clone(&self.lost.borrow())
    }

    /// Returns true if any partition is lost.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Replaces the lost partitions. Returns true if they have changed.
    pub(crate) fn set(&self, lost: LostPartitions) -> bool {
        self.any.store(!lost.is_empty(), Ordering::Relaxed);
        self.lost.send_if_modified(|shown| {
            let changed = **shown != lost;
            if changed {
                *shown = Arc::new(lost);
            }
            changed
        })
    }
}

/// The last reports of all nodes about their replicas that lag.
#[derive(Default)]
pub(crate) struct LaggingReports(Mutex<LaggingReplicas>);

impl LaggingReports {
    pub(crate) fn set(&self, reports: &LaggingReplicas) {
        self.0.lock().clone_from(reports);
    }

    pub(crate) fn current(&self) -> LaggingReplicas {
        self.0.lock().clone()
    }
}

/// The failbacks that this node has paused while it is the leader. Cheap to clone; all clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct PausedFailbacks(Arc<Mutex<Vec<PausedFailback>>>);

impl PausedFailbacks {
    pub(crate) fn set(&self, paused: Vec<PausedFailback>) {
        *self.0.lock() = paused;
    }

    pub(crate) fn current(&self) -> Vec<PausedFailback> {
        self.0.lock().clone()
    }
}
