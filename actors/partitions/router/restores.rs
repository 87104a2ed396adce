//! The receiver's part in backups and restores.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tokio::sync::Semaphore;
use tumen_core::backup::{self, KeyOrder};
use tumen_core::cluster::backup::restore;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::{Epoch, GroupId};

use crate::calls::delivery::Delivery;
use crate::codec;
use crate::partitions::worker_table::WorkerSlot;
use crate::replication::EpochReleaser;
use crate::restore_pause::RestorePause;

/// Handles [`restore::UNREGISTERED`].
pub(super) fn list_unregistered(slot: &WorkerSlot) -> Reply {
    if !slot.has_started() {
        return Err(CallError::NotReady);
    }
    Ok(codec::encode(&slot.log().map(|log| log.cluster_kinds().unregistered()).unwrap_or_default()))
}

/// Handles the requests that backups and restores send to a partition.
pub(super) struct BackupRequests {
    /// Set when the node starts.
    epoch_releaser: OnceLock<EpochReleaser>,
    /// One for each partition that copies its state for a backup. More would only take threads from the application.
    copy_turns: Arc<Semaphore>,
    restore_pause: RestorePause,
}

impl BackupRequests {
    pub(super) fn new(restore_pause: RestorePause) -> Self {
        Self { epoch_releaser: OnceLock::new(), copy_turns: Arc::new(Semaphore::new(1)), restore_pause }
    }

    /// Sets the function that releases an epoch. Called once the node has started.
    pub(super) fn set_epoch_releaser(&self, releaser: EpochReleaser) {
        self.epoch_releaser.get_or_init(|| releaser);
    }

    /// Handles the requests of [`backup`].
    pub(super) fn serve(&self, slot: &WorkerSlot, delivery: Delivery) {
        let malformed =
            || CallError::Rejected("the request of a backup is malformed; nothing changed".into());
        let body = delivery.body.clone();
        if delivery.message == backup::RENEW {
            let epoch = codec::decode(&body, body.len()).map_err(|_| malformed());
            return delivery.reply(epoch.and_then(|epoch| self.renew_epoch(slot, epoch)));
        }

        let Some(log) = slot.log() else { return delivery.reply(Err(CallError::NotReady)) };
        if delivery.message == backup::CONSISTENT_SNAPSHOT {
            let Ok((id, step)) = codec::decode(&body, body.len()) else {
                return delivery.reply(Err(malformed()));
            };
            let partition = slot.fence().partition;
            // Only user partitions take turns. A directory is small, and the name tables wait for it.
            let turns = (partition.group == GroupId::Users).then(|| Arc::clone(&self.copy_turns));
            return slot.consistent_snapshots.handle(log, partition, turns, id, step, delivery);
        }

        match codec::decode(&body, body.len()) {
            Ok(KeyOrder::Clear(id)) if !self.restore_pause.is_writing(id) => {
                delivery.reply(Err(CallError::NotReady));
            }
            Ok(order) => log.change_keys(&order, delivery),
            Err(_) => delivery.reply(Err(malformed())),
        }
    }

    /// Gives the partition a new epoch. The next primary gets the fencing token of a new snapshot, and starts its
    /// workers as it would after a crash.
    fn renew_epoch(&self, slot: &WorkerSlot, previous: Epoch) -> Reply {
        let Fence { partition, epoch, .. } = slot.fence();
        if epoch > previous {
            return Ok(Bytes::new());
        }
        if let Some(release) = self.epoch_releaser.get() {
            release(partition, epoch);
        }
        Err(CallError::NotReady)
    }

    /// Handles a [`restore::Confirm`].
    pub(super) fn confirm_restore(&self, slot: &WorkerSlot, body: &[u8]) -> Reply {
        let restore::Confirm { version, epoch, sequence } =
            codec::decode_body(body).map_err(|err| CallError::Rejected(err.to_string().into()))?;
        let pause = &self.restore_pause;
        if !pause.has_version(version) || !slot.has_started() {
            return Err(CallError::NotReady);
        }
        let id =
            pause.restore().filter(|restore| restore.stage == restore::Stage::Data).map(|restore| restore.id);
        // A pause of effects gets a mark too, because a later primary may not have received the pause yet.
        let id = id.max(pause.effects_hold());
        let sequence = if epoch == slot.fence().epoch { sequence } else { 0 };
        let is_confirmed = slot.log().map_or(Ok(true), |log| log.confirm_restore(id, sequence))?;
        is_confirmed
            .then(|| Bytes::copy_from_slice(&slot.fence().epoch.0.to_le_bytes()))
            .ok_or(CallError::NotReady)
    }
}
