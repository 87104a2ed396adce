//! Starts and stops this node's workers until they match the newest snapshot.
//!
//! ```text
//!  Snapshot       ─▶ Reconciler ─▶ close slots ─▶ snapshot applied ─▶ (lease is valid) ─▶ stop the rest, start what is missing
//!  RequestRelease ─▶ Reconciler ─▶ close slot ─▶ worker has ended ─▶ released ─▶ (leader receives the release)
//! ```
//!
//! The manager restarts a failed worker under the same epoch, with back-off. Workers of other partitions continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tumen_core::cluster::lease::Release;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::{Epoch, GroupId, Kind, NodeBoot, PartitionId, Version};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::reconcile::{Effect, Reconciler};

use super::held_worker::HeldWorker;
use super::lease_guard::LeaseGuard;
use super::partition_worker::{PartitionWorker, PartitionWorkerMsg};
use super::promotions::Promotions;
use super::replication::Replication;
use super::router::Router;
use super::worker::{KindsByGroup, WorkerInfo, WorkerKind};
use super::worker_table::{Mailbox, WorkerSlot, WorkerTable};
use crate::entities::EntityWorker;
use crate::task;
use crate::watch;

/// Time for a worker that must stop to finish its present message. After it the worker is killed.
const STOP_WITHIN: Duration = Duration::from_secs(2);
/// Time for the `hand_over` hooks before a planned move, including the message that a worker is handling. It is longer
/// than [`HAND_OVER_WITHIN`](super::partition_worker::HAND_OVER_WITHIN).
pub(super) const HAND_OVER_HOOKS_WITHIN: Duration = Duration::from_secs(1);
/// The first wait before a failed worker is restarted. It doubles up to [`RESTART_WAIT_MAX`].
const RESTART_WAIT: Duration = Duration::from_millis(20);
/// The longest wait before a failed worker is restarted.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(10);
/// A worker that ran this long before it failed is restarted after the shortest wait.
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The task that starts a worker.
type WorkerStart = JoinHandle<Result<JoinHandle<()>, SpawnErr>>;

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
    /// The releases that no snapshot has answered yet. They outlive the manager, because a release is final.
    fn unanswered_releases(&self) -> Vec<Release>;
}

/// Progress towards the newest snapshot, for operators and the readiness check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Version of the newest snapshot that was applied.
    pub version: Version,
    /// Number of partitions that this node has to serve by that snapshot.
    pub wanted: usize,
    /// Number of partitions whose workers have all started.
    pub running: usize,
    /// Partitions whose workers failed and wait for a restart, with the last failure.
    pub failing: BTreeMap<PartitionId, String>,
}

impl Progress {
    /// Returns whether all partitions are served.
    pub const fn is_complete(&self) -> bool {
        self.wanted == self.running
    }
}

/// Messages of the partition manager.
#[derive(Debug)]
pub enum PartitionManagerMsg {
    /// A snapshot was committed. The manager ignores it if it knows a newer one.
    Snapshot(Arc<Snapshot>),
    /// This node is leaving its cluster. The manager answers once no worker runs here.
    LeaveCluster(oneshot::Sender<()>),
    /// The leader requests the release of these partitions.
    RequestRelease(Vec<Release>),
    /// The workers of a partition have ended.
    WorkersStopped {
        /// Their partition.
        partition: PartitionId,
        /// Epoch under which they served.
        epoch: Epoch,
    },
    /// A worker couldn't be started. ractor sends a supervisor no event for a child that ends before it has started.
    WorkerNotStarted {
        /// Actor of the worker.
        actor: ActorId,
        /// Reason for the failure.
        why: String,
    },
    /// The wait after a failure is over. The manager restarts the partition's workers if this node still has to serve
    /// it.
    Restart {
        /// Partition of the workers.
        partition: PartitionId,
        /// Epoch under which they serve.
        epoch: Epoch,
    },
}

