//! Starts, restarts and stops the instances of a worker. The worker's actor and mailbox stay, so the partition's other
//! workers notice nothing.
//!
//! ```text
//!  pausing ─▶ starting ─▶ running ─ the partition moves ─▶ ended
//!    ▲ ▲─ fails ─┴───────────┤
//!    └──── restoring ◀───────┘ a restore writes records; start hooks then see the whole restored state
//! ```

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tumen_core::ids::GroupId;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{HandlerKind, Supervision, Trouble};

use super::{PartitionWorker, PartitionWorkerState, log_changes, panic_text};
use crate::calls::state_machine::StateMachine;
use crate::calls::{RunningWorker, WorkerFactory, WorkerInfo};
use crate::clock::random_u64;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::replication::WorkerLog;
use crate::supervision::{Count, Failure, Interrupted, Reported};

/// A problem that clears within this time is not shown in health, and moves no partition.
const BRIEF: Duration = Duration::from_secs(1);
/// Maximum number of times that the default start timeout doubles.
const DOUBLINGS_MAX: u32 = 8;

type Started = Result<Box<dyn RunningWorker>, Interrupted>;

/// The stage of a worker's present instance.
pub(super) enum InstanceState {
    Pausing {
        until: Instant,
    },
    /// The actor polls the start between its messages, so that it can respond to them, or stop, during the start.
    Starting {
        start: BoxFuture<'static, Started>,
        since: Instant,
    },
    Running {
        since: Instant,
    },
    /// The instance has run no hook, and only applies restored records.
    Restoring,
    Ended,
}

/// The recent failures of a worker.
#[derive(Default)]
pub(super) struct Failures {
    in_a_row: u32,
    /// Number of starts that timed out.
    slow_starts: u32,
    /// Beginning of the first start that failed since the worker last ran.
    pub(super) starts_fail_since: Option<Instant>,
    /// The last failure since the worker last ran.
    pub(super) last: Option<String>,
    /// Keeps the problem listed in the cluster's health.
    reported: Option<Reported>,
}

/// A placeholder for while there is no instance.
pub(super) struct AbsentWorker;

impl RunningWorker for AbsentWorker {
    fn handle(&mut self, _: MessageId, _: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async { Err(CallError::NotReady) })
    }
}

impl PartitionWorker {
    /// Returns whether [`Self::advance`] may have anything to do.
    #[inline]
    pub(super) fn must_advance(&self, state: &PartitionWorkerState) -> bool {
        !matches!(state.instance_state, InstanceState::Running { .. })
            || self.lease_guard.restore_pause().blocks_calls()
    }

    /// Takes all steps that are due.
    ///
    /// # Errors
    /// The partition's log is unusable, which no restart of this worker mends.
    pub(super) async fn advance(&self, state: &mut PartitionWorkerState) -> Result<(), Failure> {
        while state.slot.is_some() && !self.stop_signal.is_stopping() {
            let is_restoring = self.lease_guard.restore_pause().blocks_calls()
                && state.info.partition().group == GroupId::Users;
            // A restore doesn't touch a worker without a log, and a stop would lose its state.
            let must_stop = is_restoring && state.log.is_some();

            match &mut state.instance_state {
                InstanceState::Running { .. } | InstanceState::Starting { .. } if must_stop => {
                    self.await_restore(state).await?;
                }
                InstanceState::Pausing { .. } if is_restoring => self.await_restore(state).await?,
                InstanceState::Pausing { until } if *until > Instant::now() => {
                    state.alarm.set(Some(*until));
                    break;
                }
                InstanceState::Pausing { .. } => self.begin_start(state)?,
                InstanceState::Restoring if !is_restoring => self.begin_start(state)?,
                InstanceState::Starting { start, since } => {
                    let since = *since;
                    let polled = start.as_mut().poll(&mut state.alarm.context());
                    let Poll::Ready(started) = polled else { break };
                    self.handle_start_ended(state, since, started);
                }
                InstanceState::Running { .. } | InstanceState::Restoring if !state.held.is_empty() => {
                    let held = std::mem::take(&mut state.held);
                    if let Err(err) = self.serve(state, held).await {
                        self.handle_failure(state, &err);
                    }
                }
                InstanceState::Running { .. } | InstanceState::Restoring | InstanceState::Ended => break,
            }
        }

        self.review_held(state);
        Ok(())
    }

