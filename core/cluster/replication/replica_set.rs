//! Replica set of a partition: the committed list of replicas that count for quorums. The partition's primary changes
//! it one step at a time.
//!
//! ```text
//!  revision   0        1        2          3             4
//!  members    ∅ ────▶ {A} ──▶ {A B} ──▶ {A B C} ─swap─▶ {A B D}
//!  high       0        1        2          3             3          W = max(⌊M/2⌋+1, ⌈high/2⌉)   S = M − W + 1
//! ```

mod report;
mod seal_progress;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::report::{CopyReport, CopyState, PartitionState, PrimaryReport};
pub use self::seal_progress::{LossNotAccepted, SealProgress};
use super::quorum_floor::{GroupFloor, REDUNDANT_SIZE, SizeRule};
use crate::ids::{Epoch, NodeName, Revision, StoreId};

/// One replica of a partition: a node, together with the id of the data that the node stores.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId {
    /// The node that stores the replica.
    pub node: NodeName,
    /// The store id, which changes whenever the stored data may have been lost.
    pub life: StoreId,
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.node, self.life)
    }
}

/// Committed replica set of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// Epoch of the primary.
    pub epoch: Epoch,
    /// Revision in this epoch. It rises by one with each change.
    pub revision: Revision,
    /// Members of the replica set, sorted. Empty: the partition was never opened, and no entry was ever acknowledged.
    pub members: Vec<ReplicaId>,
    /// Largest number of members so far. Only an operator or a planned departure of a node lowers it.
    pub high: u32,
}

/// One change of the replica set. The epoch's primary requests it. It takes effect if epoch and revision are still
/// those that the primary knew.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Adds a replica. The first one opens the partition.
    Add(ReplicaId),
    /// Removes a replica. The wanted number of replicas stays the same.
    Drop(ReplicaId),
    /// Replaces the first replica by the second.
    Swap(ReplicaId, ReplicaId),
    /// Removes the replica of a node that leaves as planned. The wanted number of replicas falls by one.
    Retire(ReplicaId),
    /// Updates the store ids of all members.
    ///
    /// The primary requests this if several stores were lost together while it kept running and copied its log to all
    /// of them again. It also does if fewer than S of the previous stores are left, and every member has reported the
    /// bytes that its disk kept. In that case entries that were acknowledged but not yet on disk may be missing.
    Renew(Vec<ReplicaId>),
    /// Lowers `high` towards this number of replicas, which an operator has set. The members stay.
    Lower(u32),
}

/// Reason why a change is invalid. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Illegal {
    /// The replica is already a member, or another store on its node is.
    #[error("{0} is in sync already, or another replica on its node is")]
    Counts(ReplicaId),
    /// A renewal must keep all nodes, and change at least one store id.
    #[error("a renewal has to keep all replicas and change only their store ids")]
    NotTheSame,
    /// The replica to remove is not a member.
    #[error("{0} is not in sync")]
    Stranger(ReplicaId),
    /// Fewer members would be left than must hold a write.
    #[error("only {left} replicas would stay in sync, and {needed} have to hold each write")]
    TooFew {
        /// Number of members that would be left.
        left: usize,
        /// Number of members that must hold a write.
        needed: usize,
    },
    /// The replica set would have more than [`MEMBERS_MAX`] members.
    #[error("{0} replicas exceed the limit")]
    TooMany(usize),
    /// `high` exceeds neither the wanted number of replicas nor the number of members.
    #[error("the write quorum is as low as this number of replicas allows")]
    NotLower,
}

/// Maximum number of members of one partition.
pub const MEMBERS_MAX: usize = 64;

/// Reason why a loss cannot be accepted with these survivors. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoSuchLoss {
    /// Two of the replicas are on the same node.
    #[error("two remaining replicas are on {0}")]
    Twice(NodeName),
    /// There are more than [`MEMBERS_MAX`] survivors.
    #[error("{0} remaining replicas exceed the limit")]
    TooMany(usize),
}

impl Record {
    /// Write quorum W: number of members that must hold an entry before it is acknowledged.
    pub fn write_quorum(&self) -> usize {
        (self.members.len() / 2 + 1).max((self.high as usize).div_ceil(2))
    }

    /// Seal quorum S: number of members that a new primary must seal. Every S members include one that holds each
    /// acknowledged entry.
    pub fn seal_quorum(&self) -> usize {
        (self.members.len() + 1).saturating_sub(self.write_quorum())
    }

    /// The lowest write quorum that dropping missing members can reach. It is never below the seal quorum, so the partition
    /// serves with this many members.
    pub fn lowest_write_quorum(&self, floor: GroupFloor) -> usize {
        let floor = self.write_quorum().min(floor.quorum as usize).min(self.members.len());
        floor.max(self.high.div_ceil(2) as usize)
    }

