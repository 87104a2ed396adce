//! Starts and stops this node's workers until they match the newest snapshot.
//!
//! ```text
//!  Snapshot       ─▶ Reconciler ─▶ close slots ─▶ snapshot applied ─▶ (lease is valid) ─▶ stop the rest, start what is missing
//!  RequestRelease ─▶ Reconciler ─▶ handlers, hooks ─▶ close slot ─▶ released ─▶ (leader receives the release)
//! ```
//!
//! If the application's code crashes, the worker restarts inside its actor. If the actor itself fails, for example on
//! an unreadable log, the manager restarts the whole partition under the same epoch.

mod progress;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::consensus::lease::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, GroupId, Kind, NodeBoot, PartitionId, Version};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::reconcile::{Action, Reconciler};
use tumen_core::supervision::{ActorName, Role, Supervision};

pub use self::progress::SnapshotProgress;
use super::held_worker::HeldWorker;
use super::manager_messages::PartitionManagerMsg;
use super::partition_worker::PartitionWorker;
use super::promotions::Promotions;
use super::stop_hooks;
use super::worker_table::{Mailbox, PartitionWorkerMsg, ServeInbox, WorkerReceiver, WorkerSlot, WorkerTable};
use crate::calls::inbox;
use crate::calls::merging;
use crate::calls::outcomes::ReceiverKey;
use crate::calls::worker::{KindsByGroup, WorkerInfo, WorkerKind};
use crate::clock::random_u64;
use crate::cluster::lease_guard::LeaseGuard;
use crate::replication::Replication;
use crate::supervision::SupervisedInstance;
use crate::task;
use crate::watch;

/// The task that starts a worker.
pub type WorkerStart = JoinHandle<Result<JoinHandle<()>, SpawnErr>>;

/// Spawns the extension's worker of a partition. It receives its inbox, the length of its mailbox, and its supervisor.
type SpawnExtensionWorker = Box<
    dyn Fn(
            WorkerInfo,
            KindIndex,
            WorkerReceiver,
            Arc<AtomicUsize>,
            ActorCell,
        ) -> Result<(ActorRef<ServeInbox>, WorkerStart), SpawnErr>
        + Send
        + Sync,
>;

/// Reason for stopping a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopReason {
    /// The leader requested a release. Until the release this node may still write.
    ReleaseRequested,
    /// A snapshot assigned the partition to another node, or this node left its cluster.
    Reassigned,
}

/// Receives the manager's reports for the component that holds the lease. The manager waits for each call, so it must
/// be fast.
pub trait ManagerListener: Send + Sync + 'static {
    /// No worker replies any longer for a partition that `snapshot` or an earlier snapshot took from this node.
    fn snapshot_applied(&self, snapshot: &Arc<Snapshot>);
    /// This boot no longer serves these partitions and never will again under these epochs.
    fn released(&self, releases: Vec<Release>);
    /// Returns the releases that no snapshot has acknowledged yet. They outlive the manager, because a release is
    /// final.
    fn unanswered_releases(&self) -> Vec<Release>;
}

/// Runs the workers of all partitions on one node, and supervises them.
pub struct PartitionManager {
    pub(crate) me: NodeBoot,
    pub(crate) kinds: KindsByGroup,
    pub(crate) worker_table: WorkerTable,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) listener: Arc<dyn ManagerListener>,
    pub(crate) progress: watch::Sender<SnapshotProgress>,
    pub(crate) replication: Replication,
    pub(crate) spawn_extension_worker: SpawnExtensionWorker,
}

/// The state of one worker's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// The worker has started once its actor has.
    AwaitsActor,
    /// The worker reports when its start hooks have finished.
    AwaitsHooks,
    Done,
}

#[derive(Debug)]
struct RunningPartition {
    epoch: Epoch,
    slot: Option<Arc<WorkerSlot>>,
    /// True if this node leads the partition's log under this epoch.
    has_log: bool,
    /// Actors of the workers, and whether each has started.
    workers: SortedMap<ActorId, Start>,
    started_at: Instant,
    /// The snapshot under which they were spawned.
    version: Version,
    /// Number of failures of its actors in a row.
    failures: u32,
    /// When the snapshot arrived that made this boot the primary. `None` once the partition has been served.
    named_at: Option<Instant>,
    /// True if it is included in [`PartitionManagerState::complete`].
    is_counted: bool,
}

