//! Tasks and ractor actors that are linked to a worker, a child or an entity. They pause while their node has no lease,
//! and stop together with the actor instance that started them. If one of them fails, that instance crashes.
//!
//! See [`Context::spawn`](crate::Context::spawn) and [`Myself`]. To run a function on exactly one node without writing
//! an actor, see [`Builder::singleton_task`](crate::Builder::singleton_task) and [`TaskContext`]. Such a function is
//! a [`Job`], which operators can [list and control](crate::Admin::jobs).
//!
//! # Rare cases
//! | Event | What happens |
//! |---|---|
//! | The task returns `Ok` | The owner keeps running. If `start` or `on_start` spawned the task, or if the task has run for a minute, the node logs `long-lived task returned` |
//! | A handler spawns the task while the owner is stopping | `stopping()` completes immediately. The stop waits for this task too, within the time that is left. The stop doesn't wait for a task that a stop hook spawns |
//!
//! A `Watchdog` can take up to an eighth of its limit longer to detect a hang. A pause
//! without a lease, or a frozen process, counts as at most an eighth of the limit. With `Watchdog::endless`, a task that
//! returns `Ok` before it is asked to stop has failed too.
//!
//! An entity's tasks survive a rollback. If the entity is deleted, they are aborted without `stopping()`. If one fails,
//! tumen activates the entity again, with a growing delay.
//!
//! # What work inherits from a call
//! A call can carry a deadline, an identity and a trace. The table shows which of these are inherited by the work that the
//! call's handler starts. An idempotency key is never inherited.
//!
//! | The handler starts | Deadline | Identity | Trace |
//! |---|---|---|---|
//! | a call that the handler awaits | the remaining time, if that exceeds `call_deadline` | yes | yes |
//! | a task from `cx.spawn`, including its calls and messages | no | no | yes, for as long as the task runs |
//! | a cast | no | no | yes |
//! | a timer | no | no | yes, if the timer fires only once and wasn't set by another timer |
//! | a sent message, which is durable | no | no | yes |
//! | an effect, and its result | no | no | yes |
//! | a message to a topic | no | no | yes in the handlers of `cx.forward`, unless the message is retained |
//! | a task from `tokio::spawn` | no | no | yes, if you use `tumen::telemetry::in_trace(name, future)` |
//! | a schedule, a child's start, a watcher of events, or a ractor actor | no | no | no |
//!
//! # Ractor actors without a lease
//! | Actor | When the lease expires |
//! |---|---|
//! | An actor that has no actors below it | The actor pauses like a task, while its mailbox keeps filling. tumen drops the actor only if it has paused inside a handler. If another node takes over, only `post_stop` may still run |
//! | An actor that has linked actors below it | All of these actors are killed without `post_stop`, and the child or owner restarts. Even an election can cause this. After a freeze, the actors can run briefly before they are killed. In a single-node cluster, the top actor pauses and the others keep running |
//! | Unlinked actors, and tasks from `tokio::spawn` | They keep running |

mod methods;
pub(crate) mod myself;

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use ractor::ActorProcessingErr;
use tumen_actors::supervision::{Failure, catch_panic};
use tumen_actors::tasks::SpawnError;

use crate::error::{Error, Result, sources};

pub use crate::names::schedules::ScheduledRun;
pub use crate::names::task_context::TaskContext;
pub use crate::node::children::jobs::status::{Job, JobState};
pub(crate) use myself::Myself;
pub use myself::{Answers, AsChild, AsEntity, AsWorker, Handles};
pub use tumen_core::names::children::job_run::{JobRun, RunOutcome};
pub use tumen_core::names::children::jobs::JobForm;

/// Converts the result of a task. A reader that leaves its stream must not restart the actor.
pub(crate) fn outcome(result: Result<()>) -> Result<(), Failure> {
    match result {
        Ok(()) | Err(Error::StreamClosed) => Ok(()),
        Err(err) => {
            sources::log(&err, "task");
            Err(Failure { text: sources::own_text(&err), is_runtime_rejection: err.is_passing() })
        }
    }
}

/// Runs a task, and turns its error or its panic into text.
pub(crate) async fn catch_failure<T>(task: impl Future<Output = Result<T>>) -> Result<T, String> {
    let mut task = pin!(task);
    poll_fn(|cx| match catch_panic(|| task.as_mut().poll(cx)) {
        Ok(polled) => polled.map_err(|err| sources::with_causes(&err, String::new())),
        Err(panic) => Poll::Ready(Err(format!("it panicked: {panic}"))),
    })
    .await
}

pub(crate) fn not_started(name: &str, err: &SpawnError) -> Error {
    Error::runtime_rejection(format!("the task {name:.255} was not started: {err}"))
}

/// Converts the error of a linked ractor actor.
pub(crate) fn failure_of_actor(err: &ActorProcessingErr) -> Failure {
    Failure { text: err.to_string(), is_runtime_rejection: err.downcast_ref().is_some_and(Error::is_passing) }
}

