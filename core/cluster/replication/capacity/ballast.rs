//! Decides the length of a node's *ballast*: a file without data, which keeps a part of the reserve from other programs.
//!
//! Deleted rows leave the disk only when a merge has rewritten the rest of their table. On a nearly full disk, the
//! ballast shrinks to free the space for that merge. All sizes are in bytes.

/// The length is a multiple of this, so that it seldom changes. A node with less data has no ballast.
const STEP: u64 = 1 << 20;
/// Bounds of the margin on top of a merge's space. It exceeds what [`Budget::capacity_for_files`](super::Budget) leaves to
/// the journal.
const MARGIN_MIN: u64 = 3 << 20;
const MARGIN_MAX: u64 = 128 << 20;

/// The figures from which the length of the ballast follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BallastNeeds {
    /// Size of the node's other files.
    pub used: u64,
    /// Size of all replicas' states.
    pub data: u64,
    /// Size of the largest of them.
    pub largest: u64,
    /// Size of the replaced and deleted rows in files.
    pub garbage: u64,
    /// Upper bound of what the next checkpoints write.
    pub unsaved: u64,
}

impl BallastNeeds {
    /// The working space that the node needs to reclaim the space of any deletion.
    pub fn working_capacity(&self) -> u64 {
        self.largest + self.margin()
    }

    /// The length that the ballast should have. `available` is the free space of the node if it had none.
    pub fn wanted_len(&self, available: u64) -> u64 {
        if self.data < STEP {
            return 0;
        }
        // Another program may take any free space, so the ballast releases the space for a merge only when a merge is
        // worthwhile.
        let for_merge = if self.garbage >= self.largest / 16 { self.largest } else { 0 };
        let spare = available.saturating_sub(self.margin() + self.unsaved + for_merge);
        self.working_capacity().next_multiple_of(STEP).min(spare / STEP * STEP)
    }

    fn margin(&self) -> u64 {
        ((self.used + self.largest) / 10).clamp(MARGIN_MIN, MARGIN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::replication::capacity::{DiskUsage, Level};

    #[test]
    fn a_disk_without_a_free_byte_has_capacity_for_the_largest_merge_after_deletions() {
        for data in [2, 30, 400, 100_000].map(|steps| steps * STEP) {
            for largest in [data, data / 4, data / 256] {
                let calm = BallastNeeds { used: data, data, largest, ..BallastNeeds::default() };
                let held = calm.wanted_len(u64::MAX);
                assert!(calm.wanted_len(held) + STEP > largest, "{calm:?}");
                let kept = BallastNeeds { garbage: data / 8, ..calm }.wanted_len(held);
                let usage = DiskUsage { used: data + kept, free: held - kept, ..DiskUsage::default() };
                assert!(usage.budget(Level::Full).capacity_for_files() >= largest, "{calm:?}");
            }
        }
    }

    #[test]
    fn a_node_with_little_data_has_none() {
        let needs = BallastNeeds { used: 9 * STEP, data: 9000, largest: 9000, ..BallastNeeds::default() };
        assert_eq!(needs.wanted_len(u64::MAX), 0);
    }
}
