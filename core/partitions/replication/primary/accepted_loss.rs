//! An operator gives up the missing members of a partition.
//!
//! ```text
//!  lost      fewer than S members can answer a new primary   continues with the newest remaining log
//!  stalled   fewer than W members are left for a write       continues with the primary's log, which has every write
//! ```

use super::{Effect, LossNotAccepted, Phase, Primary, SealProgress};
use crate::ids::NodeName;
use crate::partitions::replication::log::Payload;

impl<E: Payload> Primary<E> {
    /// An operator accepts the loss of the partition. From the next epoch on, the replica set consists of the remaining
    /// data of its members only. This epoch is released immediately, so that later answers cannot change the set.
    ///
    /// # Errors
    /// The loss cannot be accepted. Nothing changed.
    pub fn handle_loss_accepted(
        &mut self,
        alive: impl Fn(&NodeName) -> bool,
    ) -> Result<(SealProgress, Vec<Effect<E>>), LossNotAccepted> {
        let remains = self.check_loss(alive)?;
        Ok((remains, self.release_now()))
    }

    /// Returns what would remain if an operator accepted the loss now.
    ///
    /// # Errors
    /// The partition is neither lost nor stalled, or a replica that is alive has not answered yet.
    pub fn check_loss(&self, alive: impl Fn(&NodeName) -> bool) -> Result<SealProgress, LossNotAccepted> {
        match self.phase {
            _ if self.record.is_unopened() => Err(LossNotAccepted::NotSealing),
            Phase::Sealing => {
                let progress = self.seal_progress();
                progress.check_lost(alive).map(|()| progress)
            }
            Phase::Opening | Phase::Serving => self.check_stalled(alive),
            Phase::Adopting | Phase::Releasing | Phase::Released | Phase::Deposed => {
                Err(LossNotAccepted::NotSealing)
            }
        }
    }

    /// A member that has lost its store counts as present, because the primary restores it.
    fn check_stalled(&self, alive: impl Fn(&NodeName) -> bool) -> Result<SealProgress, LossNotAccepted> {
        let (own, last, needed) = (self.own.id(), self.own.last(), self.record.write_quorum());
        let (present, awaited): (Vec<_>, Vec<_>) = self
            .record
            .members
            .iter()
            .cloned()
            .partition(|member| member.node == own.node || alive(&member.node));
        if present.len() >= needed {
            return Err(LossNotAccepted::NotSealing);
        }
        // This replica takes the place of those that acknowledged the entries, so it must keep them as well as they did.
        if self.own.acknowledged_index() < self.quorum_index.max(self.opening_sequence) {
            return Err(LossNotAccepted::NotAnswered(vec![own.clone()]));
        }
        let complete = present.iter().filter(|member| self.acked_by(member) == Some(last.sequence));
        let survivors = std::iter::once(own).chain(complete).map(|replica| (replica.clone(), last)).collect();
        Ok(SealProgress { needed, sealed: present.len(), awaited, lost: Vec::new(), survivors })
    }
}
