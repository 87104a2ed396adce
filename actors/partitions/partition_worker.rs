//! The actor of one partition's worker: it runs one handler, timer or hook at a time.

mod batches;
mod holding;
mod inspection;
mod instance_state;
mod merging;
mod tasks;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef};
use tokio::time::Instant;
use tumen_core::call_chain::{ActorLabel, CallChain, worker_label};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::supervision::HandlerKind;

use self::instance_state::{AbsentWorker, Failures, InstanceState};
use super::manager_messages::PartitionManagerMsg;
use super::worker_table::{PartitionWorkerMsg, ServeInbox, WorkerReceiver, WorkerSlot};
use crate::alarm::{Alarm, is_timer_due};
use crate::call_chain;
use crate::calls::cast_order::CastOrder;
use crate::calls::delivery::Delivery;
use crate::calls::merging::MergeCounters;
use crate::calls::state_machine::ChangeBuffer;
use crate::calls::worker::{RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use crate::cluster::lease_guard::LeaseGuard;
use crate::replication::{Fork, Replication, WorkerLog};
use crate::supervision::panic_text;
use crate::supervision::{Failure, Interrupted, StopSignal, SupervisedInstance};
use crate::task::boxed_in_place;
use crate::tasks::Tasks;

/// Interval at which a due timer that must not run is checked again.
const SUSPENDED_TIMER_CHECK_EVERY: Duration = Duration::from_secs(1);

/// One partition's worker of one kind.
#[derive(Debug)]
pub struct PartitionWorker {
    pub(super) kind: WorkerKind,
    pub(super) receiver: WorkerReceiver,
    /// Number of messages in its mailbox.
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) lease_guard: LeaseGuard,
    pub(super) replication: Replication,
    /// Index of a replicated kind among the node's replicated kinds.
    pub(super) kind_index: KindIndex,
    pub(super) merge_counters: MergeCounters,
    pub(super) merge_message: MessageId,
    pub(super) manager: ActorRef<PartitionManagerMsg>,
    pub(super) supervised: SupervisedInstance,
    pub(super) stop_signal: StopSignal,
}

/// State of a worker's actor.
#[allow(missing_debug_implementations, reason = "the worker is the user's")]
pub struct PartitionWorkerState {
    actor: ActorId,
    worker: Box<dyn RunningWorker>,
    /// The tasks of the present instance, or of the last one.
    tasks: Tasks,
    instance_state: InstanceState,
    failures: Failures,
    has_ever_started: bool,
    /// True after [`PartitionWorkerMsg::Finish`].
    has_finished: bool,
    /// Messages that wait for an instance. They count as part of the mailbox.
    held: Vec<Delivery>,
    /// A buffer that batches reuse. It is empty between batches.
    ready: Vec<batches::ReadyReply>,
    /// When the deadlines of the `held` messages are checked next.
    review_at: Instant,
    /// No timer runs before this time.
    timers_from: Instant,
    info: WorkerInfo,
    slot: Option<Arc<WorkerSlot>>,
    /// The partition's log, if the worker is replicated.
    log: Option<WorkerLog>,
    /// Set if the worker's state is compared with its replica's.
    fork: Option<Arc<Fork>>,
    cast_order: CastOrder,
    label: ActorLabel,
    alarm: Alarm,
}

impl PartitionWorker {
    /// Handles the entries of the inbox until the worker has to stop.
    async fn serve_inbox(&self, state: &mut PartitionWorkerState) -> Result<(), Failure> {
        while let Some(message) = self.receiver.next().await {
            self.handle_message(message, state).await?;

            let due = self.next_timer(state);
            state.alarm.set_for_timer(due, &self.lease_guard);
        }
        Ok(())
    }

    /// The large futures are boxed, so that an idle worker needs little memory.
    async fn handle_message(
        &self,
        message: PartitionWorkerMsg,
        state: &mut PartitionWorkerState,
    ) -> Result<(), Failure> {
        // A restore may have begun or finished.
        if self.must_advance(state) {
            Box::pin(self.advance(state)).await?;
        }

        if let Some(fork) = &state.fork
            && !matches!(message, PartitionWorkerMsg::Inspect(_))
        {
            fork.handle_run();
        }

        let mut handled = Ok(());
        match message {
            PartitionWorkerMsg::AssignSlot(slot) => {
                slot.set_log(state.log.as_ref());
                state.slot = Some(slot);
            }
            PartitionWorkerMsg::Deliver(batch) => match state.instance_state {
                InstanceState::Running { .. } | InstanceState::Restoring => {
                    handled = boxed_in_place(|| self.serve(state, batch)).await;
                }
                InstanceState::Pausing { .. } | InstanceState::Starting { .. } | InstanceState::Ended => {
                    self.hold(state, batch);
                }
            },
            PartitionWorkerMsg::Alarm => handled = Box::pin(self.handle_alarm(state)).await,
            PartitionWorkerMsg::Inspect(inspection) => {
                handled = Box::pin(self.inspect(state, *inspection)).await;
            }
            PartitionWorkerMsg::Finish(done) => {
                Box::pin(self.finish_start(state)).await;
                state.has_finished = true;
                drop(done);
            }
            PartitionWorkerMsg::NodeStopping(done) => drop(done),
            PartitionWorkerMsg::HandOver(done) => {
                Box::pin(self.hand_over(state)).await;
                drop(done);
            }
        }

        if handled.is_ok() && state.tasks.has_news() {
            handled = Box::pin(self.serve_tasks(state)).await;
        }

        if let Err(err) = handled {
            self.handle_failure(state, &err);
        }
        if self.supervised.take_restart() && !self.stop_signal.is_stopping() {
            Box::pin(self.end(state)).await;
            self.handle_failure(state, &Interrupted::Restarted);
        }

        if self.must_advance(state) {
            Box::pin(self.advance(state)).await?;
        }
        Ok(())
    }