impl RunningPartition {
    /// Returns whether every worker has started.
    fn is_complete(&self) -> bool {
        self.slot.is_some() && self.workers.values().all(|start| *start == Start::Done)
    }
}

/// State of the manager. It is lost with the actor and rebuilt from the next snapshot.
#[derive(Debug)]
pub struct PartitionManagerState {
    reconciler: Reconciler,
    snapshot: Option<Arc<Snapshot>>,
    /// Time at which `snapshot` arrived.
    snapshot_received_at: Instant,
    /// Kinds that must not run in the users' partitions under `snapshot`, each with the reason.
    held_kinds: BTreeMap<Kind, &'static str>,
    running: SortedMap<PartitionId, RunningPartition>,
    by_actor: SortedMap<ActorId, PartitionId>,
    /// Partitions that hand over, and whose slots are not closed yet.
    handing_over: SortedMap<PartitionId, Epoch>,
    /// Number of complete partitions in `running`. It is updated on each change, because counting many thousands takes
    /// too long.
    complete: usize,
    /// Waits until no worker runs here, because this node is leaving its cluster.
    idle_waiter: Option<oneshot::Sender<()>>,
}

impl PartitionManagerState {
    fn notify_if_idle(&mut self) {
        if self.idle_waiter.is_some()
            && self.reconciler.is_idle()
            && let Some(done) = self.idle_waiter.take()
        {
            // The receiver may have stopped waiting.
            let _ = done.send(());
        }
    }

    /// Updates `complete` after a partition's workers have changed. Returns the duration of the promotion if it has
    /// just completed.
    fn update_complete(&mut self, partition: PartitionId) -> Option<Duration> {
        let running = self.running.get_mut(&partition)?;
        let is_complete = running.is_complete();
        if is_complete != std::mem::replace(&mut running.is_counted, is_complete) {
            if is_complete { self.complete += 1 } else { self.complete -= 1 }
        }

        if !is_complete {
            return None;
        }
        running.named_at.take().map(|named_at| named_at.elapsed())
    }

    fn remove(&mut self, partition: PartitionId) -> Option<RunningPartition> {
        let running = self.running.remove(&partition)?;
        self.complete -= usize::from(running.is_counted);
        Some(running)
    }
}

impl PartitionManager {
    fn apply_actions(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        actions: Vec<Action>,
        reason: StopReason,
    ) {
        let mut releases = Vec::new();
        for action in actions {
            match action {
                Action::Stop { partition, epoch } => {
                    self.stop_partition(myself, state, partition, epoch, reason);
                }
                Action::Start { partition, epoch } => self.start_partition(myself, state, partition, epoch),
                Action::Release { partition, epoch } => releases.push(Release { partition, epoch }),
            }
        }
        if !releases.is_empty() {
            self.listener.released(releases);
        }
        self.publish_progress(state);
    }