    /// True if the change to `next` does not lower the write quorum below `floor`.
    pub fn keeps_floor(&self, next: &Self, floor: GroupFloor) -> bool {
        next.write_quorum() >= self.write_quorum().min(floor.quorum as usize)
    }

    /// True if `floor` lets a retirement lower `high`.
    pub fn may_retire(&self, floor: GroupFloor) -> bool {
        floor.size != SizeRule::Keep || self.high != REDUNDANT_SIZE
    }

    /// The write quorums after one member, two members and so on are retired, as far as `floor` allows that.
    pub fn quorums_after_retirements(&self, floor: GroupFloor) -> impl Iterator<Item = usize> {
        let retire = move |record: &Self| {
            let next = record.changed(&Change::Retire(record.members.first()?.clone())).ok()?;
            (record.may_retire(floor) && record.keeps_floor(&next, floor)).then_some(next)
        };
        std::iter::successors(retire(self), retire).map(|record| record.write_quorum())
    }

    /// True if no entry was ever acknowledged in the partition, or an operator accepted the loss of all of them.
    pub const fn is_unopened(&self) -> bool {
        self.members.is_empty()
    }

    /// Store id of the member on this node.
    pub fn life_on(&self, node: &NodeName) -> Option<StoreId> {
        self.members.iter().find(|replica| replica.node == *node).map(|replica| replica.life)
    }

    /// True if this replica is a member.
    pub fn contains(&self, replica: &ReplicaId) -> bool {
        self.members.binary_search(replica).is_ok()
    }

    /// Returns the replica set after one change.
    ///
    /// # Errors
    /// The change is invalid, or too few members would be left.
    pub fn changed(&self, change: &Change) -> Result<Self, Illegal> {
        let mut next = self.clone();
        match change {
            Change::Add(replica) => next.add(replica)?,
            Change::Drop(replica) => next.remove(replica)?,
            Change::Swap(old, new) => {
                next.remove(old)?;
                next.add(new)?;
            }
            Change::Retire(replica) => {
                next.remove(replica)?;
                next.high = next.high.saturating_sub(1).max(next.members.len() as u32);
            }
            Change::Renew(replicas) => next.renew(replicas)?,
            Change::Lower(replicas) => next.high = self.lowered_high(*replicas).ok_or(Illegal::NotLower)?,
        }

        let left = next.members.len();
        let needed = next.write_quorum();
        if left < needed {
            return Err(Illegal::TooFew { left, needed });
        }
        if left > MEMBERS_MAX {
            return Err(Illegal::TooMany(left));
        }

        next.high = next.high.max(left as u32);
        next.revision = self.revision.next();
        Ok(next)
    }

    /// Returns the replica set after an operator accepted a loss. The partition continues with the entries of these
    /// replicas, and all other acknowledged entries are lost. Without survivors it starts empty. The epoch rises, so
    /// that no node continues with the previous replica set.
    ///
    /// # Errors
    /// Two survivors are on the same node, or there are more than [`MEMBERS_MAX`].
    pub fn with_loss_accepted(&self, mut survivors: Vec<ReplicaId>) -> Result<Self, NoSuchLoss> {
        survivors.sort();
        if survivors.len() > MEMBERS_MAX {
            return Err(NoSuchLoss::TooMany(survivors.len()));
        }
        if let Some(pair) = survivors.windows(2).find(|pair| pair[0].node == pair[1].node) {
            return Err(NoSuchLoss::Twice(pair[0].node.clone()));
        }
        let high = survivors.len() as u32;
        Ok(Self { epoch: self.epoch.next(), revision: Revision::ZERO, members: survivors, high })
    }

    /// Returns `high` if an operator wants this number of replicas. `None`: it stays the same. It never falls below the
    /// number of members, which are removed one by one.
    pub fn lowered_high(&self, replicas: u32) -> Option<u32> {
        Some(replicas.max(self.members.len() as u32)).filter(|high| *high < self.high)
    }

    /// Returns the replica set for the next primary.
    #[must_use]
    pub fn with_next_epoch(&self) -> Self {
        Self { epoch: self.epoch.next(), revision: Revision::ZERO, ..self.clone() }
    }

