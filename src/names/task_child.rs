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
//! After an orderly move the predecessor has certainly been dropped, and the successor does not wait.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tumen_actors::names::children::child::JobKind;
use tumen_actors::supervision::Failure;
use tumen_actors::tasks::Watchdog;
use tumen_core::names::children::jobs::{JobForm, SCHEDULE as RUN};
use tumen_core::sorting::CollectOrdered;
use tumen_core::supervision::{Supervision, Work};
use tumen_core::{Kind, SortedMap};

use super::task_context::TaskContext;
use super::{Child, ChildContext, Receive, Schedule, ScheduledRun};
use crate::error::{Error, Result, sources};
use crate::message::Message;
use crate::node::children::declarations::DeclaredJob;
use crate::node::children::jobs;
use crate::shards::Shard;

/// Time without a lease after which the future is dropped. The node checks twice a second.
const DROP_AFTER: Duration = Duration::from_secs(1);
/// Covers [`DROP_AFTER`], one late check, the drift of clocks, and the work of drop guards. **Nodes of different versions rely on
/// each other's times**, so this one must never fall, and that one must never rise.
const TAKEOVER_DELAY: Duration = Duration::from_millis(2500);
/// Longest delay of a start for the record of its job.
const RECORD_WITHIN: Duration = Duration::from_secs(1);
/// Time for an endless function to return after the stop signal, unless its job declares another.
const STOP_WITHIN: Duration = Duration::from_secs(4);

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
    pub(crate) job: DeclaredJob,
    pub(crate) function: TaskFunction,
    /// The limit of its watchdog, if it has one.
    pub(crate) progress_within: Option<Duration>,
    /// The stop time that the user has declared.
    pub(crate) stop_within: Option<Duration>,
}

/// The tasks of one node, by the kind of their children. It is a resource of that node.
pub(crate) struct DeclaredTasks(pub(crate) SortedMap<Kind, DeclaredTask>);

/// The child that runs a function. Each function has its own kind, so that it is placed only on nodes that declare it.
pub(crate) struct TaskChild {
    task: DeclaredTask,
    /// Number of instances before this one.
    restarts: u32,
}

/// The message of the schedule.
#[derive(Serialize, Deserialize)]
struct RunIsDue;

impl Message for RunIsDue {
    type Reply = ();
}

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
            let form = task.job.form;
            // An aborted run has to be repeated, while an endless function only continues elsewhere.
            let default =
                if form == JobForm::Scheduled { stop_deadline.max(STOP_WITHIN) } else { STOP_WITHIN };
            JobKind { form, stop_within: task.stop_within.unwrap_or(default) }
        };
        self.0.iter().map(|(kind, task)| (kind.clone(), describe(task))).collect_map()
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

        if cx.handed() != Some(&handover_for(known.restarts)) {
            wait_for_predecessor(cx).await?;
        }

        // The record should have this form before the start is logged. After a failure, the node retries in the background.
        drop(timeout(RECORD_WITHIN, jobs::record_form(cx.node_handle(), &task.job)).await);
        // A change of the pause restarts this instance.
        let is_paused = cx.node_handle().names().table().job(&task.job.name).is_some_and(|job| job.is_paused);

        let watchdog = task.progress_within.map(Watchdog::new);
        match &task.function {
            _ if is_paused => {}
            TaskFunction::Singleton(function) => spawn_endless(cx, function, watchdog, ())?,
            TaskFunction::Sharded(function) => {
                let shard = cx.shard().ok_or_else(|| Error::failed("a sharded task must run as a shard"))?;
                spawn_endless(cx, function, watchdog, shard)?;
            }
            TaskFunction::Scheduled(times, _) => cx.set_schedule(RUN, times.clone().for_job(), RunIsDue)?,
        }
        Ok(Self { task, restarts: known.restarts })
    }

    async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
        Some(handover_for(self.restarts.checked_add(1)?))
    }
}

impl Receive<RunIsDue> for TaskChild {
    async fn receive(&mut self, _: RunIsDue, cx: &mut ChildContext<Self>) -> Result<()> {
        let unscheduled = || Error::rejected("only its schedule runs this task");
        let TaskFunction::Scheduled(_, function) = &self.task.function else { return Err(unscheduled()) };
        let run = cx.scheduled_run().ok_or_else(unscheduled)?;

        let function = Arc::clone(function);
        let watchdog = self.task.progress_within.map(Watchdog::new);
        let context = TaskContext::new(cx, watchdog.clone(), run.clone());

        // The schedule retries a run that fails, so an error does not restart the child.
        let reply = cx.keep_reply::<()>()?;
        let task = Box::pin(async move {
            let result = function(context).await;
            match result {
                Ok(()) => reply.send(()),
                Err(failure) => reply.fail(Error::failed(failure.text)),
            };
            Ok(())
        });
        cx.spawner.spawn_as(Work::Schedule, RUN, watchdog, task).map_err(Error::failed)?;
        Err(Error::ReplyLater)
    }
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

async fn wait_for_predecessor(cx: &mut ChildContext<TaskChild>) -> Result<()> {
    tokio::select! {
        biased;
        () = cx.stopping() => Err(Error::failed("it was stopped before it started")),
        () = tokio::time::sleep(TAKEOVER_DELAY) => Ok(()),
    }
}

/// Starts a function that has to run until it is stopped.
fn spawn_endless<T: Send + 'static>(
    cx: &mut ChildContext<TaskChild>,
    function: &Function<T>,
    watchdog: Option<Watchdog>,
    work: T,
) -> Result<()> {
    let function = Arc::clone(function);
    let context = TaskContext::new(cx, watchdog.clone(), work);
    let stop_signal = cx.info.stop_signal.clone();

    let task = Box::pin(async move {
        match function(context).await {
            Ok(()) if stop_signal.is_stopping() => Ok(()),
            Ok(()) => Err(Failure::of("it returned, but it must run until `cx.stopping()` completes")),
            Err(failure) => Err(failure),
        }
    });
    cx.spawner.spawn(RUN, watchdog, task).map_err(Error::failed)
}
