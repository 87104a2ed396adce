//! Declares async functions that run once in the cluster.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::Kind;
use tumen_core::names::children::declared::{DeclaredJob, DeclaredWork};
use tumen_core::names::children::shards::Mapping;
use tumen_core::names::{Name, Specification};

use super::Builder;
use crate::error::{Error, Result};
use crate::names::task_child::{DeclaredTask, TaskChild, TaskFunction, erase};
use crate::names::task_context::TaskContext;
use crate::names::{ChildSpec, Schedule, ScheduledRun, child_kind};
use crate::node::children::child_kind::ChildKind;
use crate::node::children::declarations::checks;
use crate::shards::Shard;

/// # Functions that run once in the cluster
impl<C> Builder<C> {
    /// Runs an async function on exactly one node of the cluster, and moves it to another node if that one stops or fails.
    /// Each node declares the task with its own closure, which can capture pools, clients and actors.
    ///
    /// - The function should run until [`TaskContext::stopping`] completes. If it returns earlier, fails or panics,
    ///   tumen calls it again with increasing backoff.
    /// - **The function's future is dropped before another node calls the function**, unless the process or its runtime
    ///   is frozen. So a drop guard can stop any actors, threads or listeners that the function has started. The future
    ///   keeps running through an ordinary leader election.
    /// - To guarantee this, a start waits 2.5 s unless the previous instance's node has reported its exit. So the first start
    ///   and a failover wait, while a deploy or a restart after an error doesn't.
    /// - Run blocking work with [`TaskContext::spawn_blocking`], so that the guarantee covers it.
    /// - The function can return any error type. To see the causes of an error in [`Admin::jobs`](crate::Admin::jobs) and the
    ///   health check, return an `anyhow::Error` or a `Box<dyn Error + Send + Sync>`.
    ///
    /// The task is a [singleton](Self::singleton) whose name and kind are `name`: 1 to 128 letters, digits and `._-@:`.
    /// [`Builder::start`] reports a name that is invalid, or that another kind of child already uses.
    ///
    /// ```no_run
    /// use tumen::tasks::TaskContext;
    /// # #[derive(Clone)] struct Pool;
    /// # async fn import_page(_: &Pool, page: u64) -> anyhow::Result<u64> { Ok(page + 1) }
    ///
    /// async fn import(pool: Pool, cx: TaskContext) -> anyhow::Result<()> {
    ///     let mut page = cx.saved()?.unwrap_or(0);
    ///     while !cx.is_stopping() {
    ///         page = import_page(&pool, page).await?;
    ///         cx.save(&page).await?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// # fn f(builder: tumen::Builder, pool: Pool) {
    /// let builder = builder.singleton_task("importer", move |cx| import(pool.clone(), cx));
    /// # }
    /// ```
    ///
    /// # Why two invocations don't overlap
    /// - In a move, a drain or a restart, the next invocation begins only once the future is gone and its
    ///   `cx.spawn_blocking` work has returned. If that takes longer than the stop time, health reports `actor_blocking`.
    /// - A node that loses its lease pauses the function's future. Actors and threads that the function has started keep
    ///   running.
    /// - If the lease returns within 1 s, as it does after an ordinary election, the future resumes. Otherwise the node
    ///   drops the future, at most 1.6 s after the lease expired.
    /// - Another node can start the child only after that lease has expired. That node then waits 2.5 s before it calls
    ///   the function. The child's status is `starting` meanwhile.
    /// - The wait is skipped if the previous instance's node has reported its end, as after a move or after the function
    ///   has returned. It is also skipped on a cluster's only node.
    /// - **If a job is still blocking a thread when another node could start it, its process exits** with status 1, and logs why.
    ///   That is 2.1 s after the node has lost its lease, or 1 s after it has stopped. A job that is only waiting never
    ///   causes an exit, and neither does a job on a lone node without an arbiter.
    ///
    /// Two invocations can still overlap while the process is frozen, or with `consistency = "available"`. When a frozen
    /// process resumes, it drops the future as soon as it learns of the new instance, or after 1 s. If the process resumes
    /// before its grace period is over, the future continues.
    ///
    /// # Changing the form of a job
    /// A deploy can turn a sharded job into a singleton with the same name, or the reverse. The old form keeps running
    /// until the last node that declares it has stopped. Each shard's saved state stays, so a rollback finds it again. A
    /// `singleton_task` and a `scheduled_task` with the same name share one saved state.
    #[doc(alias = "leader election")]
    pub fn singleton_task<F, E>(
        self,
        name: impl AsRef<str>,
        function: impl Fn(TaskContext) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.declare_task(name.as_ref(), None, TaskFunction::Singleton(erase(function)))
    }