    fn renew(&mut self, replicas: &[ReplicaId]) -> Result<(), Illegal> {
        let mut renewed = replicas.to_vec();
        renewed.sort();
        let nodes =
            |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.node.clone()).collect::<Vec<_>>();
        if renewed == self.members || nodes(&renewed) != nodes(&self.members) {
            return Err(Illegal::NotTheSame);
        }
        self.members = renewed;
        Ok(())
    }

    fn add(&mut self, replica: &ReplicaId) -> Result<(), Illegal> {
        if self.life_on(&replica.node).is_some() {
            return Err(Illegal::Counts(replica.clone()));
        }
        let at = self.members.binary_search(replica).err().ok_or_else(|| Illegal::Counts(replica.clone()))?;
        self.members.insert(at, replica.clone());
        Ok(())
    }

    fn remove(&mut self, replica: &ReplicaId) -> Result<(), Illegal> {
        let at = self.members.binary_search(replica).map_err(|_| Illegal::Stranger(replica.clone()))?;
        self.members.remove(at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: &str, store_id: u64) -> ReplicaId {
        ReplicaId { node: NodeName::new(node).unwrap(), life: StoreId(store_id) }
    }

    fn with_members(nodes: &[&str]) -> Record {
        let add = |record: Record, node: &&str| record.changed(&Change::Add(replica(node, 1))).unwrap();
        nodes.iter().fold(Record::default(), add)
    }

    #[test]
    fn quorums_are_those_of_the_design() {
        let quorums = |record: &Record| (record.write_quorum(), record.seal_quorum());
        assert_eq!(quorums(&with_members(&["a"])), (1, 1));
        assert_eq!(quorums(&with_members(&["a", "b"])), (2, 1));
        assert_eq!(quorums(&with_members(&["a", "b", "c"])), (2, 2));
        assert_eq!(quorums(&with_members(&["a", "b", "c", "d"])), (3, 2));
        assert_eq!(quorums(&with_members(&["a", "b", "c", "d", "e"])), (3, 3));
    }

    #[test]
    fn every_write_quorum_meets_every_seal_quorum_and_is_a_majority_of_the_highest() {
        for high in 0..20_u32 {
            for len in 1..=high {
                let members = (0..len).map(|n| replica(&format!("n{n:02}"), 1)).collect();
                let record = Record { members, high, ..Record::default() };
                let write = record.write_quorum();
                let seal = record.seal_quorum();
                let len = len as usize;
                assert!(write > len || write + seal == len + 1, "{record:?}");
                assert!(2 * write >= high as usize && 2 * write > len);
            }
        }
    }

    #[test]
    fn of_two_one_may_be_dropped_and_of_three_one() {
        let two = with_members(&["a", "b"]).changed(&Change::Drop(replica("b", 1))).unwrap();
        assert_eq!((two.write_quorum(), two.high), (1, 2));
        let three = with_members(&["a", "b", "c"]).changed(&Change::Drop(replica("b", 1))).unwrap();
        assert_eq!((three.write_quorum(), three.seal_quorum()), (2, 1));
        let too_few = Err(Illegal::TooFew { left: 1, needed: 2 });
        assert_eq!(three.changed(&Change::Drop(replica("c", 1))), too_few);
        assert_eq!(
            three
                .changed(&Change::Lower(2))
                .unwrap()
                .changed(&Change::Drop(replica("c", 1)))
                .unwrap()
                .write_quorum(),
            1
        );
        let left = three.changed(&Change::Retire(replica("c", 1))).unwrap();
        assert_eq!((left.high, left.write_quorum()), (2, 1));
    }

    #[test]
    fn a_node_has_one_member_and_a_new_store_id_requires_a_replacement() {
        let two = with_members(&["a", "b"]);
        assert_eq!(two.changed(&Change::Add(replica("b", 2))), Err(Illegal::Counts(replica("b", 2))));
        assert_eq!(two.changed(&Change::Drop(replica("b", 2))), Err(Illegal::Stranger(replica("b", 2))));
        let swapped = two.changed(&Change::Swap(replica("b", 1), replica("b", 2))).unwrap();
        assert_eq!(swapped.members, [replica("a", 1), replica("b", 2)]);
        assert_eq!(two.changed(&Change::Renew(vec![replica("a", 2)])), Err(Illegal::NotTheSame));
        let renewed = two.changed(&Change::Renew(vec![replica("b", 2), replica("a", 1)])).unwrap();
        assert_eq!((&renewed.members, renewed.revision), (&swapped.members, two.revision.next()));
    }

    #[test]
    fn an_accepted_loss_is_a_later_epoch_with_the_survivors() {
        let lost = with_members(&["a", "b", "c"]).with_loss_accepted(vec![replica("c", 1)]).unwrap();
        assert_eq!((lost.epoch, lost.high, lost.write_quorum()), (Epoch(1), 1, 1));
        assert!(lost.with_loss_accepted(Vec::new()).unwrap().is_unopened());
        let twice = vec![replica("c", 1), replica("c", 2)];
        assert_eq!(lost.with_loss_accepted(twice), Err(NoSuchLoss::Twice(NodeName::new("c").unwrap())));
    }
}
