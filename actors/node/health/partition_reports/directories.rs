//! Finds the name directories that this node should serve as their primary, and doesn't.
//!
//! Such a directory starts no children and registers no names. The snapshot shows a primary for it, so only that primary can
//! tell health.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::MonotonicTime;
use tumen_core::cluster::health::Told;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, NodeBoot, PartitionId};
use tumen_core::names::directories;
use tumen_core::partitions::replication::PartitionState;

use crate::cluster::LeaseGuard;
use crate::names::NameTable;
use crate::partitions::partition_manager::SnapshotProgress;
use crate::replication::Replication;
use crate::watch;

/// Time after which a directory counts as unserved. An ordinary move, or a restore from the arbiter's copy, takes less.
const UNSERVED_AFTER: Duration = Duration::from_secs(5);

/// The directories that don't serve on this node.
pub(crate) struct UnservedDirectories {
    replication: Replication,
    table: NameTable,
    lease_guard: LeaseGuard,
    progress: watch::Receiver<SnapshotProgress>,
    outages: Mutex<Vec<Outage>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Outage {
    directory: PartitionId,
    epoch: Epoch,
    since: MonotonicTime,
    /// True once it has lasted for [`UNSERVED_AFTER`].
    is_reported: bool,
}

impl UnservedDirectories {
    pub(crate) fn new(
        replication: Replication,
        table: NameTable,
        lease_guard: LeaseGuard,
        progress: watch::Receiver<SnapshotProgress>,
    ) -> Self {
        Self { replication, table, lease_guard, progress, outages: Mutex::default() }
    }

    /// Looks at each directory that the snapshot assigns to this node. Returns whether the reports have changed.
    pub(super) fn check(&self, snapshot: &Snapshot, me: &NodeBoot, now: MonotonicTime) -> bool {
        let mut outages = self.outages.lock();
        let previous = std::mem::take(&mut *outages);

        for directory in directories() {
            let Some((primary, epoch)) = snapshot.primary_of(directory) else { continue };
            // A node without a lease serves nothing, which has a reason of its own.
            if primary != me || self.serves(directory) || !self.lease_guard.is_open() {
                continue;
            }
            let since = previous.iter().find(|it| it.directory == directory).map_or(now, |it| it.since);
            outages.push(Outage { directory, epoch, since, is_reported: now.since(since) >= UNSERVED_AFTER });
        }

        previous.iter().filter(|it| it.is_reported).ne(outages.iter().filter(|it| it.is_reported))
    }

    /// Marks the unserved directories in the reports of this node's primaries.
    pub(super) fn amend_reports(&self, reports: &mut BTreeMap<PartitionId, Told>) {
        for outage in self.outages.lock().iter().filter(|it| it.is_reported) {
            // These states are critical too, and they tell an operator what to do.
            if reports
                .get(&outage.directory)
                .is_some_and(|it| matches!(it.state, PartitionState::Lost | PartitionState::Stalled))
            {
                continue;
            }
            let opening =
                Told { epoch: outage.epoch, state: PartitionState::Opening, here: 0, behind: 0, waiting: 0 };
            reports.insert(outage.directory, opening.unserved());
        }
    }

    fn serves(&self, directory: PartitionId) -> bool {
        self.replication.replicas().is_serving(directory)
            && !self.progress.borrow().failing.contains_key(&directory)
            && !self.table.directory_awaits_copy(directory)
    }
}