    /// Runs the handler of the first timer if it is due and this node may serve, and logs what it commits.
    async fn handle_alarm(&self, state: &mut PartitionWorkerState) -> Result<(), Interrupted> {
        state.alarm.handle_received();
        if !is_timer_due(self.next_timer(state), &self.lease_guard) {
            return Ok(());
        }
        let worker = &mut state.worker;
        let gate = self.supervised.gate_of_timer(worker.limit_of_next_timer());
        let timer = worker.name_of_next_timer();
        let handled = self
            .supervised
            .run(HandlerKind::Timer, pin!(async { worker.handle_timer().await }))
            .behind(gate)
            .await;
        if let Some(timer) = timer {
            self.supervised.record_timer(&timer, &handled);
        }

        match handled {
            Ok(Ok(_)) => {}
            Ok(Err(err)) => tracing::warn!(worker = &*state.label, error = %err, "timer of a worker failed"),
            // The timer has not fired.
            Err(Interrupted::Failed(_)) => state.timers_from = Instant::now() + SUSPENDED_TIMER_CHECK_EVERY,
            Err(err) => return Err(err),
        }
        log_changes(&mut **worker, state.log.as_ref()).map_err(|err| Interrupted::Failed(err.to_string()))
    }

    fn next_timer(&self, state: &PartitionWorkerState) -> Option<Instant> {
        let due = state.worker.next_timer()?;
        if self.stop_signal.is_stopping() {
            return None;
        }
        Some(due.max(state.timers_from))
    }
}

/// Logs what a hook or a timer has committed. After an error the worker's state is ahead of the log.
fn log_changes(worker: &mut dyn RunningWorker, log: Option<&WorkerLog>) -> Result<(), CallError> {
    let changes = worker.change_buffer().map(ChangeBuffer::take).unwrap_or_default();
    if changes.is_empty() {
        return Ok(());
    }
    match log {
        Some(log) => log.append_changes(changes).map(drop),
        None => Ok(()),
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for PartitionWorker {
    type Msg = ServeInbox;
    type State = PartitionWorkerState;
    type Arguments = WorkerInfo;

    async fn pre_start(
        &self,
        myself: ActorRef<Self::Msg>,
        info: WorkerInfo,
    ) -> Result<Self::State, ActorProcessingErr> {
        let log = match &self.kind.factory {
            WorkerFactory::Unreplicated(_) => None,
            WorkerFactory::Replicated(_) => {
                Some(self.replication.open_worker_log(info.fence, self.kind_index).await?)
            }
        };

        let inbox = self.receiver.inbox().clone();
        let inspect = move |inspection| {
            inbox.send(PartitionWorkerMsg::Inspect(Box::new(inspection)));
        };
        let anti_entropy = self.replication.anti_entropy();
        let fork =
            self.kind.state_type.map(|_| anti_entropy.register_fork(info.fence, self.kind_index, inspect));

        let inbox = self.receiver.inbox().clone();
        self.supervised.on_restart(move |_| {
            inbox.send(PartitionWorkerMsg::Alarm);
        });

        let now = Instant::now();
        Ok(PartitionWorkerState {
            actor: myself.get_id(),
            worker: Box::new(AbsentWorker),
            instance_state: InstanceState::Pausing { until: now },
            tasks: Tasks::default(),
            failures: Failures::default(),
            has_ever_started: false,
            has_finished: false,
            held: Vec::new(),
            ready: Vec::new(),
            review_at: now,
            timers_from: now,
            label: worker_label(&self.kind.name, info.partition()),
            info,
            slot: None,
            log,
            fork,
            cast_order: CastOrder::default(),
            alarm: self.receiver.alarm(),
        })
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        ServeInbox: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let fence = state.info.fence.rank();
        let label = state.label.clone();
        let serving = pin!(self.serve_inbox(state));
        Ok(call_chain::fenced(fence, call_chain::scope(label, CallChain::EMPTY, serving)).await?)
    }

    async fn post_stop(
        &self,
        _: ActorRef<Self::Msg>,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.return_held(state);
        self.end(state).await;
        Ok(())
    }
}
