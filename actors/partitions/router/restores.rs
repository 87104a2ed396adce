//! The router's share of backups and restores.

use bytes::Bytes;
use tumen_core::Kind;
use tumen_core::cluster::restore;
use tumen_core::partitions::request::{CallError, Reply};

use super::Router;
use crate::calls::{StateMachine, WorkerFactory};
use crate::codec;
use crate::partitions::worker_table::WorkerSlot;

/// Answers [`restore::UNREGISTERED`].
pub(super) fn list_unregistered(slot: &WorkerSlot) -> Reply {
    if !slot.has_started() {
        return Err(CallError::NotReady);
    }
    Ok(codec::encode(&slot.log().map(|log| log.cluster_kinds().unregistered()).unwrap_or_default()))
}

impl Router {
    /// Creates an empty state of a replicated kind, which belongs to no partition.
    pub fn detached_state(&self, kind: &Kind) -> Option<Box<dyn StateMachine>> {
        match &self.shared.kinds.users.iter().find(|hosted| hosted.name == *kind)?.factory {
            WorkerFactory::Replicated(create) => Some(create()),
            WorkerFactory::Unreplicated(_) => None,
        }
    }

    /// Answers a [`restore::Confirm`].
    pub(super) fn confirm_restore(&self, slot: &WorkerSlot, body: &[u8]) -> Reply {
        let restore::Confirm { version, epoch, sequence } =
            codec::decode_body(body).map_err(|why| CallError::Rejected(why.to_string().into()))?;
        let pause = self.shared.lease_guard.restore_pause();
        if !pause.has_version(version) || !slot.has_started() {
            return Err(CallError::NotReady);
        }
        let id =
            pause.restore().filter(|restore| restore.stage == restore::Stage::Data).map(|restore| restore.id);
        // A hold gets a mark too, because a later primary may not have received it yet.
        let id = id.max(pause.effects_hold());
        let sequence = if epoch == slot.fence().epoch { sequence } else { 0 };
        let is_confirmed = slot.log().map_or(Ok(true), |log| log.confirm_restore(id, sequence))?;
        is_confirmed
            .then(|| Bytes::copy_from_slice(&slot.fence().epoch.0.to_le_bytes()))
            .ok_or(CallError::NotReady)
    }
}