impl ractor::Message for PartitionManagerMsg {}

/// Runs the workers of all partitions on one node, and supervises them.
pub struct PartitionManager {
    me: NodeBoot,
    kinds: KindsByGroup,
    worker_table: WorkerTable,
    lease_guard: LeaseGuard,
    listener: Arc<dyn ManagerListener>,
    progress: watch::Sender<Progress>,
    replication: Replication,
    router: Router,
}

#[derive(Debug)]
struct RunningPartition {
    epoch: Epoch,
    slot: Option<Arc<WorkerSlot>>,
    /// True if this node leads the partition's log under this epoch.
    has_log: bool,
    /// Actors of the workers, and whether each has started.
    workers: BTreeMap<ActorId, bool>,
    started_at: Instant,
    restart_wait: Duration,
    /// Time at which the snapshot that named this boot arrived. `None` once the partition has been served.
    named_at: Option<Instant>,
    /// True if it is included in [`PartitionManagerState::complete`].
    is_counted: bool,
}

impl RunningPartition {
    /// Returns whether every worker has started.
    fn is_complete(&self) -> bool {
        self.slot.is_some() && self.workers.values().all(|started| *started)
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
    running: BTreeMap<PartitionId, RunningPartition>,
    by_actor: BTreeMap<ActorId, PartitionId>,
    failing: BTreeMap<PartitionId, String>,
    /// Number of complete partitions in `running`. It is updated on each change, because counting many thousands takes
    /// too long.
    complete: usize,
    /// Waits until no worker runs here, because this node is leaving its cluster.
    idle_waiter: Option<oneshot::Sender<()>>,
}

impl PartitionManagerState {
    fn notify_if_idle(&mut self) {
        if let Some(done) = self.idle_waiter.take_if(|_| self.reconciler.is_idle()) {
            // The receiver may have stopped waiting.
            let _ = done.send(());
        }
    }

    /// Updates `complete` after the workers of a partition changed. Returns the duration of the promotion if it has just
    /// ended.
    fn update_complete(&mut self, partition: PartitionId) -> Option<Duration> {
        let running = self.running.get_mut(&partition)?;
        let is_complete = running.is_complete();
        if is_complete != std::mem::replace(&mut running.is_counted, is_complete) {
            if is_complete { self.complete += 1 } else { self.complete -= 1 }
        }
        running.named_at.take_if(|_| is_complete).map(|named_at| named_at.elapsed())
    }

    fn remove(&mut self, partition: PartitionId) -> Option<RunningPartition> {
        let running = self.running.remove(&partition)?;
        self.complete -= usize::from(running.is_counted);
        Some(running)
    }
}

impl PartitionManager {
    /// Creates the manager of this boot. It publishes its workers in `worker_table` and its progress in `progress`.
    pub fn new(
        me: NodeBoot,
        kinds: KindsByGroup,
        worker_table: WorkerTable,
        lease_guard: LeaseGuard,
        listener: Arc<dyn ManagerListener>,
        progress: watch::Sender<Progress>,
        (replication, router): (Replication, Router),
    ) -> Self {
        Self { me, kinds, worker_table, lease_guard, listener, progress, replication, router }
    }

