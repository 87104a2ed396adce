//! Declares async functions that run once in the cluster.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tumen_core::Kind;
use tumen_core::names::children::shards::Mapping;
use tumen_core::names::{Name, Specification};

use super::Builder;
use crate::error::{Error, Result};
use crate::names::task_child::{DeclaredTask, TaskChild, TaskFunction, erase};
use crate::names::task_context::TaskContext;
use crate::names::{ChildSpec, Schedule, ScheduledRun, child_kind};
use crate::node::children::child_kind::ChildKind;
use crate::node::children::declarations::{DeclaredJob, Singleton};
use crate::node::children::shards::DeclaredSet;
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
    /// - To guarantee this, each start waits 2.5 s, except after a graceful move such as a deploy.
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
        self.declare_singleton_task(name.as_ref(), TaskFunction::Singleton(erase(function)))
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
        self.declare_sharded_task(name.as_ref(), count, TaskFunction::Sharded(erase(function)))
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
        self.declare_singleton_task(name.as_ref(), TaskFunction::Scheduled(times.into(), erase(function)))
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

        let singletons = self.children.singletons.iter_mut().flatten().map(|singleton| &mut singleton.spec);
        let sets = self.children.sets.iter_mut().flatten().map(|set| Arc::make_mut(&mut set.spec));
        let Some(spec) = singletons.chain(sets).find(|spec| spec.kind.as_str() == name) else { return self };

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

    fn declare_singleton_task(mut self, name: &str, function: TaskFunction) -> Self {
        let singleton = self
            .register_task(name, function)
            .and_then(|spec| Ok(Singleton { name: Name::new(name)?, spec, former_names: Vec::new() }));
        self.children.singletons.push(singleton);
        self
    }

    fn declare_sharded_task(mut self, name: &str, count: u32, function: TaskFunction) -> Self {
        let child = self.register_task(name, function).map(|spec| (spec, bytes::Bytes::new()));
        self.children.sets.push(DeclaredSet::new(name, count, Mapping::Ranges, child));
        self
    }

    /// Registers the kind of child that runs the function, and returns the specification of its children.
    fn register_task(&mut self, name: &str, function: TaskFunction) -> Result<Specification> {
        let invalid = |err: String| Error::Registration(format!("the task {name:?} {err}"));
        let kind = Kind::new(name).map_err(|err| invalid(format!("has an invalid name: {err}")))?;
        if let TaskFunction::Scheduled(times, _) = &function {
            times.validate().map_err(|err| invalid(format!("has an invalid schedule: {err}")))?;
        }

        let times = match &function {
            TaskFunction::Scheduled(times, _) => Some(times.describe()),
            TaskFunction::Singleton(_) | TaskFunction::Sharded(_) => None,
        };
        let job = DeclaredJob { name: Name::new(name)?, kind: kind.clone(), form: function.form(), times };
        let task = DeclaredTask { job, function, progress_within: None, stop_within: None };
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
