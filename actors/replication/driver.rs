//! Performs the actions that a replica produces for an event: sending messages and replies, writing to disk, and
//! releasing epochs. The replica only collects them, so that they run outside its lock.
//!
//! ```text
//!  event ─▶ LocalReplica ─ ReplicaActions ─▶ perform ─┬─▶ store: changes, states
//!                                                     ├─▶ transfer: messages, state snapshots
//!                                                     ├─▶ leader: changes of the in-sync replicas
//!                                                     └─▶ replies, if the lease is still valid
//! ```

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::ids::{Epoch, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::replication::Phase;
use tumen_core::partitions::request::CallError;
use tumen_core::time::MonotonicTime;

use super::leadership::in_sync_updates::InSyncUpdateQueue;
use super::local_node::LocalNode;
use super::perform::Perform;
use super::perform::drive_blocking;
use super::phases::{MODES, PhaseStats, ReplicationStats};
use super::replica::{InMode, LocalReplica, ReplicaActions, SeenPrimary};
use super::replica_table::ReplicaTable;
use super::store::storage::ReplicaStorage;
use super::transfer::StateSender;
use super::transfer::frames::SlottedReply;
use super::transfer::peer_queue::PeerQueues;
use crate::calls::delivery::AttemptOutcome;
use crate::calls::invariant_monitor::InvariantMonitor;

/// Timeout for the leader's response.
const UPDATES_WITHIN: Duration = Duration::from_secs(5);
/// Delay after a replica could not be quarantined.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Requests a change to the counted replicas from the leader. Returns the counted replicas after the change.
pub type InSyncUpdateSender =
    Arc<dyn Fn(Vec<InSyncUpdate>, Duration) -> BoxFuture<'static, Vec<(PartitionId, Record)>> + Send + Sync>;

/// Tells the partition manager to release an epoch under which no worker will serve here.
pub type EpochReleaser = Arc<dyn Fn(PartitionId, Epoch) + Send + Sync>;

/// Passes the actions of replicas to the disk, other nodes, the leader and callers. Also deletes replicas.
pub(super) struct Driver {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    storage: Arc<ReplicaStorage>,
    state_sender: Arc<StateSender>,
    peer_queues: PeerQueues,
    invariant_monitor: InvariantMonitor,
    in_sync_updates: InSyncUpdateQueue,
    epoch_releaser: OnceLock<EpochReleaser>,
    phase_stats: PhaseStats,
}

impl Driver {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        storage: &Arc<ReplicaStorage>,
        state_sender: &Arc<StateSender>,
        peer_queues: PeerQueues,
        invariant_monitor: InvariantMonitor,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            storage: Arc::clone(storage),
            state_sender: Arc::clone(state_sender),
            peer_queues,
            invariant_monitor,
            in_sync_updates: InSyncUpdateQueue::default(),
            epoch_releaser: OnceLock::default(),
            phase_stats: PhaseStats::new(),
        }
    }

    /// `false`: it has one already.
    pub(super) fn set_epoch_releaser(&self, releaser: EpochReleaser) -> bool {
        self.epoch_releaser.set(releaser).is_ok()
    }

    /// Runs a replica's timers. They resend nothing whose response can still arrive.
    pub(super) fn run_replica_timers(
        self: &Arc<Self>,
        now: MonotonicTime,
        replica: &LocalReplica,
        disk_lags: bool,
        out: &mut ReplicaActions,
    ) {
        let can_arrive = |node: &NodeName, awaited| {
            self.peer_queues.can_arrive(self, now, node, replica.partition, awaited)
        };
        replica.handle_timer(now, disk_lags, can_arrive, out);
    }

    /// Sends the collected heartbeats. Call this after the timers of all replicas have run.
    pub(super) fn send_heartbeats(&self) {
        self.peer_queues.send_heartbeats();
    }

    /// This node left its cluster.
    pub(super) fn handle_left(&self) {
        self.delete_all_replicas();
        self.in_sync_updates.handle_left();
    }

    /// Statistics of the current and past replicas, by mode.
    pub(super) fn stats(&self) -> [ReplicationStats; MODES.len()] {
        let mut stats = [ReplicationStats::default(); MODES.len()];
        for replica in self.replicas.all().iter() {
            replica.add_to_stats(&mut stats);
        }
        self.phase_stats.add_to(&mut stats);
        stats
    }

    /// Sends the requested changes of the in-sync replicas of all partitions to the leader.
    pub(super) async fn run_in_sync_updates(self: &Arc<Self>, update_sender: InSyncUpdateSender) {
        loop {
            let updates = self.in_sync_updates.next_batch().await;
            if updates.is_empty() {
                continue;
            }

            for InSyncUpdate { partition, epoch, change, .. } in &updates {
                tracing::debug!(%partition, %epoch, ?change, "requesting a change of the replica set");
            }
            let records = update_sender(updates, UPDATES_WITHIN).await;

            let now = self.local.now();
            for (partition, record) in records {
                let Record { epoch, revision, members, .. } = &record;
                tracing::debug!(%partition, %epoch, %revision, ?members, "replica set committed");
                let Some(replica) = self.replicas.get(partition) else { continue };
                self.drive(&replica, |out| {
                    replica.tell_primary(out, |logic| logic.handle_record(now, record));
                });
            }
        }
    }

    pub(in crate::replication) fn delete_all_replicas(&self) {
        for replica in self.replicas.all().iter() {
            let fence = replica.primary_status().borrow().fence;
            if let Some(fence) = fence {
                replica.step_down(&fence, &mut ReplicaActions::default());
            }
            self.delete_replica(replica.partition);
        }
    }

    /// Deletes a replica from memory and from disk.
    pub(super) fn delete_replica(&self, partition: PartitionId) {
        self.replicas.remove(partition, |replica| {
            let InMode { mode, value: phases } = replica.take_phases();
            self.phase_stats.keep(mode, &phases);
            // Other tasks may still hold the replica. A write of theirs after the deletion would bring it back.
            replica.end_writes();
            if let Some(disk) = self.storage.disk() {
                // This happens under the lock, so no new replica of the partition can be created before it.
                disk.queue_deletion(partition);
            }
        });
    }

    /// Quarantines a replica that has entries whose loss an operator has accepted, and releases its epoch. The next
    /// request finds an empty replica with a new store id.
    fn discard(self: &Arc<Self>, replica: &Arc<LocalReplica>, fence: &Fence) {
        let partition = replica.partition;
        tracing::warn!(
            %partition, epoch = %fence.epoch,
            "replica has entries whose loss was accepted: it is quarantined and starts empty"
        );
        self.set_aside_and_renew(replica, *fence, "its entries were given up in an accepted loss");
    }

    /// Quarantines a primary's replica. Then deletes the replica, and releases the epoch.
    fn set_aside_and_renew(
        self: &Arc<Self>,
        replica: &Arc<LocalReplica>,
        fence: Fence,
        reason: &'static str,
    ) {
        if !self.storage.disk().is_some_and(|disk| disk.is_real()) {
            return self.renew_replica(replica, Some(fence));
        }

        self.drive(replica, |out| replica.step_down(&fence, out));

        let this = Arc::clone(self);
        let replica = Arc::clone(replica);
        self.local.spawn(async move {
            match this.storage.set_aside(&replica, reason).await {
                Ok(_) if replica.sealed_fence() == fence => return this.renew_replica(&replica, Some(fence)),
                // A later primary has taken the replica over, and may count on it.
                Ok(_) => {}
                Err(error) => {
                    tracing::error!(partition = %fence.partition, %error, "replica stays until it can be quarantined");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
            this.release_epoch(fence.partition, fence.epoch);
        });
    }

    /// Deletes a replica, and releases the epoch under which it is primary.
    pub(super) fn renew_replica(&self, replica: &Arc<LocalReplica>, fence: Option<Fence>) {
        let partition = replica.partition;
        fence.iter().for_each(|fence| replica.step_down(fence, &mut ReplicaActions::default()));
        // A new replica may have taken its place during the quarantine, and that replica must stay.
        if self.replicas.get(partition).is_some_and(|present| Arc::ptr_eq(&present, replica)) {
            self.delete_replica(partition);
        }
        fence.iter().for_each(|fence| self.release_epoch(partition, fence.epoch));
    }

    pub(super) fn release_epoch(&self, partition: PartitionId, epoch: Epoch) {
        if let Some(release) = self.epoch_releaser.get() {
            release(partition, epoch);
        }
    }

    /// Retries a release that the manager may have missed, for example because it crashed just then.
    pub(super) fn repeat_release(&self, replica: &LocalReplica) {
        let status = *replica.primary_status().borrow();
        if let (Some(fence), Some(Phase::Released)) = (status.fence, status.phase) {
            self.release_epoch(replica.partition, fence.epoch);
        }
    }
}

impl Perform for Arc<Driver> {
    fn perform(&self, replica: &Arc<LocalReplica>, out: ReplicaActions) {
        let ReplicaActions {
            requests,
            heartbeats,
            state_snapshots,
            in_sync_updates,
            ready_nodes,
            replies,
            are_replies_written,
            committed_waiters,
            disk_write,
            needs_state_write,
            written_replies,
            new_primary,
            prepare_duration,
            past_phases,
            discarded,
        } = out;

        if let Some(disk) = self.storage.disk() {
            disk.queue_requested(replica, disk_write, needs_state_write);
        } else if needs_state_write {
            let this = Arc::clone(self);
            let replica = Arc::clone(replica);
            self.local
                .spawn(async move { drop(drive_blocking(&this, &replica, LocalReplica::check_state).await) });
        }

        if let Some(InMode { mode, value: duration }) = prepare_duration {
            self.phase_stats.record_prepared(mode, duration);
        }
        if let Some(InMode { mode, value: phases }) = past_phases {
            self.phase_stats.keep(mode, &phases);
        }
        if let Some(SeenPrimary { fence, boot }) = new_primary {
            self.invariant_monitor.record_remote_serving(fence, &boot);
        }

        // `ready_nodes` is left out, because `send_entries` writes the journal once for a whole frame.
        let sends_messages = !(requests.is_empty()
            && heartbeats.is_empty()
            && state_snapshots.is_empty()
            && in_sync_updates.is_empty()
            && committed_waiters.is_empty());
        // Replies need no later entries in the journal. They still wait for a write that is in progress, and fail if it
        // fails.
        let replicas = std::slice::from_ref(replica);
        let unwritten = if sends_messages || !are_replies_written { replicas } else { &[] };
        if (sends_messages || !replies.is_empty()) && !self.storage.write_journal_for(replicas, unwritten) {
            for held_reply in replies {
                held_reply.delivery.reply(Err(CallError::Timeout { maybe_applied: held_reply.changed }));
            }
            return;
        }

        // From here on the journal has everything that the messages promise.
        if let Some(fence) = discarded {
            self.discard(replica, &fence);
        }
        for SlottedReply { slot, reply } in written_replies {
            slot.fill(reply);
        }

        for (to, request) in requests {
            self.peer_queues.get_or_start(self, to).send(request);
        }
        for (to, request) in heartbeats {
            self.peer_queues.get_or_start(self, to).gather_heartbeat(request);
        }
        for node in ready_nodes {
            self.peer_queues.get_or_start(self, node).queue_entries(replica);
        }
        for (to, header) in state_snapshots {
            self.state_sender.send_state_snapshot(self, replica, to, header);
        }
        self.in_sync_updates.push(in_sync_updates);

        for waiter in committed_waiters {
            // The receiver may have stopped waiting.
            let _ = waiter.send(());
        }

        if replies.is_empty() {
            return;
        }
        // The values were taken first, and the lease is checked afterwards. All of them were committed while it was
        // valid, so one check is enough, however long sending takes.
        if self.local.may_reply(replica.partition) {
            for held_reply in replies {
                held_reply
                    .delivery
                    .send_outcome(AttemptOutcome::with_position(held_reply.reply, held_reply.depends_on));
            }
        } else {
            for held_reply in replies {
                held_reply.delivery.reply(Err(CallError::Timeout { maybe_applied: held_reply.changed }));
            }
        }
    }
}
