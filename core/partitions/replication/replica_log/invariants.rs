//! The invariants between the fields of a replica, which must be true after every step and after a restart.
//!
//! ```text
//!  start ≤ state snapshot ≤ commit index ≤ end          on disk ≤ oldest write under way ≤ newest one ≤ end
//! ```

use super::{AckPolicy, ReplicaLog};
use crate::partitions::replication::log::{Payload, ReplicatedEntry};
use crate::self_checks::{Validity, require};

/// The bytes of a longer log are not counted again, because that would slow down each step.
const RECOUNTED_ENTRIES_MAX: usize = 8;

impl<E: Payload> ReplicaLog<E> {
    /// Checks how the fields relate. The cost does not grow with the log.
    ///
    /// # Errors
    /// An invariant doesn't hold.
    pub fn validate(&self) -> Validity {
        self.validate_log()?;
        self.validate_writes()
    }

    fn validate_log(&self) -> Validity {
        let start = self.log.start();
        let snapshot = self.snapshot_position;
        let last = self.log.last();
        let commit_index = self.commit_index;

        require!(
            commit_index <= last.sequence,
            "the commit index {commit_index} is beyond the last entry {last}"
        );
        require!(
            self.log.contains(snapshot),
            "the log from {start} to {last} lacks the state snapshot's {snapshot}"
        );
        require!(
            snapshot.sequence <= commit_index,
            "the state snapshot at {snapshot} is beyond the commit index {commit_index}"
        );

        let committed = self.commit_position();
        require!(
            start <= snapshot && snapshot <= committed && committed <= last,
            "the epochs of the log fall: {start}, {snapshot}, {committed}, {last}"
        );

        if self.log.len() <= RECOUNTED_ENTRIES_MAX {
            let len: usize = self.log.entries().map(ReplicatedEntry::wire_len).sum();
            let counted = self.log.wire_len();
            require!(counted == len, "the log counts {counted} bytes, but its entries have {len}");
        }
        Ok(())
    }

    fn validate_writes(&self) -> Validity {
        let writes = &self.writes;
        let end = self.log.end();
        let issued = writes.last_issued.0;
        let written = writes.last_written.0;
        let under_way = writes.in_flight.len() as u64;

        require!(
            written + under_way == issued,
            "{issued} writes were taken, but {written} are on disk and {under_way} under way"
        );
        require!(self.acks != AckPolicy::WithoutDisk || issued == 0, "a replica without a disk has written");

        // The disk write of a truncated entry must not count for the entry that replaces it (R8).
        let on_disk = writes.on_disk;
        let oldest = writes.in_flight.front().map_or(on_disk, |(_, end)| *end);
        let newest = writes.in_flight.back().map_or(on_disk, |(_, end)| *end);
        require!(
            on_disk <= oldest && oldest <= newest && newest <= end,
            "the log ends at {end}, the disk at {on_disk}, and the writes under way at {oldest} to {newest}"
        );
        require!(writes.collected <= end, "the next write would skip the entries after the log's end {end}");

        require!(
            self.relaxed_after.is_none_or(|after| self.acks == AckPolicy::AfterDisk && after.0 > written),
            "the change to acknowledgements before the disk does not wait for its write"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::ids::{NodeName, PartitionId, StoreId};
    use crate::partitions::replication::ReplicaId;

    #[test]
    fn a_commit_index_beyond_the_log_is_found() {
        let id = ReplicaId { node: NodeName::new("a").unwrap(), life: StoreId(1) };
        let mut replica_log = ReplicaLog::<Bytes>::new(PartitionId::user(0), id, AckPolicy::AfterDisk);
        assert_eq!(replica_log.validate(), Ok(()));

        replica_log.commit_index = 1;
        let broken = replica_log.validate().unwrap_err().to_string();
        assert!(broken.contains("the commit index 1 is beyond the last entry"), "{broken}");
    }
}