    fn start_partition(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        partition: PartitionId,
        epoch: Epoch,
    ) {
        let Some(snapshot) = state.snapshot.clone() else { return };
        let name = snapshot.name_of(partition);
        let fence = Fence { generation: snapshot.generation, epoch, partition };
        let worker_info = WorkerInfo { fence, partition_name: name.into(), node: self.me.node.clone() };
        self.worker_table.set_fencing_token(fence, snapshot.fencing_token());
        self.replication.leadership().become_primary(&snapshot, fence);

        let kinds = self.kinds.of(partition.group);
        let mut mailboxes = Vec::with_capacity(kinds.len());
        let mut workers = SortedMap::new();
        let mut replicated = 0;
        let held = |kind: &WorkerKind| {
            if partition.group == GroupId::Users { state.held_kinds.get(&kind.name) } else { None }
        };
        let has_sessions = kinds.iter().any(|kind| kind.is_replicated() && held(kind).is_none());

        for kind in kinds.iter() {
            let index = KindIndex(replicated);
            replicated += u16::from(kind.is_replicated());
            let waiting = Arc::new(AtomicUsize::new(0));
            let supervised = self.watch(kind, partition, Arc::clone(&waiting));

            let has_hooks = held(kind).is_none() && !kind.runs_entities();
            let needs_log = held(kind).is_none() && kind.is_replicated();
            let (inbox, receiver) = inbox::channel();
            let spawned = match held(kind) {
                None => self.spawn_worker(
                    myself,
                    kind,
                    index,
                    worker_info.clone(),
                    receiver,
                    Arc::clone(&waiting),
                    &supervised,
                ),
                Some(reason) => {
                    let worker = HeldWorker {
                        kind: kind.name.clone(),
                        why: reason,
                        receiver,
                        waiting: Arc::clone(&waiting),
                        has_sessions,
                    };
                    ractor::ActorRuntime::spawn_linked_instant(None, worker, (), myself.get_cell())
                }
            };

            match spawned {
                Ok((actor, started)) => {
                    // If the actor has failed already, the next line reports that.
                    drop(actor.cast(ServeInbox));
                    task::spawn(report_start_failure(myself.clone(), actor.get_id(), started));
                    workers.insert(
                        actor.get_id(),
                        if has_hooks { Start::AwaitsHooks } else { Start::AwaitsActor },
                    );
                    state.by_actor.insert(actor.get_id(), partition);
                    mailboxes.push(Mailbox {
                        kind: kind.name.clone(),
                        inbox,
                        actor,
                        waiting,
                        supervised,
                        load: (partition.group == GroupId::Users).then(Arc::default),
                        needs_log,
                        receiver_key: ReceiverKey::new(
                            Some(&self.me.node),
                            Role::Worker,
                            kind.name.as_str().as_bytes(),
                        ),
                        is_running: Arc::new(AtomicBool::new(!has_hooks)),
                    });
                }
                Err(error) => {
                    tracing::error!(%partition, kind = %kind.name, %error, "worker not spawned");
                }
            }
        }

        let slot = Arc::new(WorkerSlot::new(
            fence,
            mailboxes,
            self.worker_table.request_counters().of_partition(partition),
        ));
        for worker in slot.workers() {
            worker.send(PartitionWorkerMsg::AssignSlot(Arc::clone(&slot)));
        }
        self.worker_table.open(Arc::clone(&slot));

        let (failures, named_at) = match state.remove(partition) {
            Some(running) => (running.failures, running.named_at),
            None => (0, Promotions::is_promotion(epoch).then_some(state.snapshot_received_at)),
        };
        let slot = Some(slot);
        let started_at = Instant::now();
        let has_log = self.replication.has_log(&snapshot, partition);
        let running = RunningPartition {
            epoch,
            slot,
            has_log,
            workers,
            started_at,
            version: snapshot.version,
            failures,
            named_at,
            is_counted: false,
        };
        state.running.insert(partition, running);
        self.update_complete(state, partition);
    }

    fn watch(
        &self,
        kind: &WorkerKind,
        partition: PartitionId,
        waiting: Arc<AtomicUsize>,
    ) -> SupervisedInstance {
        let name = if kind.runs_entities() {
            ActorName::entities(partition)
        } else {
            ActorName::worker(&kind.name, partition)
        };
        let supervised = self.lease_guard.actor_tracker().watch(name, kind.supervision);
        supervised.set_mailbox(move || waiting.load(Ordering::Relaxed));
        supervised
    }

