//! State of one partition as its primary knows it, for display.

use serde::{Deserialize, Serialize};

use super::log::Payload;
use super::{LogPosition, Phase, Primary, Record, ReplicaId, SealProgress};
use crate::ids::NodeName;

/// A primary's report about its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// State of the partition.
    pub state: State,
    /// Replica set, as far as the primary knows.
    pub record: Record,
    /// Write quorum W: number of members that must hold a write.
    pub write_quorum: usize,
    /// Seal quorum S: number of members that must answer a new primary.
    pub seal_quorum: usize,
    /// The members of the replica set.
    pub copies: Vec<CopyReport>,
}

/// State of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum State {
    /// The primary waits for other replicas before it serves, and enough of them may still answer.
    Opening,
    /// The partition is served.
    Serving,
    /// The primary has all entries, but no write is acknowledged, because fewer than W members are available.
    Stalled,
    /// The primary releases the partition.
    Releasing,
    /// Fewer members remain than a new primary needs, and no available node can change that.
    Lost,
}

/// One member of the replica set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// Id of the replica.
    pub id: ReplicaId,
    /// State of the replica.
    pub state: CopyState,
    /// Sequence number up to which it certainly has the log. If the partition is not open, the one that it reported.
    pub sequence: Option<u64>,
}

/// State of a member, as far as the primary knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CopyState {
    /// The replica answered.
    Here,
    /// Its node is available, but has not answered yet.
    Awaited,
    /// Its node is not available.
    Away,
    /// Its node answered with another store id, so some or all of its data are lost.
    Gone,
}

impl<E: Payload> Primary<E> {
    /// Report about the partition, if only the nodes in `alive` can answer.
    pub fn report(&self, alive: impl Fn(&NodeName) -> bool) -> Report {
        let record = self.record();
        let progress = self.seal_progress();
        let member_report = |id: &ReplicaId| {
            let is_available = id.node == self.own_replica().id().node || alive(&id.node);
            let state = match () {
                () if progress.lost.contains(id) => CopyState::Gone,
                () if !is_available => CopyState::Away,
                () if progress.awaited.contains(id) => CopyState::Awaited,
                () => CopyState::Here,
            };
            CopyReport { id: id.clone(), state, sequence: self.log_end_of(id, &progress) }
        };
        let copies: Vec<CopyReport> = record.members.iter().map(member_report).collect();

        let answered = copies.iter().filter(|copy| copy.state == CopyState::Here).count();
        let write_quorum = record.write_quorum();
        let seal_quorum = record.seal_quorum();
        let present = copies.iter().filter(|copy| alive(&copy.id.node)).count();
        let state = match self.phase() {
            Phase::Sealing if progress.is_lost(&alive) => State::Lost,
            // With more, the primary drops the missing members and opens.
            Phase::Opening if present < self.lowest_write_quorum() => State::Stalled,
            Phase::Sealing | Phase::Adopting | Phase::Opening => State::Opening,
            Phase::Serving if answered < write_quorum => State::Stalled,
            Phase::Serving => State::Serving,
            Phase::Releasing | Phase::Released | Phase::Deposed => State::Releasing,
        };
        Report { state, record: record.clone(), write_quorum, seal_quorum, copies }
    }

    /// Sequence number up to which a replica has the log, if known.
    fn log_end_of(&self, id: &ReplicaId, progress: &SealProgress) -> Option<u64> {
        if id == self.own_replica().id() {
            return Some(self.own_replica().last().sequence);
        }
        if self.phase() >= Phase::Opening {
            return self.acked_by(id);
        }
        let reported = |(replica, last): &(ReplicaId, LogPosition)| (replica == id).then_some(last.sequence);
        progress.survivors.iter().find_map(reported)
    }
}
