//! State that all parts of replication share, and the effects of an event on a replica.
//!
//! ```text
//!  event ─▶ LocalReplica ─ ReplicaActions ─▶ perform ─┬─▶ store: changes, states
//!                                                     ├─▶ transfer: messages, state snapshots
//!                                                     ├─▶ leader: changes of the in-sync replicas
//!                                                     └─▶ replies, if the lease is still valid
//! ```

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio_util::sync::CancellationToken;
use tumen_core::cluster::control::InSyncUpdate;
use tumen_core::cluster::departures::Departures;
use tumen_core::encoding::Encoding;
use tumen_core::ids::{Epoch, GroupId, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::request::CallError;
use tumen_core::time::Moment;

use super::capacity_guard::CapacityGuard;
use super::comparison::Comparisons;
use super::damage::Repairs;
use super::damage::reports::DamageReports;
use super::leadership::floor::Floors;
use super::leadership::in_sync_updates::InSyncUpdateQueue;
use super::leadership::state::StateError;
use super::peers::Peers;
use super::phases::PhaseStats;
use super::replica::{InMode, LocalReplica, ReplicaActions, SeenPrimary};
use super::replica_table::ReplicaTable;
use super::stalled_disks::StalledDisks;
use super::store::Disk;
use super::transfer::kept::KeptCopies;
use super::transfer::peer_queue::PeerQueues;
use super::transfer::schedule::Transfers;
use crate::calls::ClusterKinds;
use crate::calls::delivery::AttemptOutcome;
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::lease_guard::LeaseGuard;
use crate::task;
use crate::transport::Transport;

/// Asks the leader to change which replicas count. Returns the counted replicas after that.
pub type InSyncUpdateSender =
    Arc<dyn Fn(Vec<InSyncUpdate>, Duration) -> BoxFuture<'static, Vec<(PartitionId, Record)>> + Send + Sync>;

/// Asks the partition manager to release an epoch under which no worker will serve here.
pub type EpochReleaser = Arc<dyn Fn(PartitionId, Epoch) + Send + Sync>;

/// The replicas on this node. Cheap to clone.
#[derive(Clone)]
pub struct Replication {
    pub(super) shared: Arc<Shared>,
}

/// The parts. None of them knows [`Replication`], which passes events to them and performs the effects.
pub(super) struct Shared {
    pub(super) me: NodeName,
    pub(super) clock: Clock,
    pub(super) lease_guard: LeaseGuard,
    pub(super) transport: Transport,
    pub(super) invariant_monitor: InvariantMonitor,
    pub(super) replicas: ReplicaTable,
    pub(super) disk: Option<Arc<Disk>>,
    pub(super) peer_queues: PeerQueues,
    pub(super) peers: Peers,
    /// State snapshots that are being sent or received.
    pub(super) transfers: Transfers,
    pub(super) in_sync_updates: InSyncUpdateQueue,
    pub(super) epoch_releaser: OnceLock<EpochReleaser>,
    /// Nodes that stop or leave on purpose.
    pub(super) departures: RwLock<Departures>,
    pub(super) floors: Mutex<Floors>,
    pub(super) stalled_disks: StalledDisks,
    /// Copies of tables that may resume.
    pub(super) kept_copies: KeptCopies,
    pub(super) capacity: CapacityGuard,
    pub(super) newest_snapshot: arc_swap::ArcSwapOption<tumen_core::cluster::snapshot::Snapshot>,
    pub(super) phase_stats: PhaseStats,
    pub(super) comparisons: Comparisons,
    pub(super) repairs: Repairs,
    pub(super) damage: DamageReports,
    /// True once all replicas on this node were complete, until the cluster continues without the node.
    pub(super) has_caught_up: AtomicBool,
    pub(super) stopping: CancellationToken,
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replication").field("me", &self.shared.me).finish_non_exhaustive()
    }
}

impl Replication {
    pub(super) fn now(&self) -> Moment {
        self.shared.clock.now()
    }

    pub(super) fn replica(&self, partition: PartitionId) -> Option<Arc<LocalReplica>> {
        self.shared.replicas.get(partition)
    }

    pub(super) fn replicas(&self) -> Vec<Arc<LocalReplica>> {
        self.shared.replicas.all()
    }