    /// Spawns a worker without waiting for its start, so a slow one doesn't delay the others. Messages wait in its mailbox.
    #[expect(
        clippy::too_many_arguments,
        reason = "the caller keeps the other ends of the inbox and the counters"
    )]
    fn spawn_worker(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        kind: &WorkerKind,
        kind_index: KindIndex,
        info: WorkerInfo,
        receiver: WorkerReceiver,
        waiting: Arc<AtomicUsize>,
        supervised: &SupervisedInstance,
    ) -> Result<(ActorRef<ServeInbox>, WorkerStart), SpawnErr> {
        if kind.runs_entities() {
            return (self.spawn_extension_worker)(info, kind_index, receiver, waiting, myself.get_cell());
        }

        let lease_guard = self.lease_guard.clone();
        let replication = self.replication.clone();
        let merge_counters = self.worker_table.merge_counters().clone();
        let worker = PartitionWorker {
            kind: kind.clone(),
            receiver,
            waiting,
            lease_guard,
            replication,
            kind_index,
            merge_counters,
            merge_message: merging::message_id(),
            manager: myself.clone(),
            supervised: supervised.clone(),
            stop_signal: supervised.stop_signal(),
        };
        ractor::ActorRuntime::spawn_linked_instant(None, worker, info, myself.get_cell())
    }

    fn update_complete(&self, state: &mut PartitionManagerState, partition: PartitionId) {
        if let Some(duration) = state.update_complete(partition) {
            self.worker_table.promotions().record(duration);
        }
    }

    fn stop_partition(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        partition: PartitionId,
        epoch: Epoch,
        reason: StopReason,
    ) {
        let slot = self.worker_table.slot(partition).filter(|slot| slot.fence().epoch == epoch);
        let handover =
            (reason == StopReason::ReleaseRequested).then(|| self.worker_table.handovers().token());
        if handover.is_some() {
            state.handing_over.insert(partition, epoch);
        } else {
            // From here on no reply leaves, and no handler continues.
            self.worker_table.close(partition, epoch);
        }

        if let Some(running) = state.remove(partition) {
            running.workers.keys().for_each(|actor| {
                state.by_actor.remove(actor);
            });
        }
        self.progress.send_if_modified(|progress| progress.forget_failures(partition));
        self.replication.leadership().stop_opening(partition, epoch);

        let myself = myself.clone();
        let replication = self.replication.clone();
        let worker_table = self.worker_table.clone();
        let counters = self.worker_table.request_counters().of_partition(partition);
        counters.handle_handover_begun(epoch);
        task::spawn(async move {
            let mut all_ended = false;
            if let Some(slot) = slot {
                if handover.is_some() {
                    stop_hooks::hand_over(&slot).await;
                    worker_table.close(partition, epoch);
                }
                all_ended = stop_hooks::stop_actors(&slot).await;
            }

            // Before another node may continue, all accepted changes must be committed and their replies sent.
            replication.leadership().release(partition, epoch).await;
            drop(handover);
            counters.handle_handover_ended();
            drop(myself.cast(PartitionManagerMsg::WorkersStopped { partition, epoch }));
            if all_ended {
                worker_table.report_final_counts(partition, &counters).await;
            }
        });
    }

    /// Aborts the handovers of partitions that already have a new epoch, because this node's lease expired before it
    /// released them.
    fn close_overtaken(&self, state: &PartitionManagerState) {
        for (partition, epoch) in &state.handing_over {
            let assigned = state.snapshot.as_ref().and_then(|snapshot| {
                let assignment = snapshot.assignment(*partition)?;
                (*snapshot.primary(assignment)?.id() == self.me).then_some(assignment.epoch)
            });
            if assigned != Some(*epoch) {
                self.worker_table.close(*partition, *epoch);
            }
        }
    }

    /// Handles an actor that has stopped unexpectedly. Stops the partition's other workers too, and restarts all of
    /// them later.
    fn handle_failure(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        actor: ActorId,
        reason: String,
    ) {
        let Some(partition) = state.by_actor.remove(&actor) else { return };
        let Some(running) = state.running.get_mut(&partition) else { return };
        let epoch = running.epoch;
        let was_stable = running.started_at.elapsed() >= Supervision::STABLE_AFTER;
        running.failures = if was_stable { 1 } else { running.failures.saturating_add(1) };
        let wait = Supervision::new().pause(running.failures, random_u64());
        tracing::warn!(
            %partition, %epoch, error = reason, retry_in = ?wait,
            "worker failed, restarting the workers of its partition"
        );
        self.restart_workers(myself, state, partition, wait);
        self.progress.send_modify(|progress| drop(progress.failing.insert(partition, reason)));
        self.publish_progress(state);
    }

    /// Stops the workers of a partition, and starts them again under the same epoch after `wait`.
    fn restart_workers(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        partition: PartitionId,
        wait: Duration,
    ) {
        let Some(running) = state.running.get_mut(&partition) else { return };
        let epoch = running.epoch;
        for other in std::mem::take(&mut running.workers).into_keys() {
            state.by_actor.remove(&other);
        }
        let slot = running.slot.take();
        self.progress.send_if_modified(|progress| progress.forget_failures(partition));
        self.update_complete(state, partition);
        self.worker_table.close(partition, epoch);
        let myself = myself.clone();
        task::spawn(async move {
            if let Some(slot) = slot {
                stop_hooks::stop_actors(&slot).await;
            }
            tokio::time::sleep(wait).await;
            drop(myself.cast(PartitionManagerMsg::Restart { partition, epoch }));
        });
    }

    /// Adapts the partitions that keep their epoch to a new snapshot, under which other kinds may run or the first log
    /// begins.
    fn handle_kinds(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        snapshot: &Snapshot,
    ) {
        let held_kinds = self.replication.replicas().held_kinds(snapshot);
        let previous = std::mem::replace(&mut state.held_kinds, held_kinds);
        let have_changed = previous != state.held_kinds;
        if snapshot.names(&self.me) {
            for (kind, reason) in
                state.held_kinds.iter().filter(|(kind, cause)| previous.get(*kind) != Some(*cause))
            {
                tracing::info!(%kind, reason, "kind does not run yet, its messages are rejected");
            }
        }

        let mut outdated = Vec::new();
        for (partition, running) in &mut state.running {
            let is_kept =
                partition.group == GroupId::Users && state.reconciler.serves(*partition, running.epoch);
            if !is_kept {
                continue;
            }
            let Some(slot) = &running.slot else { continue };
            if have_changed {
                outdated.push(*partition);
            } else if !running.has_log && self.replication.has_log(snapshot, *partition) {
                running.has_log = true;
                self.replication.leadership().become_primary(snapshot, slot.fence());
            }
        }

        for partition in outdated {
            self.restart_workers(myself, state, partition, Duration::ZERO);
        }
    }

    /// Marks a worker as started, if `awaited` is the event that its start was waiting for.
    fn handle_started(&self, state: &mut PartitionManagerState, actor: ActorId, awaited: Start) {
        let Some(partition) = state.by_actor.get(&actor).copied() else { return };
        let Some(running) = state.running.get_mut(&partition) else { return };
        let Some(start) = running.workers.get_mut(&actor).filter(|start| **start == awaited) else { return };
        *start = Start::Done;
        if running.is_complete() {
            self.progress.send_if_modified(|progress| {
                progress.forget_failures(partition) | progress.record_start(partition, running.version)
            });
        }
        self.update_complete(state, partition);
        self.publish_progress(state);
    }

    fn handle_fails_to_start(
        &self,
        state: &mut PartitionManagerState,
        actor: ActorId,
        kind: Kind,
        reason: String,
    ) {
        let Some(partition) = state.by_actor.get(&actor).copied() else { return };
        let Some(running) = state.running.get_mut(&partition) else { return };
        running.workers.insert(actor, Start::AwaitsHooks);
        self.progress.send_modify(|progress| {
            progress.failing.insert(partition, format!("{kind}: {reason}"));
            progress.failed_starts.entry(kind).or_default().insert(partition, reason);
        });
        self.update_complete(state, partition);
        self.publish_progress(state);
    }

    fn publish_progress(&self, state: &PartitionManagerState) {
        self.progress.send_if_modified(|progress| {
            let previous = (progress.version, progress.wanted, progress.running);
            progress.version = state.reconciler.version();
            progress.wanted = state.reconciler.serving_len();
            progress.running = state.complete;
            previous != (progress.version, progress.wanted, progress.running)
        });
    }
}

