//! The rules of replication, each broken on its own from outside of the state machine.
//!
//! The state machine itself has no switches. A mutant changes its input or output, so that it behaves like an
//! implementation without the rule.

use tumen_core::ids::{Epoch, StoreId};
use tumen_core::partitions::replication::wire::{Reply, Request};
use tumen_core::partitions::replication::{LogPosition, Phase, Primary, Record};

use super::world::{Node, Register, Value, index_of, replica_id};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// The unchanged state machine.
    None,
    /// A restarted replica that lost its memory keeps its store id, in seals and acknowledgements.
    KeepsItsStoreIdWithoutItsBytes,
    /// A new epoch is committed while the previous primary may still reply under its lease.
    PromotesOverALease,
    /// The new primary adopts the longest log, whatever the epoch of its last entry.
    AdoptsTheLongest,
    /// A primary serves an adopted entry before W members have it.
    ServesWhatItAdopted,
    /// The new primary seals the wanted replicas, even if they never were members.
    SealsAmongJoiners,
    /// The voters swap a member before the new primary holds the adopted log.
    SwapsBeforeAdoption,
    /// A frozen primary gets its lease back before the snapshot that replaced it.
    LeaseReturnsFirst,
    /// A new boot serves under its previous epoch.
    ServesUnderItsOldEpoch,
    /// A replica accepts entries with any fence.
    TakesAnyFence,
    /// A replica acknowledges entries before they are on disk, and keeps its store id after a crash.
    AnswersBeforeTheDisk,
    /// The voters retire a replica as soon as its node leaves, even if the others do not hold the log.
    RetiresWhoeverLeaves,
    /// A change of the replica set counts from the time of its request.
    TakesTheChangeForGranted,
    /// No newer epoch follows a released one.
    LeavesReleasesUnanswered,
    /// A primary retires and drops members down to the last.
    HasNoFloor,
    /// An accepted loss continues from members only.
    IgnoresUncounted,
    /// A replica that is no member cuts its log at its commit index when it is sealed.
    CutsWhenSealed,
    /// A replica that returns with given-up entries follows the primary.
    SetsNothingAside,
}

impl Mutant {
    pub fn store_id(self, node: &Node, run: u8) -> StoreId {
        match self {
            Self::KeepsItsStoreIdWithoutItsBytes => node.replica_log().id().life,
            _ => StoreId(run.into()),
        }
    }

    /// Sequence number up to which entries could be read too early.
    pub fn readable(self, primary: &Primary<Value>) -> Option<u64> {
        (self == Self::ServesWhatItAdopted && primary.phase() == Phase::Opening)
            .then(|| primary.own_replica().last().sequence)
    }

    /// The replica set that a new primary takes for the committed one.
    pub fn bend_record(self, register: &Register, nodes: &[Node], wanted: &[u8]) -> Record {
        let mut record = register.record.clone();
        if self == Self::SealsAmongJoiners {
            record.members = wanted.iter().map(|at| nodes[*at as usize].replica_log().id().clone()).collect();
        }
        record
    }

    /// Changes an in-flight request to a replica.
    pub fn bend_request(self, node: &Node, mut request: Request<Value>) -> Request<Value> {
        if self == Self::TakesAnyFence
            && let Request::Append { fence, .. } = &mut request
        {
            *fence = (*fence).max(*node.replica_log().sealed_fence());
        }
        request
    }

    /// Changes an in-flight reply to a primary.
    pub fn bend_reply(self, primary: &Primary<Value>, mut reply: Reply<Value>) -> Reply<Value> {
        match &mut reply {
            Reply::Sealed { last, .. }
                if self == Self::AdoptsTheLongest
                    && last.sequence < primary.own_replica().last().sequence =>
            {
                *last = LogPosition::new(Epoch::ZERO, last.sequence);
            }
            Reply::Acked { fence, .. } if self == Self::TakesAnyFence => *fence = *primary.fence(),
            _ => {}
        }
        reply
    }

    /// The replica set after an unrequested swap of two members, if this mutant makes one.
    pub fn swap(self, register: &Register, nodes: &[Node], (old, new): (u8, u8)) -> Option<Record> {
        let opened = nodes.iter().filter_map(Node::primary).any(|primary| {
            primary.fence().epoch == register.record.epoch && primary.phase() >= Phase::Opening
        });
        if self != Self::SwapsBeforeAdoption || opened {
            return None;
        }
        let old = register.record.members.iter().find(|replica| index_of(&replica.node) == old)?.clone();
        let new = replica_id(new, nodes[new as usize].replica_log().id().life.0);
        let change = tumen_core::partitions::replication::Change::Swap(old, new);
        register.record.changed(&change).ok()
    }
}