    fn apply_effects(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        effects: Vec<Effect>,
        reason: StopReason,
    ) {
        let mut releases = Vec::new();
        for effect in effects {
            match effect {
                Effect::Stop { partition, epoch } => {
                    self.stop_partition(myself, state, partition, epoch, reason);
                }
                Effect::Start { partition, epoch } => self.start_partition(myself, state, partition, epoch),
                Effect::Release { partition, epoch } => releases.push(Release { partition, epoch }),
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
        self.replication.become_primary(&snapshot, fence);
        let kinds = self.kinds.of(partition.group);
        let mut mailboxes = Vec::with_capacity(kinds.len());
        let mut workers = BTreeMap::new();
        let mut replicated = 0;
        let held = |kind: &WorkerKind| {
            state.held_kinds.get(&kind.name).filter(|_| partition.group == GroupId::Users)
        };
        let has_sessions = kinds.iter().any(|kind| kind.is_replicated() && held(kind).is_none());
        for kind in kinds.iter() {
            let index = KindIndex(replicated);
            replicated += u16::from(kind.is_replicated());
            let waiting = Arc::new(AtomicUsize::new(0));
            let spawned = match held(kind) {
                None => self.spawn_worker(myself, (kind, index), worker_info.clone(), Arc::clone(&waiting)),
                Some(why) => {
                    let worker = HeldWorker {
                        kind: kind.name.clone(),
                        why,
                        waiting: Arc::clone(&waiting),
                        has_sessions,
                    };
                    ractor::ActorRuntime::spawn_linked_instant(None, worker, (), myself.get_cell())
                }
            };
            match spawned {
                Ok((actor, started)) => {
                    task::spawn(report_start_failure(myself.clone(), actor.get_id(), started));
                    workers.insert(actor.get_id(), false);
                    state.by_actor.insert(actor.get_id(), partition);
                    mailboxes.push(Mailbox::new(kind.name.clone(), actor, waiting));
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
            drop(worker.actor().cast(PartitionWorkerMsg::AssignSlot(Arc::clone(&slot))));
        }
        self.worker_table.open(Arc::clone(&slot));
        let (restart_wait, named_at) = match state.remove(partition) {
            Some(running) => (running.restart_wait, running.named_at),
            None => (RESTART_WAIT, Promotions::is_promotion(epoch).then_some(state.snapshot_received_at)),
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
            restart_wait,
            named_at,
            is_counted: false,
        };
        state.running.insert(partition, running);
        self.update_complete(state, partition);
    }

    /// Spawns a worker without waiting for its start, so a slow one doesn't delay the others. Messages wait in its mailbox.
    fn spawn_worker(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        (kind, kind_index): (&WorkerKind, KindIndex),
        info: WorkerInfo,
        waiting: Arc<AtomicUsize>,
    ) -> Result<(ActorRef<PartitionWorkerMsg>, WorkerStart), SpawnErr> {
        let lease_guard = self.lease_guard.clone();
        let replication = self.replication.clone();
        if kind.runs_entities() {
            let worker =
                EntityWorker { waiting, lease_guard, replication, router: self.router.clone(), kind_index };
            return ractor::ActorRuntime::spawn_linked_instant(None, worker, info, myself.get_cell());
        }
        let merge_counters = self.worker_table.merge_counters().clone();
        let worker =
            PartitionWorker::new(kind.clone(), waiting, lease_guard, replication, kind_index, merge_counters);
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
        let hooks =
            (reason == StopReason::ReleaseRequested).then(|| self.worker_table.hand_over_hooks().token());
        // From here on no reply leaves, even if a worker is still handling a message.
        let slot = self.worker_table.close(partition, epoch);
        if let Some(running) = state.remove(partition) {
            running.workers.keys().for_each(|actor| {
                state.by_actor.remove(actor);
            });
        }
        state.failing.remove(&partition);
        self.replication.stop_opening(partition, epoch);
        let myself = myself.clone();
        let replication = self.replication.clone();
        let worker_table = self.worker_table.clone();
        let counters = self.worker_table.request_counters().of_partition(partition);
        counters.handle_handover_begun(epoch);
        task::spawn(async move {
            let all_ended = match slot {
                Some(slot) => {
                    if let Some(hooks) = hooks {
                        hand_over(&slot).await;
                        drop(hooks);
                    }
                    stop_workers(&slot).await
                }
                None => {
                    drop(hooks);
                    false
                }
            };
            // Before another node may continue, all accepted changes must be committed and answered.
            replication.release(partition, epoch).await;
            counters.handle_handover_ended();
            drop(myself.cast(PartitionManagerMsg::WorkersStopped { partition, epoch }));
            if all_ended {
                worker_table.report_final_counts(partition, &counters).await;
            }
        });
    }

    /// A worker stopped unexpectedly: stops the partition's other workers too, and restarts all of them later.
    fn handle_failure(
        &self,
        myself: &ActorRef<PartitionManagerMsg>,
        state: &mut PartitionManagerState,
        actor: ActorId,
        why: String,
    ) {
        let Some(partition) = state.by_actor.remove(&actor) else { return };
        let Some(running) = state.running.get_mut(&partition) else { return };
        let epoch = running.epoch;
        let wait =
            if running.started_at.elapsed() >= STABLE_AFTER { RESTART_WAIT } else { running.restart_wait };
        running.restart_wait = (wait * 2).min(RESTART_WAIT_MAX);
        tracing::warn!(
            %partition, %epoch, error = why, retry_in = ?wait,
            "worker failed, restarting the workers of its partition"
        );
        state.failing.insert(partition, why);
        self.restart_workers(myself, state, partition, wait);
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
        self.update_complete(state, partition);
        self.worker_table.close(partition, epoch);
        let myself = myself.clone();
        task::spawn(async move {
            if let Some(slot) = slot {
                stop_workers(&slot).await;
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
        let held_kinds = self.replication.held_kinds(snapshot);
        let former = std::mem::replace(&mut state.held_kinds, held_kinds);
        let have_changed = former != state.held_kinds;
        if snapshot.names(&self.me) {
            for (kind, reason) in
                state.held_kinds.iter().filter(|(kind, why)| former.get(*kind) != Some(*why))
            {
                tracing::info!(%kind, reason, "kind does not run yet, its messages are refused");
            }
        }
        let mut outdated = Vec::new();
        for (partition, running) in &mut state.running {
            let is_kept =
                partition.group == GroupId::Users && state.reconciler.serves(*partition, running.epoch);
            let Some(slot) = running.slot.as_ref().filter(|_| is_kept) else { continue };
            if have_changed {
                outdated.push(*partition);
            } else if !running.has_log && self.replication.has_log(snapshot, *partition) {
                running.has_log = true;
                self.replication.become_primary(snapshot, slot.fence());
            }
        }
        for partition in outdated {
            self.restart_workers(myself, state, partition, Duration::ZERO);
        }
    }

    fn handle_started(&self, state: &mut PartitionManagerState, actor: ActorId) {
        let Some(partition) = state.by_actor.get(&actor).copied() else { return };
        if let Some(running) = state.running.get_mut(&partition) {
            running.workers.insert(actor, true);
            if running.is_complete() {
                state.failing.remove(&partition);
            }
        }
        self.update_complete(state, partition);
        self.publish_progress(state);
    }

    fn publish_progress(&self, state: &PartitionManagerState) {
        let progress = Progress {
            version: state.reconciler.version(),
            wanted: state.reconciler.serving_len(),
            running: state.complete,
            failing: state.failing.clone(),
        };
        self.progress.send_if_modified(|published| {
            let changed = *published != progress;
            *published = progress;
            changed
        });
    }
}

/// Runs the `hand_over` hooks of all workers at the same time. If one doesn't end in time, all workers are killed.
async fn hand_over(slot: &WorkerSlot) {
    let hooks = slot.workers().iter().map(|worker| {
        let (done, ended) = oneshot::channel();
        // A worker that just stopped has no hook to run.
        drop(worker.actor().cast(PartitionWorkerMsg::HandOver(done)));
        ended
    });
    let all = futures_util::future::join_all(hooks);
    if tokio::time::timeout(HAND_OVER_HOOKS_WITHIN, all).await.is_err() {
        for worker in slot.workers() {
            worker.actor().kill();
        }
    }
}

/// Waits until a worker has started, and reports to its manager if that failed.
async fn report_start_failure(manager: ActorRef<PartitionManagerMsg>, actor: ActorId, started: WorkerStart) {
    let why = match started.await {
        Ok(Ok(_)) => return,
        Ok(Err(why)) => why.to_string(),
        Err(why) => why.to_string(),
    };
    // The manager may have ended by now.
    drop(manager.cast(PartitionManagerMsg::WorkerNotStarted { actor, why }));
}

/// Stops the workers of a slot. Each may finish its present message and is killed if that takes too long. Returns
/// whether all of them have surely ended.
async fn stop_workers(slot: &WorkerSlot) -> bool {
    let mut all_ended = true;
    for worker in slot.workers() {
        if worker.actor().stop_and_wait(None, Some(STOP_WITHIN)).await.is_err() {
            // The worker has already stopped, or its handler doesn't return.
            all_ended &= worker.actor().kill_and_wait(Some(STOP_WITHIN)).await.is_ok();
        }
    }
    all_ended
}

impl Actor for PartitionManager {
    type Msg = PartitionManagerMsg;
    type State = PartitionManagerState;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Self::Msg>, (): ()) -> Result<Self::State, ActorProcessingErr> {
        // Workers that a former run of this actor left behind have lost their supervisor.
        self.worker_table.close_all();
        let mut reconciler = Reconciler::new(self.me.clone());
        for Release { partition, epoch } in self.listener.unanswered_releases() {
            reconciler.handle_release_requested(partition, epoch);
        }
        Ok(PartitionManagerState {
            reconciler,
            snapshot: None,
            snapshot_received_at: Instant::now(),
            held_kinds: BTreeMap::new(),
            running: BTreeMap::new(),
            by_actor: BTreeMap::new(),
            failing: BTreeMap::new(),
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
                let effects = state.reconciler.handle_snapshot(&snapshot);
                if state.snapshot.as_ref().is_none_or(|known| known.version < snapshot.version) {
                    Promotions::log_promotions(&self.me, state.snapshot.as_deref(), &snapshot);
                    (state.snapshot, state.snapshot_received_at) = (Some(Arc::clone(&snapshot)), received_at);
                    self.handle_kinds(&myself, state, &snapshot);
                }
                self.apply_effects(&myself, state, effects, StopReason::Reassigned);
                self.listener.snapshot_applied(&snapshot);
            }
            PartitionManagerMsg::LeaveCluster(done) => {
                self.replication.handle_left();
                let effects = state.reconciler.handle_cluster_left();
                (state.snapshot, state.idle_waiter) = (None, Some(done));
                self.apply_effects(&myself, state, effects, StopReason::Reassigned);
                state.notify_if_idle();
            }
            PartitionManagerMsg::RequestRelease(releases) => {
                let effects = releases.into_iter().flat_map(|Release { partition, epoch }| {
                    state.reconciler.handle_release_requested(partition, epoch)
                });
                let effects = effects.collect();
                self.apply_effects(&myself, state, effects, StopReason::ReleaseRequested);
            }
            PartitionManagerMsg::WorkersStopped { partition, epoch } => {
                let effects = state.reconciler.handle_stopped(partition, epoch);
                self.apply_effects(&myself, state, effects, StopReason::Reassigned);
                state.notify_if_idle();
            }
            PartitionManagerMsg::WorkerNotStarted { actor, why } => {
                self.handle_failure(&myself, state, actor, why);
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
            SupervisionEvent::ActorStarted(actor) => self.handle_started(state, actor.get_id()),
            SupervisionEvent::ActorFailed(actor, why) => {
                self.handle_failure(&myself, state, actor.get_id(), why.to_string());
            }
            SupervisionEvent::ActorTerminated(actor, _, why) => {
                let why = why.unwrap_or_else(|| "the worker stopped by itself".to_owned());
                self.handle_failure(&myself, state, actor.get_id(), why);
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
        for slot in slots {
            stop_workers(&slot).await;
        }
        Ok(())
    }
}