/// Waits until a worker has started, and reports to its manager if that failed.
async fn report_start_failure(manager: ActorRef<PartitionManagerMsg>, actor: ActorId, started: WorkerStart) {
    let reason = match started.await {
        Ok(Ok(_)) => return,
        Ok(Err(reason)) => reason.to_string(),
        Err(reason) => reason.to_string(),
    };
    // The manager may have exited by now.
    drop(manager.cast(PartitionManagerMsg::WorkerNotStarted { actor, reason }));
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for PartitionManager {
    type Msg = PartitionManagerMsg;
    type State = PartitionManagerState;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Self::Msg>, (): ()) -> Result<Self::State, ActorProcessingErr> {
        // Workers that a previous instance of this actor left behind have lost their supervisor.
        self.worker_table.close_all();
        self.progress.send_replace(SnapshotProgress::default());
        let mut reconciler = Reconciler::new(self.me.clone());
        for Release { partition, epoch } in self.listener.unanswered_releases() {
            reconciler.handle_release_requested(partition, epoch);
        }
        Ok(PartitionManagerState {
            reconciler,
            snapshot: None,
            snapshot_received_at: Instant::now(),
            held_kinds: BTreeMap::new(),
            running: SortedMap::new(),
            by_actor: SortedMap::new(),
            handing_over: SortedMap::new(),
            complete: 0,
            idle_waiter: None,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            PartitionManagerMsg::Snapshot(snapshot) => {
                let received_at = Instant::now();
                if state.snapshot.as_ref().is_none_or(|known| known.version < snapshot.version) {
                    self.replication.handle_snapshot(&snapshot);
                }

                let actions = state.reconciler.handle_snapshot(&snapshot);
                if state.snapshot.as_ref().is_none_or(|known| known.version < snapshot.version) {
                    Promotions::log_promotions(&self.me, state.snapshot.as_deref(), &snapshot);
                    state.snapshot = Some(Arc::clone(&snapshot));
                    state.snapshot_received_at = received_at;
                    self.handle_kinds(&myself, state, &snapshot);
                }

                self.apply_actions(&myself, state, actions, StopReason::Reassigned);
                self.close_overtaken(state);
                self.listener.snapshot_applied(&snapshot);
            }
            PartitionManagerMsg::LeaveCluster(done) => {
                self.replication.handle_left();
                let actions = state.reconciler.handle_cluster_left();
                state.snapshot = None;
                // The versions of the next cluster are unrelated.
                self.progress.send_modify(|progress| progress.started = Version::ZERO);
                state.idle_waiter = Some(done);
                self.close_overtaken(state);
                self.apply_actions(&myself, state, actions, StopReason::Reassigned);
                state.notify_if_idle();
            }
            PartitionManagerMsg::RequestRelease(releases) => {
                let actions = releases.into_iter().flat_map(|Release { partition, epoch }| {
                    state.reconciler.handle_release_requested(partition, epoch)
                });
                let actions = actions.collect();
                self.apply_actions(&myself, state, actions, StopReason::ReleaseRequested);
            }
            PartitionManagerMsg::WorkersStopped { partition, epoch } => {
                state.handing_over.remove(&partition);
                let actions = state.reconciler.handle_stopped(partition, epoch);
                self.apply_actions(&myself, state, actions, StopReason::Reassigned);
                state.notify_if_idle();
            }
            PartitionManagerMsg::WorkerStarted { actor, kind } => {
                if let Some(partition) = state.by_actor.get(&actor) {
                    self.progress
                        .send_if_modified(|progress| progress.forget_failed_starts(*partition, Some(&kind)));
                }
                self.handle_started(state, actor, Start::AwaitsHooks);
            }
            PartitionManagerMsg::WorkerFailsToStart { actor, kind, reason } => {
                self.handle_fails_to_start(state, actor, kind, reason);
            }
            PartitionManagerMsg::WorkerNotStarted { actor, reason } => {
                self.handle_failure(&myself, state, actor, reason);
            }
            PartitionManagerMsg::Restart { partition, epoch } => {
                let is_wanted = state.reconciler.serves(partition, epoch);
                let is_waiting =
                    state.running.get(&partition).is_some_and(|r| r.epoch == epoch && r.slot.is_none());
                if is_wanted && is_waiting {
                    self.start_partition(&myself, state, partition, epoch);
                    self.publish_progress(state);
                }
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Self::Msg>,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorStarted(actor) => {
                self.handle_started(state, actor.get_id(), Start::AwaitsActor);
            }
            SupervisionEvent::ActorFailed(actor, reason) => {
                self.handle_failure(&myself, state, actor.get_id(), reason.to_string());
            }
            SupervisionEvent::ActorTerminated(actor, _, reason) => {
                let reason = reason.unwrap_or_else(|| "the worker stopped by itself".to_owned());
                self.handle_failure(&myself, state, actor.get_id(), reason);
            }
            SupervisionEvent::ProcessGroupChanged(_) | SupervisionEvent::PidLifecycleEvent(_) => {}
        }
        Ok(())
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let slots: Vec<Arc<WorkerSlot>> =
            state.running.values().filter_map(|running| running.slot.clone()).collect();
        self.worker_table.close_all();
        task::join_all(slots.iter().map(|slot| stop_hooks::stop_actors(slot))).await;
        Ok(())
    }
}
