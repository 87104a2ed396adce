//! Runs an async function once in the cluster, as the linked task of a child.
//!
//! The function may have started actors or threads that tumen cannot pause, so its future must be dropped before a successor
//! begins. Other nodes may take over as soon as the lease expires, but a leader election can let it expire too. So the
//! successor waits, as with Akka's `down-removal-margin`:
//!
//! ```text
//!  old node  ─ lease expires ─▶ paused ─ 1 to 1.6 s ─▶ dropped
//!  new node                 └─ at the earliest: the child starts ─ 2.5 s ─▶ the function is called
//! ```
//!
//! The successor doesn't wait if the predecessor's node has reported the exit, or if the cluster has had no other node.
//! [`tumen_actors::supervision::jobs`] covers work that can't be dropped.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tumen_actors::call_chain;
use tumen_actors::names::children::child::JobKind;
use tumen_actors::supervision::Failure;
use tumen_actors::supervision::jobs::{DROP_AFTER, JobInstance, TAKEOVER_DELAY};
use tumen_actors::tasks::Watchdog;
use tumen_core::names::Name;
use tumen_core::names::children::jobs::{JobForm, SCHEDULE as RUN};
use tumen_core::sorting::CollectOrdered;
use tumen_core::supervision::{Supervision, Work};
use tumen_core::{Kind, SortedMap};

use super::schedules::{StartRun, check_job_times};
use super::task_context::TaskContext;
use super::{Child, ChildContext, Schedule, ScheduledRun};
use crate::error::{Error, Result, sources};
use crate::node::Node;
use crate::shards::Shard;

/// Time after which an endless function counts as working, unless its job declares that it reports that itself.
const WORKS_AFTER: Duration = Duration::from_secs(3);
/// Time for an endless function to return after the stop signal, unless its job declares another.
const STOP_WITHIN: Duration = Duration::from_secs(4);
/// Time for which the start of a node waits for its cluster, to check an ambiguous cron expression.
const JOIN_WITHIN: Duration = Duration::from_secs(10);

type Function<T> = Arc<dyn Fn(TaskContext<T>) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

/// A function of the application, and when to call it.
#[derive(Clone)]
pub(crate) enum TaskFunction {
    Singleton(Function<()>),
    Sharded(Function<Shard>),
    Scheduled(Schedule, Function<ScheduledRun>),
}

/// A task as the builder declares it.
#[derive(Clone)]
pub(crate) struct DeclaredTask {
    pub(crate) function: TaskFunction,
    /// The limit of its watchdog, if it has one.
    pub(crate) progress_within: Option<Duration>,
    /// The stop time that the user has declared.
    pub(crate) stop_within: Option<Duration>,
    /// The time in which a run has to finish, or an endless function has to report that it works.
    pub(crate) time_limit: Option<Duration>,
}

/// The tasks of one node, by the kind of their children. It is a resource of that node.
pub(crate) struct DeclaredTasks(pub(crate) SortedMap<Kind, DeclaredTask>);

/// The child that runs a function. Each function has its own kind, so that it is placed only on nodes that declare it.
pub(crate) struct TaskChild;

/// Erases the types of a function and of its error.
pub(crate) fn erase<T, F, E>(function: impl Fn(TaskContext<T>) -> F + Send + Sync + 'static) -> Function<T>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    Arc::new(move |cx| {
        let future = function(cx);
        Box::pin(async move { future.await.map_err(|error| failure_of(&error, format!("{error:#}"))) })
    })
}

/// `text` has the alternate format, which includes the causes of an `anyhow::Error`.
fn failure_of(error: &dyn Any, text: String) -> Failure {
    let is_runtime_rejection = error.downcast_ref().is_some_and(Error::is_passing);
    Failure { text: sources::with_causes(error, text), is_runtime_rejection }
}

impl TaskFunction {
    pub(crate) const fn form(&self) -> JobForm {
        match self {
            Self::Singleton(_) => JobForm::Singleton,
            Self::Sharded(_) => JobForm::Sharded,
            Self::Scheduled(..) => JobForm::Scheduled,
        }
    }
}

