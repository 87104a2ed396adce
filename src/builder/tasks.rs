//! Declares async functions that run once in the cluster.

use std::fmt::Display;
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
use crate::node::children::declarations::Singleton;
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
        let name = name.as_ref();
        let kind = Kind::new(name).ok();
        match kind.and_then(|kind| self.children.tasks.0.get_mut(&kind)) {
            Some(task) => task.progress_within = Some(limit),
            None => {
                let problem = format!("the task {name:?} is not declared; declare it before its watchdog");
                self.application.problems.push(problem);
            }
        }
        self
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
        let invalid = |why: String| Error::Registration(format!("the task {name:?} {why}"));
        let kind = Kind::new(name).map_err(|why| invalid(format!("has an invalid name: {why}")))?;
        if let TaskFunction::Scheduled(times, _) = &function {
            times.validate().map_err(|why| invalid(format!("has an invalid schedule: {why}")))?;
        }
        let task = DeclaredTask { function, progress_within: None };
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
