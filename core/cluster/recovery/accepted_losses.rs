//! Records the parts of logs that operators have abandoned in accepted losses. A replica that returns with such entries
//! is quarantined.
//!
//! ```text
//!  log of the survivors   ── 4.17 ─────────────── 6.18 ──▶      kept: 4.17, epoch: 6
//!  log that returns       ── 4.17 ── 4.18 ── 5.19               ends in between, so it has entries that were given up
//! ```
//!
//! Each snapshot records the losses. So a node that knows an epoch also knows the losses before it.

use crate::ids::{Epoch, LogPosition, PartitionId};

/// Maximum number of recorded losses, which take about 15 bytes each. The oldest is forgotten first.
pub(crate) const LOSSES_MAX: usize = 4096;

/// The accepted losses of a cluster, the newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AcceptedLosses(pub(crate) Vec<Loss>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Loss {
    pub(crate) partition: PartitionId,
    /// The last entry of the survivors.
    pub(crate) kept: LogPosition,
    /// The first epoch after the loss.
    pub(crate) epoch: Epoch,
}

/// An abandoned part of a log. A later part compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch {
    /// The first epoch after the loss.
    pub ended_by: Epoch,
    /// Sequence number of the last entry before it.
    pub after: u64,
}

impl AcceptedLosses {
    /// A partition continues in `epoch` with a log whose last entry is `kept`.
    pub fn add(&mut self, partition: PartitionId, kept: LogPosition, epoch: Epoch) {
        // An older version quarantines nothing, so its replica can bring the entries of an earlier loss back.
        self.0.retain(|loss| !loss.covers(partition, kept));
        // The primary of a stalled partition has the newest entry of all.
        if kept.epoch.next() < epoch {
            self.0.push(Loss { partition, kept, epoch });
        }
        self.0.drain(..self.0.len().saturating_sub(LOSSES_MAX));
    }

    /// The partition of each loss.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.0.iter().map(|loss| loss.partition)
    }

    /// The first epoch after a partition's last loss. Zero if it has had none.
    pub fn last_of(&self, partition: PartitionId) -> Epoch {
        self.0.iter().rfind(|loss| loss.partition == partition).map_or(Epoch::ZERO, |loss| loss.epoch)
    }

    /// The losses of one partition.
    #[must_use]
    pub fn of(&self, partition: PartitionId) -> Self {
        Self(self.0.iter().filter(|loss| loss.partition == partition).copied().collect())
    }

    /// The branch of an entry in a log that has reached `epoch`. `None` if the entry was not abandoned.
    pub fn branch_of(&self, partition: PartitionId, epoch: Epoch, sequence: u64) -> Option<Branch> {
        let mut later = self.0.iter().filter(|loss| loss.partition == partition && loss.epoch > epoch);
        let loss = later.find(|loss| sequence > loss.kept.sequence)?;
        Some(Branch { ended_by: loss.epoch, after: loss.kept.sequence })
    }

    /// Returns whether a log whose last entry is `last` has entries that were abandoned.
    pub fn has_abandoned(&self, partition: PartitionId, last: LogPosition) -> bool {
        self.0.iter().any(|loss| loss.covers(partition, last))
    }
}

impl Loss {
    fn covers(&self, partition: PartitionId, position: LogPosition) -> bool {
        self.partition == partition && position > self.kept && position.epoch < self.epoch
    }
}