impl DeclaredTasks {
    /// Describes the jobs for the runtime of a node with this stop deadline.
    pub(crate) fn kinds(&self, stop_deadline: Duration) -> BTreeMap<Kind, JobKind> {
        let describe = |task: &DeclaredTask| {
            let form = task.function.form();
            // An aborted run has to be repeated, while an endless function only continues elsewhere.
            let default =
                if form == JobForm::Scheduled { stop_deadline.max(STOP_WITHIN) } else { STOP_WITHIN };
            JobKind { form, stop_within: task.stop_within.unwrap_or(default) }
        };
        self.0.iter().map(|(kind, task)| (kind.clone(), describe(task))).collect_map()
    }

    /// Rejects an ambiguous cron expression, unless the cluster has stored the job with it. If the node can't tell in time, the
    /// start of the job does the same.
    pub(crate) async fn check_ambiguous_times(&self, node: &Node) -> Result<()> {
        for (kind, task) in self.0.iter() {
            if let TaskFunction::Scheduled(times, _) = &task.function
                && times.validate() == Ok(false)
                && matches!(timeout(JOIN_WITHIN, node.ready()).await, Ok(Ok(_)))
                && let Err(err) = check_job_times(node, &Name::new(kind.as_str())?, times)
            {
                return Err(Error::Registration(format!(
                    "the task \"{kind}\" has an invalid schedule: {err}"
                )));
            }
        }
        Ok(())
    }
}

impl Child for TaskChild {
    // The builder replaces it with the name of the function.
    const KIND: &'static str = "task";
    const SUPERVISION: Supervision = Supervision::new().drop_paused_after(DROP_AFTER);
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        let known = cx.node_handle().name_client().child_info(cx.name());
        let known = known.ok_or_else(|| Error::failed("it was terminated before it started"))?;
        let task = cx.get::<DeclaredTasks>()?.0.get(&known.spec.kind).cloned();
        let task = task.ok_or_else(|| Error::failed("this node does not declare the task"))?;

        let job = cx.info.job.clone().ok_or_else(|| Error::failed("its kind is not that of a task"))?;

        let has_proof_of_exit = cx.handed() == Some(&handover_for(known.restarts));
        wait_for_predecessors(cx, &job, has_proof_of_exit).await?;
        job.set_proof_of_exit(handover_for(known.restarts.saturating_add(1)));

        let node = cx.node_handle();
        // A change of the pause restarts this instance.
        let record =
            Name::new(known.spec.kind.as_str()).ok().and_then(|name| node.names().table().job(&name));
        let is_paused = record.is_some_and(|record| record.is_paused);
        let is_held = node.runtime().lease_guard().restore_pause().holds_work();
        if is_paused || is_held || matches!(task.function, TaskFunction::Scheduled(..)) {
            // No function is called now, so there is nothing to wait for.
            job.set_working();
        }

        let context = TaskContext::new(cx, job);
        match &task.function {
            _ if is_paused => {}
            TaskFunction::Singleton(function) => task.spawn_endless(cx, function, &context, ())?,
            TaskFunction::Sharded(function) => {
                let shard = cx.shard().ok_or_else(|| Error::failed("a sharded task must run as a shard"))?;
                task.spawn_endless(cx, function, &context, shard)?;
            }
            TaskFunction::Scheduled(times, function) => {
                let start_run = task.run_starter(cx, Arc::clone(function), context);
                cx.set_job_schedule(times.clone(), start_run)?;
            }
        }
        Ok(Self)
    }
}

