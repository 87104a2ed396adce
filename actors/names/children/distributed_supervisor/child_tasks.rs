//! The tokio tasks of this node's children, and the reports of their starts and exits to the supervisor.
//!
//! A child is no ractor actor, because ractor's channels would triple the memory of an idle child and double the cost of a
//! call. So this module does what a ractor link would: it reports each exit, and aborts the children with their supervisor.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tumen_core::SortedMap;
use tumen_core::names::children::running_children::{ChildStartError, InstanceId};
use tumen_core::supervision::Exit;

use super::Myself;
use crate::calls::inbox::Receiver;
use crate::names::children::child::{ChildActor, ChildExit, ChildInbox, ChildMsg, ChildStartInfo};
use crate::names::children::supervision_link::DistributedSupervisorMsg;

const KILLED: &str = "it was killed";

/// The tasks that one run of the supervisor has spawned. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ChildTasks {
    /// Sorted by actor number, so that a simulation aborts them in the same order in each run.
    running: Arc<Mutex<SortedMap<u64, RunningTask>>>,
    tracker: TaskTracker,
}

struct RunningTask {
    /// `None` while the task is being spawned.
    abort: Option<AbortHandle>,
    inbox: ChildInbox,
}

/// Reports the exit of a child when it is dropped, so also if the task is aborted.
struct ExitReport {
    supervisor: Myself,
    running: Arc<Mutex<SortedMap<u64, RunningTask>>>,
    instance: InstanceId,
    actor: u64,
    has_started: bool,
    /// `None` if the task was aborted.
    exit: Option<ChildExit>,
    /// Dropped after the report is sent, so that a stopping node waits for the report too.
    _tracked: TaskTrackerToken,
}

impl ChildTasks {
    /// Starts the task of an instance, without waiting for the child's start.
    pub(super) fn spawn(
        &self,
        supervisor: &Myself,

        instance: InstanceId,
        child: ChildActor,
        receiver: Receiver<ChildMsg>,
        start_info: ChildStartInfo,
    ) {
        let actor = start_info.actor;
        // The task removes its entry when it exits, which may be before `tokio::spawn` returns.
        self.running.lock().insert(actor, RunningTask { abort: None, inbox: child.inbox.clone() });

        let start_info = Box::new(start_info);
        let mut report = ExitReport {
            supervisor: supervisor.clone(),
            running: Arc::clone(&self.running),
            instance,
            actor,
            has_started: false,
            exit: None,
            _tracked: self.tracker.token(),
        };

        // `task::spawn` would box the future a second time.
        let task = tokio::spawn(async move {
            let exit = child.run(receiver, start_info, || report.handle_started()).await;
            report.complete(exit);
        });
        match self.running.lock().get_mut(&actor) {
            Some(running) => running.abort = Some(task.abort_handle()),
            None => task.abort(),
        }
    }

    /// Waits until all children have exited, and their supervisor has been told.
    pub(super) async fn wait_for_exits(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Aborts all children, so that none of their hooks runs.
    pub(super) fn abort_all(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        for task in running.values() {
            task.abort.iter().for_each(AbortHandle::abort);
            // A busy child would otherwise handle further batches before it next yields.
            task.inbox.request_stop();
        }
    }
}

impl ExitReport {
    fn handle_started(&mut self) {
        self.has_started = true;
        // The supervisor may have exited by now.
        drop(self.supervisor.cast(DistributedSupervisorMsg::ChildStarted(self.actor)));
    }

    fn complete(mut self, exit: ChildExit) {
        self.exit = Some(exit);
    }
}

impl Drop for ExitReport {
    fn drop(&mut self) {
        self.running.lock().remove(&self.actor);

        let exit = match self.exit.take() {
            Some(exit) => exit,
            None if self.has_started => ChildExit::Exited(Exit::Failed(KILLED.into())),
            None => ChildExit::NotStarted(KILLED.into()),
        };
        let message = match exit {
            ChildExit::NotStarted(reason) => {
                DistributedSupervisorMsg::StartFailed(self.instance, ChildStartError::Failed(reason))
            }
            ChildExit::Exited(exit) => DistributedSupervisorMsg::ChildExited(self.actor, exit),
        };
        // The supervisor may have exited by now.
        drop(self.supervisor.cast(message));
    }
}