    fn begin_start(&self, state: &mut PartitionWorkerState) -> Result<(), Failure> {
        drop_instance(state);
        state.log.iter().try_for_each(WorkerLog::check_readable)?;

        let factory = self.kind.factory.clone();
        let info = state.info.clone();
        let log = state.log.clone();
        let replication = state.fork.is_some().then(|| self.replication.clone());
        let kind_index = self.kind_index;
        let supervised = self.supervised.clone();
        let limit = self.start_limit(&state.failures);
        let tasks = self.new_tasks(state);
        let previous_tasks = std::mem::replace(&mut state.tasks, tasks.clone());

        let start = Box::pin(async move {
            let group = info.partition().group;
            // Loading a state is tumen's work, and a retry would take just as long. So the start's time limit begins afterwards.
            if let Some(replication) = replication {
                Box::pin(replication.anti_entropy().adopt(info.fence, kind_index.0.into())).await;
            }
            let machine = load(log.as_ref()).await;

            let hooks = pin!(async {
                previous_tasks.wait_for_aborted().await;
                let mut worker = match factory {
                    WorkerFactory::Unreplicated(starter) => starter(info).await?,
                    WorkerFactory::Replicated(_) => create(info, log.as_ref(), machine?),
                };
                worker.connect(supervised.stop_signal(), tasks);
                worker.promote().await?;
                log_changes(&mut *worker, log.as_ref()).map_err(Failure::of)?;
                Ok::<_, Failure>(worker)
            });

            let run = supervised.run(HandlerKind::Start, hooks).within(limit);
            let run = if group == GroupId::Users { run } else { run.without_lease() };
            run.await?.map_err(Interrupted::from)
        });

        state.instance_state = InstanceState::Starting { start, since: Instant::now() };
        Ok(())
    }

    /// Returns the start timeout. The default doubles with each start that timed out, so a worker that sets no timeout
    /// eventually starts however long it takes.
    fn start_limit(&self, failures: &Failures) -> Duration {
        let limit = self.kind.supervision.start_limit();
        let is_default = limit == Supervision::new().start_limit();
        if is_default { limit * 2_u32.pow(failures.slow_starts.min(DOUBLINGS_MAX)) } else { limit }
    }

    fn handle_start_ended(&self, state: &mut PartitionWorkerState, since: Instant, started: Started) {
        let reason = match started {
            Ok(worker) => {
                state.worker = worker;
                state.instance_state = InstanceState::Running { since: Instant::now() };
                state.slot.iter().for_each(|slot| slot.set_running(state.actor, true));
                state.tasks.handle_owner_started();
                if state.tasks.has_news() {
                    state.alarm.wake();
                }
                return self.announce_start(state);
            }
            Err(
                reason @ (Interrupted::Restarted
                | Interrupted::Replaced
                | Interrupted::Killed
                | Interrupted::LeaseLost),
            ) => {
                return self.handle_failure(state, &reason);
            }
            Err(Interrupted::Failed(reason)) => reason,
            Err(reason) => {
                state.failures.slow_starts += u32::from(matches!(reason, Interrupted::TimedOut(_)));
                reason.to_string()
            }
        };

        self.supervised.actor_tracker().count(self.supervised.actor(), Count::FailedStart);
        let delay = self.pause(state, &reason);
        if state.failures.starts_fail_since.is_none() {
            tracing::warn!(
                worker = &*state.label,
                error = reason,
                "worker did not start, retrying with growing pauses"
            );
        }

        if state.failures.starts_fail_since.get_or_insert(since).elapsed() + delay >= BRIEF {
            self.report(state, Trouble::FailsToStart, &reason);
            let actor = state.actor;
            let kind = self.kind.name.clone();
            // The manager may have exited by now.
            drop(self.manager.cast(PartitionManagerMsg::WorkerFailsToStart { actor, kind, reason }));
        }
    }

    fn announce_start(&self, state: &mut PartitionWorkerState) {
        let Failures { in_a_row, slow_starts, .. } = state.failures;
        state.failures = Failures { in_a_row, slow_starts, ..Failures::default() };
        if !std::mem::replace(&mut state.has_ever_started, true) {
            state.slot.iter().for_each(|slot| slot.handle_started(None));
        }
        let actor = state.actor;
        drop(self.manager.cast(PartitionManagerMsg::WorkerStarted { actor, kind: self.kind.name.clone() }));
    }

    /// Handles an instance that can't continue. The next instance of a replicated worker begins with the state at the
    /// end of the log.
    pub(super) fn handle_failure(&self, state: &mut PartitionWorkerState, reason: &Interrupted) {
        if let InstanceState::Running { since } = state.instance_state {
            if *reason == Interrupted::Replaced {
                // Its slot is closed, so only its stop hooks still run.
                return;
            }
            if since.elapsed() >= Supervision::STABLE_AFTER {
                state.failures.in_a_row = 0;
            }
        }

        drop_instance(state);
        if self.stop_signal.is_stopping() {
            return;
        }

        let actor_tracker = self.supervised.actor_tracker();
        actor_tracker.count(self.supervised.actor(), Count::Restart);
        self.supervised.record_restart(reason);
        match reason {
            Interrupted::Restarted | Interrupted::LeaseLost => {
                state.instance_state = InstanceState::Pausing { until: Instant::now() };
                return;
            }
            Interrupted::Failed(reason) | Interrupted::PassedOn(reason) => {
                actor_tracker.record_failure(self.supervised.actor(), reason);
            }
            _ => {}
        }

        let reason = reason.to_string();
        if self.pause(state, &reason) > BRIEF {
            self.report(state, Trouble::KeepsFailing, &reason);
        }
    }