impl DeclaredTask {
    /// Starts a function that has to run until it is stopped.
    fn spawn_endless<T: Send + 'static>(
        &self,
        cx: &mut ChildContext<TaskChild>,
        function: &Function<T>,
        context: &TaskContext,
        work: T,
    ) -> Result<()> {
        let function = Arc::clone(function);
        let watchdog = self.progress_within.map(Watchdog::new);
        let own = context.for_call(watchdog.clone(), work);
        let context = context.clone();
        let ready_within = self.time_limit;

        let task = Box::pin(async move {
            let job = context.job();
            tokio::select! {
                biased;
                result = job.call(async move { function(own).await }) => result?,
                failure = watch_readiness(job, ready_within) => return Err(failure),
            }
            if !context.is_stopping() {
                return Err(Failure::of("it returned, but it must run until `cx.stopping()` completes"));
            }
            job.wait_for_threads().await;
            Ok(())
        });
        cx.spawner.spawn(RUN, watchdog, task).map_err(Error::failed)
    }

    /// Returns the function with which the schedule's driver starts each attempt, as a linked task.
    fn run_starter(
        &self,
        cx: &ChildContext<TaskChild>,
        function: Function<ScheduledRun>,
        context: TaskContext,
    ) -> StartRun {
        let tasks = cx.info.tasks.clone();
        let Self { progress_within, time_limit, .. } = *self;

        Box::new(move |run| {
            let watchdog = progress_within.map(Watchdog::new);
            let function = Arc::clone(&function);
            let key_lifetime = run.key_lifetime;
            let own = context.for_call(watchdog.clone(), run);
            let (done, result) = oneshot::channel();

            let attempt = call_chain::keeping_keys(key_lifetime, attempt_run(function, own, done));
            let attempt = match time_limit {
                Some(limit) => timeout(limit, attempt)
                    .map(move |result| result.unwrap_or_else(|_| Err(too_long(limit))))
                    .boxed(),
                None => attempt.boxed(),
            };
            tasks.spawn(Work::Schedule, RUN, watchdog, attempt);
            result
        })
    }
}

/// Makes one attempt, and sends its result. An error of this future restarts the instance, whose exit is then the result.
async fn attempt_run(
    function: Function<ScheduledRun>,
    context: TaskContext<ScheduledRun>,
    done: oneshot::Sender<Result<(), String>>,
) -> Result<(), Failure> {
    let job = context.job().clone();
    match job.call(async move { function(context).await }).await {
        // Only the stop signal can tell the blocking work to return.
        Err(failure) if !job.has_returned() => return Err(failure),
        result => {
            job.wait_for_threads().await;
            // The driver stops with its instance.
            drop(done.send(result.map_err(|failure| failure.text)));
        }
    }
    Ok(())
}

fn too_long(limit: Duration) -> Failure {
    Failure::of(format!("it did not finish within its time limit of {limit:?}"))
}

/// Decides when an endless function works. Returns only if the function doesn't report that within its declared time.
async fn watch_readiness(job: &JobInstance, ready_within: Option<Duration>) -> Failure {
    let is_ready = timeout(ready_within.unwrap_or(WORKS_AFTER), job.working()).await.is_ok();
    if let Some(limit) = ready_within.filter(|_| !is_ready) {
        return Failure::of(format!("it did not call `cx.ready()` within {limit:?}"));
    }
    job.set_working();
    std::future::pending().await
}

impl fmt::Debug for DeclaredTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Returns the proof of an orderly end, for the instance with this number of restarts. It names that instance, because the
/// cluster passes the same bytes on if a node is lost before it has reported its start.
fn handover_for(restarts: u32) -> Bytes {
    format!("task ended before start {restarts}").into()
}

async fn wait_for_predecessors(
    cx: &mut ChildContext<TaskChild>,
    job: &JobInstance,
    has_proof_of_exit: bool,
) -> Result<()> {
    let actor_tracker = cx.node_handle().runtime().lease_guard().actor_tracker().clone();
    let exited = async {
        if !has_proof_of_exit && !actor_tracker.has_always_been_alone() {
            tokio::time::sleep(TAKEOVER_DELAY).await;
        }
        actor_tracker.jobs().wait_for_predecessors(job).await;
    };

    tokio::select! {
        biased;
        () = exited => Ok(()),
        () = cx.stopping() => Err(Error::failed("it was stopped before it started")),
    }
}
