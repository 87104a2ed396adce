//! The primary's part of an accepted loss, in which an operator abandons the missing members of a partition.
//!
//! ```text
//!  lost      fewer than S members can answer a new primary   continues with the newest log, of a member or not
//!  stalled   fewer than W members are left for a write       continues with the primary's log, which has every write
//! ```

use super::{Action, Phase, Primary};
use crate::cluster::replication::replica_set::{LossNotAccepted, SealProgress};
use crate::ids::{NodeName, StoreId};
use crate::mark;
use crate::partitions::replication::log::Payload;
use crate::partitions::replication::{LogPosition, ReplicaId};
use crate::time::MonotonicTime;

impl<E: Payload> Primary<E> {
    /// These nodes may have a replica, even if it is neither wanted nor a member. A primary that is still sealing seals them
    /// too, so that an accepted loss can continue from them.
    pub fn handle_holders(&mut self, now: MonotonicTime, holders: Vec<NodeName>) -> Vec<Action<E>> {
        let mut actions = Vec::new();
        if self.phase == Phase::Sealing {
            self.holders = holders;
            self.update_peers();
            self.send_seal_requests(now, &mut actions);
        }
        actions
    }

    /// An operator accepts the loss of the partition. From the next epoch on, the replica set consists of the best
    /// remaining replicas. This epoch is released immediately, so that later responses cannot change the set.
    ///
    /// # Errors
    /// The loss cannot be accepted. Nothing changed.
    pub fn handle_loss_accepted(
        &mut self,
        alive: impl Fn(&NodeName) -> bool,
    ) -> Result<(SealProgress, Vec<Action<E>>), LossNotAccepted> {
        let remains = self.check_loss(alive)?;
        mark!("primary: an operator accepted a loss");
        Ok((remains, self.release_now()))
    }

    /// Returns what would remain if an operator accepted the loss now.
    ///
    /// # Errors
    ///
    /// The partition is neither lost nor stalled, or a replica that is alive has not responded yet.
    pub fn check_loss(&self, alive: impl Fn(&NodeName) -> bool) -> Result<SealProgress, LossNotAccepted> {
        match self.phase {
            _ if self.record.is_unopened() => Err(LossNotAccepted::NotSealing),
            Phase::Sealing => {
                let mut progress = self.seal_progress();
                progress.check_lost(&alive)?;
                self.add_uncounted(&mut progress, alive)?;
                Ok(progress)
            }
            Phase::Opening | Phase::Serving => self.check_stalled(alive),
            Phase::Adopting | Phase::Releasing | Phase::Released | Phase::Deposed => {
                Err(LossNotAccepted::NotSealing)
            }
        }
    }

    /// Adds the replicas that are not members to the survivors, once all that can respond have done so.
    fn add_uncounted(
        &self,
        progress: &mut SealProgress,
        alive: impl Fn(&NodeName) -> bool,
    ) -> Result<(), LossNotAccepted> {
        let mut found = vec![(self.own.id().clone(), self.own.last())];
        let mut silent = Vec::new();
        if !self.own.is_written(self.own_seal_write) {
            silent.push(self.own.id().clone());
        }
        for peer in self.peers.iter().filter(|peer| alive(&peer.node)) {
            match &peer.id {
                Some(id) if peer.sealed => found.push((id.clone(), peer.last)),
                // The store id is unknown until the replica responds.
                _ => silent.push(ReplicaId { node: peer.node.clone(), life: StoreId(0) }),
            }
        }

        if !silent.is_empty() {
            return Err(LossNotAccepted::NotAnswered(silent));
        }

        found.retain(|(id, last)| {
            *last > LogPosition::ZERO && progress.survivors.iter().all(|(known, _)| known != id)
        });
        progress.survivors.append(&mut found);
        Ok(())
    }

    /// A member that has lost its store counts as present, because the primary restores it.
    fn check_stalled(&self, alive: impl Fn(&NodeName) -> bool) -> Result<SealProgress, LossNotAccepted> {
        let own = self.own.id();
        let last = self.own.last();
        let needed = self.record.write_quorum();
        let (present, awaited): (Vec<_>, Vec<_>) = self
            .record
            .members
            .iter()
            .cloned()
            .partition(|member| member.node == own.node || alive(&member.node));
        if present.len() >= needed {
            return Err(LossNotAccepted::NotSealing);
        }
        // This replica takes the place of those that acknowledged the entries, so it must store the entries as durably
        // as they did.
        if self.own.acknowledged_index() < self.quorum_index.max(self.opening_sequence) {
            return Err(LossNotAccepted::NotAnswered(vec![own.clone()]));
        }
        let complete = present.iter().filter(|member| self.acked_by(member) == Some(last.sequence));
        let survivors = std::iter::once(own).chain(complete).map(|replica| (replica.clone(), last)).collect();
        Ok(SealProgress { needed, sealed: present.len(), awaited, lost: Vec::new(), survivors })
    }
}