    /// Like [`Self::singleton_task`], but runs `count` instances, spread evenly over the nodes. The instances
    /// form a [set of shards](Self::shards), and each instance reads its index from [`TaskContext::shard`].
    ///
    /// ```no_run
    /// # async fn consume(partition: u32) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.sharded_task("orders", 12, |cx| consume(cx.shard().index()));
    /// # }
    /// ```
    pub fn sharded_task<F, E>(
        self,
        name: impl AsRef<str>,
        count: u32,
        function: impl Fn(TaskContext<Shard>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.declare_task(name.as_ref(), Some(count), TaskFunction::Sharded(erase(function)))
    }

    /// Like [`Self::singleton_task`], but calls the function at a fixed interval, or at the times of a cron expression.
    /// Runs never overlap.
    ///
    /// A run is complete when the function returns `Ok`. After an error, a panic or a failover, tumen retries the run with the
    /// same [due time](ScheduledRun::due), as it does for [any schedule](crate::ChildContext::schedule). So return an error if
    /// you interrupt a run because of [`TaskContext::stopping`]. [`Builder::start`] reports invalid times.
    ///
    /// ```no_run
    /// # use std::time::{Duration, SystemTime};
    /// # async fn send_report(until: SystemTime) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let hourly = Duration::from_secs(3600); // or "0 * * * *", with the feature `cron`
    /// let builder = builder.scheduled_task("report", hourly, |cx| send_report(cx.scheduled_run().due()));
    /// # }
    /// ```
    pub fn scheduled_task<F, E>(
        self,
        name: impl AsRef<str>,
        times: impl Into<Schedule>,
        function: impl Fn(TaskContext<ScheduledRun>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.declare_task(name.as_ref(), None, TaskFunction::Scheduled(times.into(), erase(function)))
    }

    /// Gives a singleton, sharded or scheduled task a [watchdog](crate::supervision::Watchdog). Call it after you have declared
    /// the task. If the function doesn't call [`TaskContext::progress`] for `limit`, tumen drops its future, counts a failure,
    /// and calls the function again. Each shard and each run has its own watchdog.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn import(_: tumen::tasks::TaskContext) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.singleton_task("importer", import).task_watchdog("importer", Duration::from_secs(60));
    /// # }
    /// ```
    pub fn task_watchdog(mut self, name: impl AsRef<str>, limit: Duration) -> Self {
        if let Some(task) = self.declared_task(name.as_ref(), "watchdog") {
            task.progress_within = Some(limit);
        }
        self
    }

    /// Sets how long a task may take to return once [`TaskContext::stopping`] has completed. tumen then drops its future.
    /// Call this method after you have declared the task.
    ///
    /// The default is 4 s for a singleton or sharded task, and the node's `stop_deadline` for a scheduled run. On a
    /// stopping node, a task gets at most two thirds of `stop_deadline`, because the node needs the rest for its handover.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn import(_: tumen::tasks::TaskContext) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.singleton_task("importer", import).task_stop_within("importer", Duration::from_secs(30));
    /// # }
    /// ```
    pub fn task_stop_within(mut self, name: impl AsRef<str>, limit: Duration) -> Self {
        if let Some(task) = self.declared_task(name.as_ref(), "stop time") {
            task.stop_within = Some(limit);
        }
        self
    }

    /// Declares that a singleton or sharded task calls [`TaskContext::ready`] within `limit`, as soon as it works. Call this
    /// method after you have declared the task. If the function takes longer, tumen drops its future, and counts a failed start.
    ///
    /// Without this declaration, a function counts as working once it has run for 3 s. Declare readiness if your function can take
    /// longer to fail, for example because its connection attempt times out after 30 s.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn import(_: tumen::tasks::TaskContext) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.singleton_task("importer", import).task_ready_within("importer", Duration::from_secs(60));
    /// # }
    /// ```
    pub fn task_ready_within(self, name: impl AsRef<str>, limit: Duration) -> Self {
        let problem = "has runs, which are never waited for; only an endless task can declare its readiness";
        self.limit_task(name.as_ref(), false, limit, problem)
    }

    /// Limits the time of each attempt of a scheduled task. Call this method after you have declared the task. If an attempt
    /// takes longer, tumen drops its future. The attempt counts as failed, and is retried like any other.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn send_report(_: tumen::tasks::TaskContext<tumen::tasks::ScheduledRun>) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.scheduled_task("report", "0 3 * * *", send_report).task_run_within("report", Duration::from_secs(600));
    /// # }
    /// ```
    #[doc(alias = "timeout", alias = "activeDeadlineSeconds")]
    pub fn task_run_within(self, name: impl AsRef<str>, limit: Duration) -> Self {
        let problem = "runs until it is stopped; only a `scheduled_task` can limit the time of its runs";
        self.limit_task(name.as_ref(), true, limit, problem)
    }

    /// Sets the time limit of a task, or reports `problem` if the task has the wrong form.
    fn limit_task(mut self, name: &str, is_for_runs: bool, limit: Duration, problem: &str) -> Self {
        let problem = match self.declared_task(name, "time limit") {
            None => return self,
            Some(task) if matches!(task.function, TaskFunction::Scheduled(..)) != is_for_runs => problem,
            Some(_) if limit.is_zero() => "would always fail with a time limit of 0; allow more time",
            Some(task) => {
                task.time_limit = Some(limit);
                return self;
            }
        };
        self.application.problems.push(format!("the task {name:?} {problem}"));
        self
    }

    /// Limits the attempts of each run of a scheduled task. Call this method after you have declared the task. By default,
    /// tumen retries a run until it has had 5 attempts and the next run is due.
    ///
    /// An attempt that a deploy or a crash interrupts counts too, so with a limit of 1 a run never begins twice. When a
    /// run is abandoned after its last attempt, the health check reports the task until a later run succeeds.
    ///
    /// ```no_run
    /// # async fn send_report(_: tumen::tasks::TaskContext<tumen::tasks::ScheduledRun>) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.scheduled_task("report", "0 3 * * *", send_report).task_attempts("report", 3);
    /// # }
    /// ```
    pub fn task_attempts(mut self, name: impl AsRef<str>, limit: u32) -> Self {
        let name = name.as_ref();
        let problem = match self.declared_task(name, "limit on attempts").map(|task| &mut task.function) {
            None => return self,
            Some(_) if limit == 0 => "would never run with 0 attempts; allow at least 1",
            Some(TaskFunction::Scheduled(times, _)) => {
                times.limit_attempts(limit);
                return self;
            }
            Some(_) => "is always restarted; only a `scheduled_task` can limit its attempts",
        };
        self.application.problems.push(format!("the task {name:?} {problem}"));
        self
    }

    /// Runs a task only on nodes with this [label](Self::labels), as [`ChildSpec::requires`] does for a child. Call this method
    /// after you have declared the task. Each call adds a required label.
    ///
    /// ```no_run
    /// # async fn render(_: tumen::tasks::TaskContext) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.singleton_task("renderer", render).task_requires("renderer", "gpu");
    /// # }
    /// ```
    pub fn task_requires(mut self, name: impl AsRef<str>, label: impl Into<String>) -> Self {
        let name = name.as_ref();
        if self.declared_task(name, "labels").is_none() {
            return self;
        }

        let declared =
            self.children.declared.iter_mut().flatten().find(|work| work.spec.kind.as_str() == name);
        let Some(spec) = declared.map(|work| Arc::make_mut(&mut work.spec)) else { return self };

        let mut needs = spec.needs().clone();
        needs.requires.push(label.into());
        match spec.clone().placed(needs, spec.strategy().clone()) {
            Ok(placed) => *spec = placed,
            Err(error) => {
                self.application.problems.push(format!("the task {name:?} has invalid labels: {error}"));
            }
        }
        self
    }

    /// Keeps a task on its node when the cluster is rebalanced, as
    /// [`Supervision::never_rebalanced`](crate::supervision::Supervision::never_rebalanced) does for a child. Call this method
    /// after you have declared the task. The task still moves off a node that stops or is drained, and shards are still spread
    /// evenly.
    ///
    /// ```no_run
    /// # async fn import(_: tumen::tasks::TaskContext) -> anyhow::Result<()> { Ok(()) }
    /// # fn f(builder: tumen::Builder) {
    /// let builder = builder.singleton_task("importer", import).task_never_rebalanced("importer");
    /// # }
    /// ```
    pub fn task_never_rebalanced(mut self, name: impl AsRef<str>) -> Self {
        let name = name.as_ref();
        if self.declared_task(name, "placement").is_some()
            && let Some(kind) = self.children.kinds.iter_mut().flatten().find(|it| it.kind.as_str() == name)
        {
            kind.supervision = kind.supervision.never_rebalanced();
        }
        self
    }

    /// Returns the task that a setting belongs to. If there is none, the start reports that.
    fn declared_task(&mut self, name: &str, setting: &str) -> Option<&mut DeclaredTask> {
        let task = Kind::new(name).ok().and_then(|kind| self.children.tasks.0.get_mut(&kind));
        if task.is_none() {
            let problem = format!("the task {name:?} is not declared; declare it before its {setting}");
            self.application.problems.push(problem);
        }
        task
    }

    /// `count` is the number of shards of a sharded task.
    fn declare_task(mut self, name: &str, count: Option<u32>, function: TaskFunction) -> Self {
        let times = match &function {
            TaskFunction::Scheduled(times, _) => Some(times.describe()),
            TaskFunction::Singleton(_) | TaskFunction::Sharded(_) => None,
        };
        let job = Some(DeclaredJob { form: function.form(), times });

        let work = self.register_task(name, function).and_then(|spec| match count {
            Some(count) => checks::set(name, count, Mapping::Ranges, Ok((spec, bytes::Bytes::new()))),
            None => Ok(checks::singleton(Name::new(name)?, spec)),
        });
        self.children.declared.push(work.map(|work| DeclaredWork { job, ..work }));
        self
    }

    /// Registers the kind of child that runs the function, and returns the specification of its children.
    fn register_task(&mut self, name: &str, function: TaskFunction) -> Result<Specification> {
        let invalid = |err: String| Error::Registration(format!("the task {name:?} {err}"));
        let kind = Kind::new(name).map_err(|err| invalid(format!("has an invalid name: {err}")))?;
        if let TaskFunction::Scheduled(times, _) = &function {
            times.validate().map_err(|err| invalid(format!("has an invalid schedule: {err}")))?;
        }

        let task = DeclaredTask { function, progress_within: None, stop_within: None, time_limit: None };
        if self.children.tasks.0.insert(kind.clone(), task).is_some() {
            return Err(invalid("is declared twice; give each task its own name".to_owned()));
        }

        let registered = child_kind::<TaskChild>(&mut self.application, |handlers| handlers)?;
        self.children.kinds.push(Ok(ChildKind { kind: kind.clone(), ..registered }));

        let (mut spec, _) = ChildSpec::new().of_child::<TaskChild>(&())?;
        spec.kind = kind;
        Ok(spec)
    }
}