/// Returns the error for a ractor actor that was not started. A rejection by the runtime in its `pre_start` stays safe
/// to retry.
pub(crate) fn not_spawned(err: &SpawnError, text: String) -> Error {
    match err {
        SpawnError::Failed(failure) if failure.is_runtime_rejection => Error::NotRunning(text.into()),
        _ => Error::runtime_rejection(text),
    }
}

/// Defines the task methods of a context whose `Spawner` is in this field. The method `$check` may reject a task.
macro_rules! task_methods {
    ($actor:ident, $($spawner:ident).+ $(, $check:ident)?) => {
        /// Starts a task that is linked to this instance of the actor. It replaces a task with the same name.
        ///
        /// - The task starts only after the handler has succeeded, so the handler must not wait for it. As with timers,
        ///   a handler that fails neither starts nor cancels any task, unless it has committed a change.
        /// - The task is not polled while the node has no lease.
        /// - If the task panics or returns an error, the actor crashes and its other tasks are aborted. There are two
        ///   exceptions: [`Error::StreamClosed`](crate::Error::StreamClosed) only completes the task, and a task with
        ///   the [name of a stream](crate::StreamTo::name) fails only that stream.
        /// - Before the actor moves or stops, [`Self::stopping`] completes. The task then has half of the stop timeout
        ///   of this kind of actor, 4 s by default, during which it can still call the actor. After that the task is
        ///   aborted.
        /// - Tasks are not persisted, so the next instance must start its own tasks. An entity stays active while it
        ///   has a task.
        ///
        /// Inside a method, `?` propagates any error in `cx.spawn(name, async move { .. })`. If the task is a separate
        /// function, mark it with [`#[tumen::fallible]`](crate::fallible) to get the same behaviour.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # async fn follow_queue() -> Result<()> { Ok(()) }
        /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
        /// let stopping = cx.stopping();
        /// cx.spawn("follow", async move {
        ///     tokio::select! {
        ///         biased;
        ///         () = stopping => Ok(()),
        ///         result = follow_queue() => result,
        ///     }
        /// })?;
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        /// The name is empty or longer than 255 bytes, or the actor has 1,024 tasks. The task was not started.
        pub fn spawn(&mut self, name: &str, task: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
            self.spawn_task(name, None, task)
        }

        /// Makes sure that a task runs after this handler, without interrupting one with the same name. Use it for a task
        /// that works until it finds nothing left to do.
        ///
        /// If the name is free, this is [`Self::spawn`]. Otherwise `task` starts when the present task has returned `Ok`,
        /// because that task may already have decided to exit. Only the last of several such calls is kept. So keep the
        /// work in the actor's state, and let the task fetch it from there.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # #[derive(Default)] struct Host { urls: Vec<String> }
        /// # async fn fetch(url: String) {}
        /// # #[tumen::child("host")] impl Host {
        /// fn add(&mut self, cx: &mut ChildContext<Self>, url: String) -> Result<()> {
        ///     self.urls.push(url);
        ///     let host = cx.myself();
        ///     cx.ensure_task("fetch", async move {
        ///         while let Some(url) = host.take().await? {
        ///             fetch(url).await;
        ///         }
        ///         Ok(())
        ///     })
        /// }
        ///
        /// fn take(&mut self) -> Option<String> { self.urls.pop() }
        /// # }
        /// ```
        ///
        /// # Errors
        /// As [`Self::spawn`].
        pub fn ensure_task(&mut self, name: &str, task: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
            $(self.$check("a task")?;)?
            let ensured = self.$($spawner).+.ensure(name, Box::pin(async move { $crate::tasks::outcome(task.await) }));
            ensured.map_err(|err| $crate::tasks::not_started(name, &err))
        }

        /// Like [`Self::spawn`], but an error or a panic of the task doesn't crash the actor. Instead, `then` receives the
        /// task's value or the text of its failure, and casts it to the actor. That cast always finds capacity.
        ///
        /// `then` isn't called if the task is cancelled, replaced, or aborted because its actor has stopped. If `then`
        /// itself fails, the actor crashes.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # #[derive(Default)] struct Host;
        /// # async fn download(url: String) -> Result<String> { Ok(url) }
        /// # #[tumen::child("host")] impl Host {
        /// fn fetch(&mut self, cx: &mut ChildContext<Self>, url: String) -> Result<()> {
        ///     cx.spawn_then(&url.clone(), download(url.clone()), move |host, page| host.cast().fetched(url, page))
        /// }
        ///
        /// fn fetched(&mut self, url: String, page: Result<String, String>) { println!("{url}: {page:?}") }
        /// # }
        /// ```
        ///
        /// # Errors
        /// As [`Self::spawn`].
        #[doc(alias("Task.async_nolink", "pipeToSelf"))]
        pub fn spawn_then<T: Send>(
            &mut self,
            name: &str,
            task: impl Future<Output = Result<T>> + Send + 'static,
            then: impl FnOnce($crate::Myself<$actor>, Result<T, String>) -> Result<()> + Send + 'static,
        ) -> Result<()>
        where
            $actor: 'static,
        {
            let myself = self.myself();
            self.spawn(name, async move {
                let result = $crate::tasks::catch_failure(task).await;
                let tasks = myself.tasks.clone();
                tasks.with_room(|| then(myself, result)).await?
            })
        }

        /// Like [`Self::spawn`], for a task that reports its progress. If the task reports no progress within the
        /// watchdog's limit, it fails and the actor restarts. If that happens repeatedly, the health check reports
        /// `work_failing`.
        ///
        /// ```no_run
        /// # use {std::time::Duration, tumen::prelude::*};
        /// # async fn consume_batch() -> Result<()> { Ok(()) }
        /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
        /// use tumen::supervision::Watchdog;
        ///
        /// let watchdog = Watchdog::new(Duration::from_secs(60)).endless();
        /// let myself = cx.myself();
        /// cx.spawn_watched("consume", watchdog.clone(), async move {
        ///     while !myself.is_stopping() {
        ///         consume_batch().await?; // returns within a few seconds, also if the queue is empty
        ///         watchdog.progress();
        ///     }
        ///     Ok(())
        /// })?;
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        /// As [`Self::spawn`].
        pub fn spawn_watched(
            &mut self,
            name: &str,
            watchdog: tumen_actors::tasks::Watchdog,
            task: impl Future<Output = Result<()>> + Send + 'static,
        ) -> Result<()> {
            self.spawn_task(name, Some(watchdog), task)
        }

        fn spawn_task(
            &mut self,
            name: &str,
            watchdog: Option<tumen_actors::tasks::Watchdog>,
            task: impl Future<Output = Result<()>> + Send + 'static,
        ) -> Result<()> {
            $(self.$check("a task")?;)?
            let task = Box::pin(async move { $crate::tasks::outcome(task.await) });
            let spawned = self.$($spawner).+.spawn(name, watchdog, task);
            spawned.map_err(|err| $crate::tasks::not_started(name, &err))
        }

        /// Returns a reference that a task can use to call this instance of the actor. The reference never reaches a
        /// later instance.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # #[derive(Default)] struct Importer;
        /// # #[tumen::child("importer")] impl Importer { fn store(&mut self, cents: u64) {} }
        /// # async fn download() -> u64 { 250 }
        /// # async fn f(cx: &mut ChildContext<Importer>) -> Result<()> {
        /// let importer = cx.myself();
        /// cx.spawn("refresh", async move { importer.store(download().await).await })?;
        /// # Ok(()) }
        /// ```
        pub fn myself(&self) -> $crate::Myself<$actor> {
            $crate::Myself::new(self.$($spawner).+.tasks().clone())
        }

        /// Aborts a task or kills a linked actor, once the handler has succeeded. Returns whether the task or actor
        /// existed.
        pub fn cancel_task(&mut self, name: &str) -> bool {
            self.$($spawner).+.cancel(name)
        }

        /// Returns whether a task or a linked actor with this name is running or about to start. A task that is just
        /// exiting still counts, so use [`Self::ensure_task`] to start a task unless it is running.
        pub fn has_task(&self, name: &str) -> bool {
            self.$($spawner).+.has(name)
        }
    };
}
pub(crate) use task_methods;

