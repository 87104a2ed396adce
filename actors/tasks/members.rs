//! Starts each *member*, which is a linked task or actor, and passes its failure to the owner. For a linked actor, a
//! task waits for it to exit.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{AbortHandle, Abortable};
use tokio::time::Instant;
use tumen_core::supervision::{ActorName, HandlerKind, SUCCEEDED_AFTER, Work};

use super::follow_up::{FollowUp, TaskFuture};
use super::inbox::SENDER;
use super::linked_actor::{ActorKeeper, KillOnDrop};
use super::linked_streams::stream_of_task;
use super::{Owner, State, Stop, Tasks, Watchdog};
use crate::call_chain::as_part_of;
use crate::supervision::{ActorTracker, Count, Failure, Interrupted, Part, StopSignal, WorkOutcome, WorkRun};
use crate::task;

/// Age from which the return of a task is logged.
const LONG_LIVED_FROM: Duration = Duration::from_secs(60);
/// Beginning of the names of tumen's own tasks, such as monitors.
const OWN_PREFIX: &str = "tumen.";

/// The work of a member.
pub(super) enum Job {
    /// The last field is [`Work::Schedule`] if the task carries out a scheduled run, and otherwise [`Work::Task`].
    Task(TaskFuture, Option<Watchdog>, Work),
    Actor(ActorKeeper),
}

/// A running task or actor. Dropping this aborts it.
pub(super) struct Member {
    id: u64,
    pub(super) origin: Origin,
    handle: Handle,
}

/// What has started a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The owner's start, or tumen itself. Linked actors count too, because they never finish.
    Start,
    Handler,
    Schedule,
}

enum Handle {
    Task(AbortHandle, Weak<FollowUp>),
    Actor(KillOnDrop),
}

/// Counts a member as alive until its tokio task is dropped.
struct Alive {
    tasks: Tasks,
    name: Arc<str>,
    id: u64,
}

/// Counts the outcomes of one task.
#[derive(Clone)]
struct TaskCounter {
    actor_tracker: ActorTracker,
    actor: ActorName,
    name: Arc<str>,
    work: Work,
    has_watchdog: bool,
}

impl Tasks {
    /// Starts a member, replacing any member with the same name. Does nothing if the owner is stopping.
    pub(super) fn start(&self, name: Arc<str>, job: Job) {
        let Some(owner) = self.0.state.lock().owner.clone() else { return };
        match job {
            Job::Task(future, watchdog, work) => {
                let (abort, registration) = AbortHandle::new_pair();
                let follow_up = Arc::new(FollowUp::default());
                let handle = Handle::Task(abort.clone(), Arc::downgrade(&follow_up));
                let origin = match work {
                    _ if name.starts_with(OWN_PREFIX) => Origin::Start,
                    Work::Schedule => Origin::Schedule,
                    _ => Origin::Handler,
                };
                let Some(alive) = self.add(name, origin, handle) else { return };
                task::spawn(async move {
                    let label = owner.label.clone();
                    let fence = owner.fence;
                    let run =
                        as_part_of(label, fence, alive.run_all(owner, future, watchdog, work, follow_up));
                    let run = Abortable::new(run, registration);
                    if let Ok(Err(reason)) = SENDER.scope(abort, run).await {
                        alive.report("task", Err(reason));
                    }
                });
            }
            Job::Actor(ActorKeeper { actor, ended, is_owner }) => {
                let Some(alive) = self.add(name, Origin::Start, Handle::Actor(actor)) else { return };
                task::spawn(async move {
                    let exit = ended.await;
                    if exit.is_err() || is_owner {
                        alive.report("actor", exit);
                    }
                });
            }
        }
    }

    /// Starts a task immediately, for code of tumen that runs outside the owner's handlers. A stopping owner drops the task.
    pub fn spawn(&self, work: Work, name: &str, watchdog: Option<Watchdog>, task: TaskFuture) {
        self.start(name.into(), Job::Task(task, watchdog, work));
    }

    /// Starts a task, or runs it after the one that has this name. A linked actor with this name stays.
    pub(super) fn ensure(&self, name: Arc<str>, future: TaskFuture) {
        let present = self.0.state.lock().members.get(&name).map(|member| match &member.handle {
            Handle::Task(_, follow_up) => Some(Weak::clone(follow_up)),
            Handle::Actor(_) => None,
        });
        let queued = match present {
            Some(None) => return,
            Some(Some(follow_up)) if let Some(follow_up) = follow_up.upgrade() => follow_up.set(future),
            _ => Err(future),
        };
        if let Err(future) = queued {
            self.start(name, Job::Task(future, None, Work::Task));
        }
    }