    pub(super) fn departures(&self) -> RwLockReadGuard<'_, Departures> {
        self.shared.departures.read()
    }

    /// Encoding for states, changes and messages that every member of the newest snapshot can read.
    pub fn encoding(&self) -> Encoding {
        self.shared.replicas.kinds().common_encoding().get()
    }

    /// Returns whether this node hosts a replicated kind.
    pub fn has_replicated_kinds(&self) -> bool {
        !self.shared.replicas.kinds().is_empty()
    }

    /// The kinds of this node's program, peers and cluster.
    pub fn cluster_kinds(&self) -> &ClusterKinds {
        self.shared.replicas.kinds().cluster_kinds()
    }

    /// Carries out the effects of an event on a replica.
    pub(super) fn perform(&self, replica: &Arc<LocalReplica>, out: ReplicaActions) {
        let ReplicaActions {
            requests,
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
        if let Some(disk) = &self.shared.disk {
            if let Some(is_urgent) = disk_write {
                disk.queue_write(replica, is_urgent);
            }
            if needs_state_write {
                disk.queue_state_write(replica);
            }
        }
        if let Some(InMode { mode, value: duration }) = prepare_duration {
            self.shared.phase_stats.record_prepared(mode, duration);
        }
        if let Some(InMode { mode, value: phases }) = past_phases {
            self.shared.phase_stats.keep(mode, &phases);
        }
        if let Some(SeenPrimary { fence, boot }) = new_primary {
            self.shared.invariant_monitor.record_remote_serving(fence, &boot);
        }
        let sends_messages = !(requests.is_empty()
            && state_snapshots.is_empty()
            && in_sync_updates.is_empty()
            && committed_waiters.is_empty());
        // Replies need no later entries in the journal. They still wait for a write that is under way, and fail with it.
        let unwritten = (sends_messages || !are_replies_written).then_some(replica);
        if (sends_messages || !replies.is_empty()) && !self.write_journal(unwritten) {
            for held_reply in replies {
                held_reply.delivery.reply(Err(CallError::Timeout { maybe_applied: held_reply.changed }));
            }
            return;
        }
        if let Some(fence) = discarded {
            self.discard(replica, &fence);
        }
        for (slot, reply) in written_replies {
            slot.fill(reply);
        }
        for (to, request) in requests {
            self.peer_queue(to).send(request);
        }
        for node in ready_nodes {
            self.peer_queue(node).queue_entries(replica);
        }
        for (to, header) in state_snapshots {
            self.send_state_snapshot(replica, to, header);
        }
        self.shared.in_sync_updates.push(in_sync_updates);
        for waiter in committed_waiters {
            // The receiver may have stopped waiting.
            let _ = waiter.send(());
        }
        if replies.is_empty() {
            return;
        }
        // The values were taken first, and the lease is checked afterwards. All of them were committed while it was
        // valid, so one check is enough, however long sending takes.
        if self.may_reply(replica) {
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

    /// Checks the lease before replies leave. Names and children don't make clients rely on this cluster, because a node
    /// that joins another one claims its names again.
    pub(super) fn may_reply(&self, replica: &LocalReplica) -> bool {
        let lease_guard = &self.shared.lease_guard;
        lease_guard.is_open() && (replica.partition.group != GroupId::Users || lease_guard.mark_relied_on())
    }

    /// Runs a task until it ends or the node stops.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        task::spawn(self.shared.stopping.clone().run_until_cancelled_owned(work));
    }

    /// Passes an event to a replica, and carries out its effects once the replica is unlocked.
    pub(super) fn drive(&self, replica: &Arc<LocalReplica>, event: impl FnOnce(&mut ReplicaActions)) {
        let mut out = ReplicaActions::default();
        event(&mut out);
        self.perform(replica, out);
    }

    /// Serialises a replica's state on a blocking thread, because a large one takes long.
    pub(super) async fn serialise_state<T: Send + 'static>(
        &self,
        replica: &Arc<LocalReplica>,
        serialise: impl FnOnce(&LocalReplica, &mut ReplicaActions) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StateError> {
        let moved_replica = Arc::clone(replica);
        let serialising = task::spawn_blocking(move || {
            let mut out = ReplicaActions::default();
            (serialise(&moved_replica, &mut out), out)
        });
        let (state, out) = serialising.await.map_err(|why| StateError::Unwritable(why.to_string()))?;
        self.perform(replica, out);
        state
    }

    /// Deletes a replica from memory and from disk.
    pub(super) fn delete_replica(&self, partition: PartitionId) {
        self.shared.replicas.remove(partition, |replica| {
            let (mode, phases) = replica.take_phases();
            self.shared.phase_stats.keep(mode, &phases);
            replica.end_writes();
            if let Some(disk) = &self.shared.disk {
                // This happens under the lock, so no new replica of the partition can be created before it.
                disk.queue_deletion(partition);
            }
        });
    }

    /// Sets a replica aside that has entries that were given up, and releases its epoch. The next request finds an empty
    /// replica with a new store id.
    fn discard(&self, replica: &Arc<LocalReplica>, fence: &Fence) {
        let partition = replica.partition;
        tracing::warn!(
            %partition, epoch = %fence.epoch,
            "replica has entries that were given up when the loss was accepted: it is set aside and starts empty"
        );
        self.set_aside_and_renew(replica, *fence, "its entries were given up in an accepted loss");
    }

    /// Deletes a replica, and releases the epoch under which it is primary.
    pub(super) fn renew_replica(&self, replica: &Arc<LocalReplica>, fence: Option<Fence>) {
        let partition = replica.partition;
        fence.iter().for_each(|fence| replica.step_down(fence, &mut ReplicaActions::default()));
        if self.replica(partition).is_some_and(|present| Arc::ptr_eq(&present, replica)) {
            self.delete_replica(partition);
        }
        fence.iter().for_each(|fence| self.release_epoch(partition, fence.epoch));
    }

    pub(super) fn release_epoch(&self, partition: PartitionId, epoch: Epoch) {
        if let Some(release) = self.shared.epoch_releaser.get() {
            release(partition, epoch);
        }
    }
}
