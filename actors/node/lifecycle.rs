//! Owns the node's actors and background tasks, and shuts them down: gracefully on request ([`super::stopping`]), or
//! immediately after a permanent failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tumen_core::cluster::health::margin::Exit;
use tumen_core::ids::NodeBoot;
use tumen_core::sorting::SharedSort;

use crate::node_supervisor::{NodeSupervisor, SupervisorExit};
use crate::partitions::WorkerTable;
use crate::task;

/// Why a node did not start. Nothing of it runs.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node's durable data cannot be read or written.
    #[error("{0}")]
    Store(String),
    /// The node's running cluster can't work with this version.
    #[error("{0}")]
    Cluster(String),
    /// The transport could not be created.
    #[error("{0}")]
    Transport(String),
    /// The actors did not start.
    #[error("{0}")]
    Actors(String),
    /// An actor did not start.
    #[error("{actor} did not start: {why}")]
    Actor {
        /// The actor.
        actor: &'static str,
        /// The reason.
        why: String,
    },
}

/// A node's actors and background tasks, and whether and why they are stopping.
pub(crate) struct Lifecycle {
    id: NodeBoot,
    worker_table: WorkerTable,
    /// Deadline for a graceful stop.
    pub(crate) stop_within: Duration,
    /// Time for which the node keeps its place after a graceful stop.
    pub(crate) rejoin_grace: Duration,
    /// How this node's exit affects its partitions, as last assessed during the shutdown.
    pub(crate) exit: Mutex<Exit>,
    supervisor: OnceLock<NodeSupervisor>,
    /// The application's runtime. Background tasks run there, even if a control thread starts them.
    runtime: Handle,
    tasks: TaskTracker,
    /// Cancels the background tasks.
    tasks_end: CancellationToken,
    stop_begun: AtomicBool,
    /// Why this node cannot continue, if it cannot.
    failure: OnceLock<String>,
    /// True if this node is shutting down because its stores went back in time. It must be restarted.
    needs_restart: AtomicBool,
}

impl Lifecycle {
    pub(crate) fn new(
        id: NodeBoot,
        worker_table: WorkerTable,
        stop_within: Duration,
        rejoin_grace: Duration,
    ) -> Self {
        Self {
            id,
            worker_table,
            stop_within,
            rejoin_grace,
            exit: Mutex::default(),
            supervisor: OnceLock::new(),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
            tasks_end: CancellationToken::new(),
            stop_begun: AtomicBool::new(false),
            failure: OnceLock::new(),
            needs_restart: AtomicBool::new(false),
        }
    }

    /// Sets the supervisor of the node's actors, once they have started.
    pub(crate) fn set_supervisor(&self, supervisor: NodeSupervisor) {
        // The cell is empty, so this cannot fail.
        drop(self.supervisor.set(supervisor));
    }

    /// Runs a task that finishes on its own. The node waits for the task when it stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.tasks.spawn_on(work.boxed(), &self.runtime)
    }

    /// Runs a task until the node stops.
    pub(crate) fn spawn_until_stopping(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on_until_stopping(&self.runtime, work.boxed());
    }

    /// Like `spawn_until_stopping`, on another runtime.
    pub(crate) fn spawn_on_until_stopping(&self, runtime: &Handle, work: BoxFuture<'static, ()>) {
        self.tasks.spawn_on(self.tasks_end.clone().run_until_cancelled_owned(work), runtime);
    }

    /// Marks the node as stopping. Returns false if it was stopping already.
    pub(crate) fn begin_stopping(&self) -> bool {
        !self.stop_begun.swap(true, Ordering::SeqCst)
    }

    /// Returns true if the node is stopping, or has stopped.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop_begun.load(Ordering::SeqCst)
    }

    /// Shuts this node down because of a permanent failure. Its actors stop, and callers that are waiting for the node
    /// to exit receive the reason. Other nodes take over once its lease has expired.
    pub(crate) async fn fail(&self, reason: String) {
        tracing::error!(node = %self.id, error = reason, "node failed permanently, stopping");
        // Only the first reason is stored.
        let _ = self.failure.set(reason);
        self.close_workers();
        self.stop_actors().await;
    }

    /// Closes all workers of this node. No reply leaves the node after this.
    pub(crate) fn close_workers(&self) {
        self.worker_table.close_all();
    }

    /// Like [`Self::fail`], but on a separate task. Use this if the shutdown would abort the caller, or the caller must
    /// respond first.
    pub(crate) fn spawn_fail(self: &Arc<Self>, reason: String) {
        let lifecycle = Arc::clone(self);
        task::spawn_on(&self.runtime, async move { lifecycle.fail(reason).await });
    }

    /// As [`Self::fail`]. The node must be started again.
    pub(crate) async fn fail_and_restart(&self, reason: String) {
        self.needs_restart.store(true, Ordering::Release);
        self.fail(reason).await;
    }

    /// Returns true if this node has shut down in order to be restarted.
    pub(crate) fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Acquire)
    }

    /// Returns the reason why this node cannot continue, if it cannot.
    pub(crate) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Waits until the node's actors have exited, and returns how they exited. Returns `None` if they never started.
    pub(crate) async fn actors_ended(&self) -> Option<SupervisorExit> {
        match self.supervisor.get() {
            Some(supervisor) => Some(supervisor.ended().await),
            None => None,
        }
    }

    /// Stops the actors in the reverse order of their start.
    pub(crate) async fn stop_actors(&self) {
        if let Some(supervisor) = self.supervisor.get() {
            supervisor.stop().await;
        }
    }

    /// Kills the actors, so that none of their hooks runs.
    pub(crate) fn kill_actors(&self) {
        // ractor would kill the children in a random order, so their callers would fail in another order in each run.
        let mut actors = Vec::from_iter(self.supervisor.get().map(NodeSupervisor::cell));
        while let Some(actor) = actors.pop() {
            actor.kill();
            let mut children = actor.get_children();
            children.shared_sort_by_key(ractor::ActorCell::get_id);
            actors.extend(children);
        }
    }

    /// Cancels the tasks that run until the node stops.
    pub(crate) fn end_tasks(&self) {
        self.tasks_end.cancel();
    }

    /// Returns true if the background tasks were cancelled.
    pub(crate) fn is_ending_tasks(&self) -> bool {
        self.tasks_end.is_cancelled()
    }

    /// Waits until all tasks have finished and no further task is expected.
    pub(crate) async fn tasks_ended(&self) {
        self.tasks.wait().await;
    }

    /// Waits for the remaining tasks, until the deadline at most.
    pub(crate) async fn close_tasks(&self, deadline: Instant) {
        self.tasks.close();
        drop(tokio::time::timeout_at(deadline, self.tasks.wait()).await);
    }
}