    /// Aborts the tasks, runs the owner's stop hook, and gracefully stops the linked actors.
    pub(crate) async fn stop_after(&self, hook: impl Future<Output = ()>) {
        self.close();
        hook.await;
        let stop = |member: &Member| match &member.handle {
            Handle::Actor(actor) => Some(actor.stop()),
            Handle::Task(..) => None,
        };
        let stops: Vec<_> = self.0.state.lock().members.values().filter_map(stop).collect();
        task::join_all(stops).await;
        self.wait_for_aborted().await;
    }

    fn add(&self, name: Arc<str>, origin: Origin, handle: Handle) -> Option<Alive> {
        self.update(|state| {
            if state.is_closed {
                return None;
            }
            if state.stop != Stop::NotBegun {
                self.signal().request();
            }

            state.alive += 1;
            state.last_id += 1;
            state.members.insert(Arc::clone(&name), Member { id: state.last_id, origin, handle });
            Some(Alive { tasks: self.clone(), name, id: state.last_id })
        })
    }
}

impl Alive {
    async fn run_all(
        &self,
        owner: Owner,
        future: TaskFuture,
        mut watchdog: Option<Watchdog>,
        work: Work,
        follow_up: Arc<FollowUp>,
    ) -> Result<(), Interrupted> {
        let mut next = Some((owner, future));
        while let Some((owner, future)) = next {
            self.run_task(owner, future, watchdog.take(), work).await?;
            // A running task doesn't hold its owner, whose registration would otherwise outlive it.
            let owner = self.tasks.0.state.lock().owner.clone();
            next = owner.zip(follow_up.take_or_close());
        }
        Ok(())
    }

    async fn run_task(
        &self,
        owner: Owner,
        mut future: TaskFuture,
        watchdog: Option<Watchdog>,
        work: Work,
    ) -> Result<(), Interrupted> {
        // The task that this one replaces may be in a poll on another thread.
        self.tasks.wait_for_aborted().await;
        let actor = owner.name();
        let Owner { supervised, label, entity_policy, .. } = owner;
        // A stream's task serves a call, so it isn't background work and isn't paused.
        let pause = supervised.actor_tracker().restore_pause();
        if pause.holds_work() && stream_of_task(&self.name).is_none() {
            tokio::select! {
                biased;
                () = self.tasks.signal().stopping() => return Ok(()),
                () = pause.wait_for_work() => {}
            }
        }

        let entity = entity_policy.is_some().then(|| Arc::clone(&label));
        let part = Part::Task { name: Arc::clone(&self.name), entity };
        let own = supervised.watch_part(part, StopSignal::default());
        drop(supervised);

        let actor_tracker = own.actor_tracker().clone();
        let has_watchdog = watchdog.is_some();
        let counter = TaskCounter { actor_tracker, actor, name: Arc::clone(&self.name), work, has_watchdog };
        if let Some(watchdog) = watchdog {
            let signal = self.tasks.signal().clone();
            let counter = counter.clone();
            let on_progress = move || counter.record(&WorkOutcome::Succeeded);
            future =
                Box::pin(async move { watchdog.watch(future, || signal.is_stopping(), on_progress).await });
        }

        let begun_at = Instant::now();
        let mut run = own.run(HandlerKind::Other, future);
        if let Some(policy) = &entity_policy {
            run = run.of_entity(&label, policy);
        }
        let result = run.task().await.and_then(|result| result.map_err(Interrupted::from));
        self.record_end(&counter, &result, begun_at.elapsed());
        result
    }

    fn record_end(&self, counter: &TaskCounter, result: &Result<(), Interrupted>, age: Duration) {
        let is_stopping = self.tasks.signal().is_stopping();
        // An endless task also returns `Ok` at each stop. Without a watchdog, only its age shows that it has worked.
        let has_completed = result.is_ok() && !(is_stopping && self.is_of_start());
        if has_completed || (age >= SUCCEEDED_AFTER && !counter.has_watchdog) {
            counter.record(&WorkOutcome::Succeeded);
        }
        if is_stopping {
            return;
        }

        match result {
            Ok(()) if age >= LONG_LIVED_FROM || self.is_of_start() => counter.log_return(age),
            Err(err) if err.is_fault() => counter.record(&WorkOutcome::Failed(err.to_string())),
            Ok(()) | Err(_) => {}
        }
    }