    fn pause(&self, state: &mut PartitionWorkerState, reason: &str) -> Duration {
        state.failures.in_a_row = state.failures.in_a_row.saturating_add(1);
        state.failures.last = Some(reason.to_owned());
        // Without any delay, a start that fails immediately would never yield its thread.
        let delay =
            self.kind.supervision.pause(state.failures.in_a_row, random_u64()).max(Duration::from_millis(1));
        tracing::debug!(worker = &*state.label, error = reason, retry_in = ?delay, "worker failed, restarting it");
        state.instance_state = InstanceState::Pausing { until: Instant::now() + delay };
        delay
    }

    fn report(&self, state: &mut PartitionWorkerState, problem: Trouble, reason: &str) {
        let reported =
            self.supervised.actor_tracker().report(self.supervised.actor().clone(), problem, reason);
        state.failures.reported.replace(reported);
    }

    /// Reports to health that calls are failing because a start is slow.
    pub(super) fn report_delay(&self, state: &mut PartitionWorkerState) {
        if let InstanceState::Starting { since, .. } = state.instance_state
            && since.elapsed() >= BRIEF
            && state.failures.reported.is_none()
        {
            self.report(
                state,
                Trouble::Stuck,
                "it is still loading its state or running its start hooks, and calls fail",
            );
        }
    }

    async fn await_restore(&self, state: &mut PartitionWorkerState) -> Result<(), Failure> {
        self.end(state).await;
        let machine = load(state.log.as_ref()).await?;
        state.worker = create(state.info.clone(), state.log.as_ref(), machine);
        state.instance_state = InstanceState::Restoring;
        self.announce_start(state);
        Ok(())
    }

    /// Called when the partition is about to stop. A start that may be nearly done gets a little time, and no new start
    /// begins.
    pub(super) async fn finish_start(&self, state: &mut PartitionWorkerState) {
        if let InstanceState::Starting { start, since } = &mut state.instance_state
            && state.failures.last.is_none()
            && let Ok(Ok(worker)) = timeout(BRIEF.saturating_sub(since.elapsed()), start).await
        {
            state.worker = worker;
            state.instance_state = InstanceState::Running { since: Instant::now() };
        }
        if !matches!(state.instance_state, InstanceState::Running { .. }) {
            drop_instance(state);
        }
        self.return_held(state);
    }

    /// Runs the `hand_over` hook, logs what it commits, and stops the instance. The partition moves even if this fails.
    pub(super) async fn hand_over(&self, state: &mut PartitionWorkerState) {
        let is_writable = state.log.is_some() && !self.lease_guard.restore_pause().blocks_calls();
        if is_writable
            && matches!(state.instance_state, InstanceState::Running { .. })
            && !self.supervised.is_replaced()
        {
            let worker = &mut state.worker;
            // The watchdog logs an interruption.
            drop(self.supervised.run(HandlerKind::HandOver, pin!(async { worker.hand_over().await })).await);
            if let Err(error) = log_changes(&mut **worker, state.log.as_ref()) {
                tracing::warn!(
                    worker = &*state.label,
                    error = error.to_string(),
                    "changes of on_handover not logged, the partition moves without them"
                );
            }
        }

        self.end(state).await;
    }

    /// Runs the stop hooks if the instance has started, and drops it.
    pub(super) async fn end(&self, state: &mut PartitionWorkerState) {
        if matches!(state.instance_state, InstanceState::Running { .. }) {
            let worker = &mut state.worker;
            let tasks = &state.tasks;
            drop(
                self.supervised
                    .run(HandlerKind::Stop, pin!(tasks.stop_after(async { worker.stop().await })))
                    .await,
            );
        }
        drop_instance(state);
    }
}

/// Returns the state at the end of the log, if the worker has a log.
async fn load(log: Option<&WorkerLog>) -> Result<Option<Box<dyn StateMachine>>, Failure> {
    let Some(log) = log else { return Ok(None) };
    match log.state_machine().await {
        Ok(machine) => Ok(Some(machine)),
        Err(CallError::WorkerFailed(err)) => Err(Failure::of(err.text)),
        Err(err) => Err(Failure::of(err)),
    }
}

/// Creates a replicated worker from its state, without running a hook.
fn create(
    info: WorkerInfo,
    log: Option<&WorkerLog>,
    machine: Option<Box<dyn StateMachine>>,
) -> Box<dyn RunningWorker> {
    match log.zip(machine) {
        Some((log, machine)) => machine.into_worker(info, log.change_buffer()),
        None => Box::new(AbsentWorker),
    }
}

fn drop_instance(state: &mut PartitionWorkerState) {
    state.slot.iter().for_each(|slot| slot.set_running(state.actor, false));
    state.tasks.end();
    let worker = std::mem::replace(&mut state.worker, Box::new(AbsentWorker));
    let instance_state = std::mem::replace(&mut state.instance_state, InstanceState::Ended);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| drop((worker, instance_state)))) {
        tracing::warn!(
            worker = &*state.label,
            error = panic_text(&*panic),
            "worker panicked when it was dropped"
        );
    }
}
