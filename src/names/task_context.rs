//! The context of a function that runs once in the cluster.

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::supervision::StopSignal;
use tumen_actors::supervision::jobs::JobInstance;
use tumen_actors::tasks::Watchdog;
use tumen_core::names::{FencingToken, Name};

use super::{ChildContext, SavedState, ScheduledRun};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::shards::Shard;

/// The argument of a function that the cluster runs on one node. Clones are cheap.
///
/// | Declared with | The function receives |
/// |---|---|
/// | [`Builder::singleton_task`](crate::Builder::singleton_task) | `TaskContext` |
/// | [`Builder::sharded_task`](crate::Builder::sharded_task) | `TaskContext<Shard>`, with [`Self::shard`] |
/// | [`Builder::scheduled_task`](crate::Builder::scheduled_task) | `TaskContext<ScheduledRun>`, with [`Self::scheduled_run`] |
#[derive(Clone, Debug)]
pub struct TaskContext<T = ()> {
    name: Name,
    node: Node,
    fencing_token: FencingToken,
    stop_signal: StopSignal,
    saved_state: SavedState,
    watchdog: Option<Watchdog>,
    job: JobInstance,
    work: T,
}

impl TaskContext {
    pub(super) fn new<C>(child: &ChildContext<C>, job: JobInstance) -> Self {
        Self {
            name: child.name().clone(),
            node: child.node_handle().clone(),
            fencing_token: child.fencing_token(),
            stop_signal: child.info.stop_signal.clone(),
            saved_state: child.saved_state(),
            watchdog: None,
            job,
            work: (),
        }
    }

    /// Returns the context for one call of the function.
    pub(super) fn for_call<T>(&self, watchdog: Option<Watchdog>, work: T) -> TaskContext<T> {
        let Self { name, node, fencing_token, stop_signal, saved_state, job, .. } = self.clone();
        TaskContext { name, node, fencing_token, stop_signal, saved_state, watchdog, job, work }
    }
}

impl<T> TaskContext<T> {
    pub(super) const fn job(&self) -> &JobInstance {
        &self.job
    }

    /// Completes when the function should return, because the task is moving or its node is stopping. It also
    /// completes when an operator pauses the job. If the function is still running after its
    /// [stop time](crate::Builder::task_stop_within), tumen drops its future. The returned future doesn't borrow the context.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<T> {
        let stopping = self.stop_signal.stopping();
        let revoked = self.job.revocation().stopping();
        async move {
            tokio::select! {
                biased;
                () = stopping => {}
                () = revoked => {}
            }
        }
    }

    /// Returns whether [`Self::stopping`] has completed.
    pub fn is_stopping(&self) -> bool {
        self.stop_signal.is_stopping() || self.job.revocation().is_stopping()
    }

    /// Reports that the function works, for example because it has connected to its queue. A rollout, a changed declaration and a
    /// rebalance all wait for this, and an error before it counts as a failed start. Further calls have no effect.
    ///
    /// Unless you declare [`task_ready_within`](crate::Builder::task_ready_within), a function also counts as working once it
    /// has run for 3 s.
    ///
    /// A working instance is never stopped to be moved to a node on which the job's last start has failed, while it worked
    /// elsewhere. Health names that node. The node gets its share again after its restart, after another instance has
    /// worked there, or after `tumen actors restart kind NAME`. Failures on all nodes, as in an outage of a database,
    /// count against none of them.
    ///
    /// ```no_run
    /// # async fn connect() -> anyhow::Result<()> { Ok(()) }
    /// async fn consume(cx: tumen::tasks::TaskContext) -> anyhow::Result<()> {
    ///     let queue = connect().await?;
    ///     cx.ready();
    ///     cx.stopping().await;
    ///     Ok(())
    /// }
    /// ```
    pub fn ready(&self) {
        self.job.set_working();
    }

    /// Runs blocking work on tokio's threads for such work, as a part of this job. The work begins as soon as a thread is free.
    ///
    /// A thread can't be aborted, so tumen starts no further call of the function until the work has returned. Let the work check
    /// [`Self::is_stopping`] at least twice a second. **If the work is still running when another node could start the job, the
    /// process exits.** That is 2.1 s after the node has lost its lease, or 1 s after it has stopped. Work that is still waiting for a
    /// thread by then never begins.
    ///
    /// ```no_run
    /// # fn compress_next_file() {}
    /// async fn compress(cx: tumen::tasks::TaskContext) -> anyhow::Result<()> {
    ///     let own = cx.clone();
    ///     cx.spawn_blocking(move || {
    ///         while !own.is_stopping() {
    ///             compress_next_file();
    ///         }
    ///     })
    ///     .await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// The work has panicked, or the job was stopped before the work began.
    pub fn spawn_blocking<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> BoxFuture<'static, Result<R>> {
        let work = self.job.spawn_blocking(work);
        Box::pin(async {
            work.await.map_err(|err| Error::failed(format!("its blocking work failed: {err}")))
        })
    }

    /// Counts work as that of [`Self::spawn_blocking`] until the result is dropped. Only for the tests of tumen; it may change in
    /// every version.
    #[doc(hidden)]
    pub fn track_blocking_work(&self) -> impl Send + Sync + use<T> {
        self.job.track_thread()
    }

    /// Reports that the function has done some work, or has checked that there is none. It has no effect unless the task has a
    /// [watchdog](crate::Builder::task_watchdog).
    pub fn progress(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.progress();
        }
    }

    /// Returns a number that is larger for each later instance of the task. Send this token with your writes
    /// to external systems, and have those systems reject lower tokens. This protects them from a process
    /// that was frozen while another node took over.
    pub const fn fencing_token(&self) -> FencingToken {
        self.fencing_token
    }

    /// Saves a small state, such as a cursor, for later instances and runs. Each shard has its own state.
    ///
    /// # Errors
    /// As [`ChildContext::save`].
    pub fn save<S: Serialize + DeserializeOwned>(&self, state: &S) -> BoxFuture<'static, Result<()>> {
        self.saved_state.save(state)
    }

    /// Returns the state that was [saved](Self::save) last, on any node. This is a local read.
    ///
    /// # Errors
    /// The saved state is not an `S`.
    pub fn saved<S: DeserializeOwned>(&self) -> Result<Option<S>> {
        self.saved_state.get()
    }

    /// Returns the name of the child that runs the function. The name of a shard contains its index.
    pub const fn name(&self) -> &Name {
        &self.name
    }

    /// Returns the node that runs the function, for calls, topics and configuration.
    pub const fn node_handle(&self) -> &Node {
        &self.node
    }
}

impl TaskContext<Shard> {
    /// Returns the index of this shard, and the number of shards.
    pub const fn shard(&self) -> &Shard {
        &self.work
    }
}

impl TaskContext<ScheduledRun> {
    /// Returns the due time, the id and the attempt of this run.
    pub const fn scheduled_run(&self) -> &ScheduledRun {
        &self.work
    }
}