    /// Returns whether the start of a child has spawned this task. Such a task usually runs for as long as its owner.
    fn is_of_start(&self) -> bool {
        let state = self.tasks.0.state.lock();
        state.members.get(&self.name).is_some_and(|member| member.origin == Origin::Start)
    }

    /// Makes the owner exit, unless it has cancelled this member or is stopping anyway. A stream's task aborts only its
    /// stream.
    fn report(&self, noun: &str, exit: Result<(), Interrupted>) {
        let name = &*self.name;
        let exit = match exit {
            Ok(()) | Err(Interrupted::LeaseLost) => exit,
            Err(Interrupted::Replaced) => return,
            Err(Interrupted::Panicked(err)) => {
                Err(Interrupted::Panicked(format!("in its {noun} {name:?}: {err}")))
            }
            Err(err) => {
                Err(Failure { text: format!("its {noun} {name:?} failed: {err}"), ..err.into() }.into())
            }
        };

        let stream = stream_of_task(name);
        let owner = self.tasks.update(|state| {
            if !self.is_member_of(state) {
                return None;
            }
            let owner = state.owner.as_ref()?.name();
            if let Some(stream) = stream {
                state.abort_stream(stream);
            } else if !state.is_closed && !self.tasks.signal().is_stopping() {
                state.close();
                state.exit = Some(exit.clone());
            }
            Some(owner)
        });
        let Some(actor) = owner else { return };

        // A handler that waits for the signal would otherwise delay the restart.
        if stream.is_none() {
            self.tasks.signal().request();
        }
        // The drop itself is logged, with a limit.
        if let Err(error) = exit
            && error != Interrupted::LeaseLost
        {
            tracing::warn!(%actor, name, %error, "linked {noun} failed");
        }
    }

    fn is_member_of(&self, state: &State) -> bool {
        state.members.get(&self.name).is_some_and(|member| member.id == self.id)
    }
}

impl TaskCounter {
    fn record(&self, outcome: &WorkOutcome) {
        // The schedule counts the result that its run returns. It can't see a panic or an expired watchdog.
        let is_counted_elsewhere = self.work == Work::Schedule && matches!(outcome, WorkOutcome::Succeeded);
        if is_counted_elsewhere || !self.is_background_work() {
            return;
        }

        let run = WorkRun::new(self.work, &self.actor, &self.name);
        self.actor_tracker.work().record(if self.has_watchdog { run } else { run.endless() }, outcome);
    }

    /// Logs the return of a long-lived task, because a consumer that returns by mistake leaves no other trace.
    fn log_return(&self, age: Duration) {
        let Self { actor_tracker, actor, name, work, .. } = self;
        if *work == Work::Task
            && self.is_background_work()
            && actor_tracker.count_for_log(actor, Count::TaskReturn, 1)
        {
            tracing::info!(%actor, name = &**name, ?age, "long-lived task returned, its owner continues without it");
        }
    }

    /// Returns false for tumen's own tasks, and for a stream's task, which serves a call.
    fn is_background_work(&self) -> bool {
        !self.name.starts_with(OWN_PREFIX) && stream_of_task(&self.name).is_none()
    }
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.tasks.update(|state| {
            state.alive -= 1;
            if self.is_member_of(state) {
                state.members.remove(&self.name);
            }
        });
    }
}

impl State {
    pub(super) fn abort_late_tasks(&mut self) {
        self.stop = Stop::Overdue;
        let Some(owner) = &self.owner else { return };
        let actor = owner.name();
        self.members.retain(|name, member| {
            if !member.is_actor() {
                owner.supervised.actor_tracker().count(&actor, Count::Kill);
                tracing::warn!(%actor, name = &**name, "task aborted, it did not finish in time");
            }
            member.is_actor()
        });
    }
}

impl Member {
    pub(super) const fn is_actor(&self) -> bool {
        matches!(self.handle, Handle::Actor(_))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Handle::Task(task, _) = &self.handle {
            task.abort();
        }
    }
}
