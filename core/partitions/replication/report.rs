//! How a primary describes its partition, for display.

use super::log::Payload;
use super::{
    CopyReport, CopyState, LogPosition, PartitionState, Phase, Primary, PrimaryReport, ReplicaId,
    SealProgress,
};
use crate::ids::NodeName;

impl<E: Payload> Primary<E> {
    /// Report about the partition, assuming that only the nodes in `alive` can respond.
    pub fn report(&self, alive: impl Fn(&NodeName) -> bool) -> PrimaryReport {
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
            Phase::Sealing if progress.is_lost(&alive) => PartitionState::Lost,
            // With enough members present, the primary drops the missing members and opens.
            Phase::Opening if present < self.lowest_write_quorum() => PartitionState::Stalled,
            Phase::Sealing | Phase::Adopting | Phase::Opening => PartitionState::Opening,
            Phase::Serving if answered < write_quorum => PartitionState::Stalled,
            Phase::Serving => PartitionState::Serving,
            Phase::Releasing | Phase::Released | Phase::Deposed => PartitionState::Releasing,
        };
        PrimaryReport { state, record: record.clone(), write_quorum, seal_quorum, copies }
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