/// Defines the methods that only the contexts of workers and children have.
macro_rules! link_methods {
    () => {
        /// Starts a ractor actor on this node, linked to this instance. It replaces an actor or a task with the same name.
        ///
        /// The linked actor starts immediately, and is killed if the handler fails. If the linked actor crashes, this
        /// instance crashes too. The linked actor is stopped after `on_stop`, and pauses while the node has no lease.
        /// If it supervises actors of its own, all of them are killed instead of paused, and this instance restarts.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # async fn f(cx: &mut ChildContext<impl Child>, pool: impl tumen::ractor::Actor<Arguments = usize>) -> Result<()> {
        /// let pool = cx.spawn_actor("pool", pool, 8).await?; // its `pre_start` receives the 8
        /// # Ok(()) }
        /// ```
        ///
        /// # Errors
        /// The actor's `pre_start` failed. Otherwise, the errors are the same as for [`Self::spawn`].
        pub async fn spawn_actor<A: ractor::Actor>(
            &mut self,
            name: &str,
            actor: A,
            arguments: A::Arguments,
        ) -> Result<ractor::ActorRef<A::Msg>> {
            let read_error = $crate::tasks::failure_of_actor;
            match self.spawner.spawn_actor(name, None, actor, arguments, false, read_error).await {
                Ok(linked) => Ok(linked.actor),
                Err(err) => {
                    let text = format!("the actor {name:.255} was not started: {err}");
                    Err($crate::tasks::not_spawned(&err, text))
                }
            }
        }
    };
}
pub(crate) use link_methods;
