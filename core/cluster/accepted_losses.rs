//! The parts of logs that operators have given up. A replica that returns with such entries is set aside.
//!
//! ```text
//!  log of the survivors   ── 4.17 ─────────────── 6.18 ──▶      kept: 4.17, epoch: 6
//!  log that returns       ── 4.17 ── 4.18 ── 5.19               ends in between, so it has entries that were given up
//! ```
//!
//! Each snapshot lists the losses among the services of its first member, where every version keeps them. So a node that
//! knows an epoch also knows the losses before it.

use super::member::Member;
use super::snapshot::Snapshot;
use crate::ids::{Epoch, GroupId, PartitionId};
use crate::partitions::identity::LogPosition;

/// Prefix of the service by which a snapshot records the losses.
const RECORD_PREFIX: &str = "+losses=";
/// Maximum number of recorded losses, which take about 15 bytes each. The oldest is forgotten first.
pub(super) const LOSSES_MAX: usize = 4096;

/// The accepted losses of a cluster, the newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AcceptedLosses(Vec<Loss>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Loss {
    partition: PartitionId,
    /// The last entry of the survivors.
    kept: LogPosition,
    /// The first epoch after the loss.
    epoch: Epoch,
}

/// A part of a log that was given up. A later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch {
    /// The first epoch after the loss.
    pub ended_by: Epoch,
    /// Sequence number of the last entry before it.
    pub after: u64,
}

impl AcceptedLosses {
    /// Reads the losses that a snapshot records.
    pub fn recorded_in(snapshot: &Snapshot) -> Self {
        let mut services = snapshot.members.iter().flat_map(|member| &member.info.services);
        let record = services.find_map(|service| service.strip_prefix(RECORD_PREFIX));
        Self(record.unwrap_or_default().split(',').filter_map(Loss::decode).collect())
    }

    /// A partition continues in `epoch` with a log that ends at `kept`.
    pub fn add(&mut self, partition: PartitionId, kept: LogPosition, epoch: Epoch) {
        // An older version sets nothing aside, so its replica can bring the entries of an earlier loss back.
        self.0.retain(|loss| !loss.covers(partition, kept));
        // The primary of a stalled partition has the newest entry of all.
        if kept.epoch.next() < epoch {
            self.0.push(Loss { partition, kept, epoch });
        }
        self.0.drain(..self.0.len().saturating_sub(LOSSES_MAX));
    }

    /// Records the losses among the services of the first member, and removes any other record.
    pub fn record_in(&self, members: &mut [Member]) {
        for member in members.iter_mut() {
            member.info.services.retain(|service| !service.starts_with(RECORD_PREFIX));
        }
        if !self.0.is_empty()
            && let Some(first) = members.first_mut()
        {
            let losses: Vec<String> = self.0.iter().map(Loss::encode).collect();
            first.info.services.push(format!("{RECORD_PREFIX}{}", losses.join(",")));
            first.info.services.sort();
        }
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

    /// The branch of an entry in a log that has reached `epoch`. `None`: the entry was not given up.
    pub fn branch_of(&self, partition: PartitionId, epoch: Epoch, sequence: u64) -> Option<Branch> {
        let mut later = self.0.iter().filter(|loss| loss.partition == partition && loss.epoch > epoch);
        let loss = later.find(|loss| sequence > loss.kept.sequence)?;
        Some(Branch { ended_by: loss.epoch, after: loss.kept.sequence })
    }

    /// Returns whether a log that ends at `last` has entries that were given up.
    pub fn gave_up(&self, partition: PartitionId, last: LogPosition) -> bool {
        self.0.iter().any(|loss| loss.covers(partition, last))
    }
}

impl Loss {
    fn covers(&self, partition: PartitionId, position: LogPosition) -> bool {
        self.partition == partition && position > self.kept && position.epoch < self.epoch
    }

    fn encode(&self) -> String {
        let Self { partition, kept, epoch } = self;
        format!(
            "{}:{}:{}:{}:{}",
            partition.group as u8, partition.index, kept.epoch.0, kept.sequence, epoch.0
        )
    }

    fn decode(text: &str) -> Option<Self> {
        let mut numbers = text.split(':');
        let mut next = || numbers.next()?.parse::<u64>().ok();
        let group = if next()? == GroupId::Users as u64 { GroupId::Users } else { GroupId::Names };
        let partition = PartitionId { group, index: next()?.try_into().ok()? };
        let kept = LogPosition::new(Epoch(next()?), next()?);
        Some(Self { partition, kept, epoch: Epoch(next()?) })
    }
}
