//! How far a new primary is in sealing its replica set, and whether an operator may accept a loss.

use serde::{Deserialize, Serialize};

use super::ReplicaId;
use crate::ids::{LogPosition, NodeName};

/// Members that delay the opening of a partition, and the remaining data of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealProgress {
    /// Seal quorum S: number of members that must have sealed the new epoch. For a stalled partition, the write quorum.
    pub needed: usize,
    /// Number of members that have sealed it.
    pub sealed: usize,
    /// Members that have not responded. Their nodes may still have the data.
    pub awaited: Vec<ReplicaId>,
    /// Members whose stores are lost, because their nodes responded with other store ids.
    pub lost: Vec<ReplicaId>,
    /// Remaining data of the members, each as its present replica with its last entry. This includes members that
    /// sealed the epoch, and replicas that continue the data of a member whose store id has changed. For an accepted
    /// loss it also includes the replicas that are no members.
    pub survivors: Vec<(ReplicaId, LogPosition)>,
}

/// Reason why an operator cannot accept a loss. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum LossNotAccepted {
    /// The partition has a write quorum, is about to open, or is being released.
    #[error("the partition is not lost: enough of its replicas answered")]
    NotSealing,
    /// Enough members may still respond.
    #[error("the partition is not lost: enough of its replicas are present, or may still answer: {}", list(.0))]
    MayAnswer(Vec<ReplicaId>),
    /// The partition is lost, but a node that is alive has not reported its data yet.
    #[error("these replicas are present but have not answered yet, wait for them: {}", list(.0))]
    NotAnswered(Vec<ReplicaId>),
}

fn list(replicas: &[ReplicaId]) -> String {
    replicas.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

impl SealProgress {
    /// True if the partition cannot open without a node that is not `alive`. It is then displayed as lost. It never
    /// starts empty without an operator's decision.
    pub fn is_lost(&self, alive: impl Fn(&NodeName) -> bool) -> bool {
        let coming = self.awaited.iter().filter(|replica| alive(&replica.node)).count();
        self.sealed + coming < self.needed
    }

    /// Checks that an operator may accept the loss: the partition is lost, and every node that is alive has reported
    /// its data.
    ///
    /// # Errors
    /// The partition is not lost, or a node that is alive has not answered yet.
    pub fn check_lost(&self, alive: impl Fn(&NodeName) -> bool) -> Result<(), LossNotAccepted> {
        let coming: Vec<ReplicaId> =
            self.awaited.iter().filter(|replica| alive(&replica.node)).cloned().collect();
        if !self.is_lost(&alive) {
            return Err(LossNotAccepted::MayAnswer(coming));
        }
        if coming.is_empty() { Ok(()) } else { Err(LossNotAccepted::NotAnswered(coming)) }
    }

    /// The newest last entry of all survivors.
    pub fn newest_entry(&self) -> LogPosition {
        self.survivors.iter().map(|(_, last)| *last).max().unwrap_or(LogPosition::ZERO)
    }

    /// Replicas with which the partition continues after an accepted loss, sorted: those with the newest last entry.
    /// They all have the same log, so the next primary loses nothing more, whichever of them it seals. The other
    /// replicas join later and catch up.
    pub fn best_survivors(&self) -> Vec<ReplicaId> {
        let newest = self.newest_entry();
        let is_newest = |(_, last): &&(ReplicaId, LogPosition)| *last == newest;
        let mut best: Vec<ReplicaId> =
            self.survivors.iter().filter(is_newest).map(|(replica, _)| replica.clone()).collect();
        best.sort();
        best
    }
}
