//! A primary that is short of replicas: its floor, its renewal after a power cut, and an accepted loss.

use tumen_core::ids::{Epoch, NodeName};
use tumen_core::partitions::replication::{LossNotAccepted, SealProgress};
use tumen_core::time::Moment;

use super::{LocalReplica, ReplicaActions, Role};

impl LocalReplica {
    /// Sets the floor of the write quorum, also for later epochs.
    pub(crate) fn set_floor(&self, floor: u32) {
        let mut inner = self.lock();
        inner.config.floor = floor;
        if let Role::Primary(primary) = &mut inner.role {
            primary.logic.set_floor(floor);
        }
    }

    /// Returns whether this primary is about to open from what the disks kept.
    pub(crate) fn is_renewing(&self) -> bool {
        matches!(&self.lock().role, Role::Primary(primary) if primary.logic.is_renewing())
    }

    /// Seals the replicas on these nodes too, if this primary is still sealing.
    pub(crate) fn handle_holders(&self, now: Moment, holders: Vec<NodeName>, out: &mut ReplicaActions) {
        self.tell_primary(out, |logic| logic.handle_holders(now, holders));
    }

    /// Returns what [`Self::accept_loss`] would, and changes nothing.
    pub(crate) fn check_loss(
        &self,
        alive: impl Fn(&NodeName) -> bool,
    ) -> Result<SealProgress, LossNotAccepted> {
        self.lock_primary().ok_or(LossNotAccepted::NotSealing)?.logic.check_loss(alive)
    }

    /// Releases the epoch if the partition is lost or stalled, and returns the surviving replicas.
    pub(crate) fn accept_loss(
        &self,
        epoch: Epoch,
        alive: impl Fn(&NodeName) -> bool,
        out: &mut ReplicaActions,
    ) -> Result<SealProgress, LossNotAccepted> {
        self.with(out, |inner, effects, _| {
            let Role::Primary(primary) = &mut inner.role else { return Err(LossNotAccepted::NotSealing) };
            if primary.logic.fence().epoch != epoch {
                return Err(LossNotAccepted::NotSealing);
            }
            let (survivors, more) = primary.logic.handle_loss_accepted(alive)?;
            effects.extend(more);
            Ok(survivors)
        })
    }
}
