//! The copies of tables that were interrupted, on both sides, so that the next transfer continues them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::HeldRows;
use tumen_core::time::Moment;

use crate::replication::shared::Replication;
use crate::replication::state_parts::StateParts;
use crate::table::{Arriving, Hold, Rows};
use crate::task;

/// Time for which an interrupted copy is kept. Its files stay on both disks meanwhile.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// Time after a copy within which its receiver is found to need the changes since.
const HELD_FOR: Duration = Duration::from_secs(3);
/// Number of interrupted copies on each side. Each has a write buffer in memory.
const KEPT_MAX: usize = 8;

/// A state whose table leaves as a stream.
pub(super) struct Leaving {
    pub(super) id: u64,
    pub(super) fence: Fence,
    pub(super) position: LogPosition,
    /// The stream has the changes since this position. `None`: the whole table.
    pub(super) since: Option<LogPosition>,
    pub(super) parts: StateParts,
    pub(super) rows: Rows,
    pub(super) hold: Arc<Hold>,
}

#[derive(Default)]
pub(in super::super) struct KeptCopies(Mutex<Kept>);

/// Each with the time at which it expires.
#[derive(Default)]
struct Kept {
    leaving: BTreeMap<Handover, (Moment, Leaving)>,
    /// With the id of their copy.
    arriving: BTreeMap<PartitionId, (Moment, (u64, Arriving))>,
    /// Those of copies that have arrived.
    holds: BTreeMap<Handover, (Moment, (Fence, Arc<Hold>))>,
}

impl KeptCopies {
    pub(super) fn take_leaving(&self, handover: &Handover) -> Option<Leaving> {
        self.lock().leaving.remove(handover).map(|(_, leaving)| leaving)
    }

    pub(super) fn handle_sent(&self, now: Moment, handover: &Handover, leaving: Leaving, has_arrived: bool) {
        let mut kept = self.lock();
        kept.holds.remove(handover);
        if has_arrived {
            kept.holds.insert(handover.clone(), (now + HELD_FOR, (leaving.fence, leaving.hold)));
        } else if kept.leaving.len() < KEPT_MAX {
            kept.leaving.insert(handover.clone(), (now + KEPT_FOR, leaving));
        }
    }

    pub(super) fn take_arriving(&self, partition: PartitionId) -> Option<(u64, Arriving)> {
        self.lock().arriving.remove(&partition).map(|(_, arriving)| arriving)
    }

    pub(super) fn keep_arriving(&self, now: Moment, partition: PartitionId, arriving: (u64, Arriving)) {
        let mut kept = self.lock();
        if kept.arriving.len() < KEPT_MAX {
            kept.arriving.insert(partition, (now + KEPT_FOR, arriving));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.0.lock()
    }
}

impl Replication {
    /// Tells a sender which rows this node has.
    pub(in super::super) async fn held_rows(&self, partition: PartitionId) -> HeldRows {
        let replica = self.replica(partition);
        let applied = task::spawn_blocking(move || Some(replica?.rows_for_changes()?.0)).await.ok().flatten();
        let kept = self.shared.kept_copies.lock();
        let arriving = kept.arriving.get(&partition).map(|(_, arriving)| arriving);
        HeldRows { applied, interrupted: arriving.and_then(|(id, it)| Some((*id, it.last_key()?.to_vec()))) }
    }

    pub(in super::super) fn expire_kept_copies(&self, now: Moment) {
        let mut kept = self.shared.kept_copies.lock();
        kept.leaving.retain(|_, (until, _)| now < *until);
        kept.arriving.retain(|_, (until, _)| now < *until);
        // The next copy may wait for its turn.
        kept.holds.retain(|Handover { partition, to, .. }, (until, (fence, _))| {
            now < *until
                || self.replica(*partition).is_some_and(|replica| replica.must_send_snapshot(fence, to))
        });
    }
}
