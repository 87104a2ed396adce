//! Keeps interrupted table transfers on both sides, so that the next transfer can resume them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::InterruptedCopy;
use tumen_core::time::MonotonicTime;

use crate::replication::replica_table::ReplicaTable;
use crate::replication::state_parts::StateParts;
use crate::table::{Arriving, Hold, Rows};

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

/// The rows that have arrived of one copy.
pub(super) struct PartialCopy {
    pub(super) id: u64,
    pub(super) arriving: Arriving,
}

#[derive(Default)]
struct Kept {
    leaving: SortedMap<Handover, Expiring<Leaving>>,
    arriving: SortedMap<PartitionId, Expiring<PartialCopy>>,
    holds: SortedMap<Handover, KeptHold>,
}

struct Expiring<T> {
    until: MonotonicTime,
    copy: T,
}

/// The hold of a copy that has arrived.
struct KeptHold {
    until: MonotonicTime,
    fence: Fence,
    _hold: Arc<Hold>,
}

impl KeptCopies {
    pub(super) fn take_leaving(&self, handover: &Handover) -> Option<Leaving> {
        self.0.lock().leaving.remove(handover).map(|kept| kept.copy)
    }

    pub(super) fn handle_sent(
        &self,
        now: MonotonicTime,
        handover: &Handover,
        leaving: Leaving,
        has_arrived: bool,
    ) {
        let mut kept = self.0.lock();
        kept.holds.remove(handover);
        if has_arrived {
            kept.holds.insert(
                handover.clone(),
                KeptHold { until: now + HELD_FOR, fence: leaving.fence, _hold: leaving.hold },
            );
        } else if kept.leaving.len() < KEPT_MAX {
            kept.leaving.insert(handover.clone(), Expiring { until: now + KEPT_FOR, copy: leaving });
        }
    }

    pub(super) fn take_arriving(&self, partition: PartitionId) -> Option<PartialCopy> {
        self.0.lock().arriving.remove(&partition).map(|kept| kept.copy)
    }

    pub(super) fn keep_arriving(&self, now: MonotonicTime, partition: PartitionId, copy: PartialCopy) {
        let mut kept = self.0.lock();
        if kept.arriving.len() < KEPT_MAX {
            kept.arriving.insert(partition, Expiring { until: now + KEPT_FOR, copy });
        }
    }

    pub(in super::super) fn expire(&self, replicas: &ReplicaTable, now: MonotonicTime) {
        let mut kept = self.0.lock();
        kept.leaving.retain(|_, it| now < it.until);
        kept.arriving.retain(|_, it| now < it.until);
        // The next copy may wait for its turn.
        kept.holds.retain(|Handover { partition, to, .. }, KeptHold { until, fence, .. }| {
            now < *until
                || replicas.get(*partition).is_some_and(|replica| replica.must_send_snapshot(fence, to))
        });
    }

    /// The copy that a sender may continue.
    pub(super) fn interrupted(&self, partition: PartitionId) -> Option<InterruptedCopy> {
        let kept = self.0.lock();
        let copy = &kept.arriving.get(&partition)?.copy;
        Some(InterruptedCopy { id: copy.id, last_key: copy.arriving.last_key()?.to_vec() })
    }
}
