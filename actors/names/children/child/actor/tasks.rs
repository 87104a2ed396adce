//! Connects an instance of a child to its [linked tasks](crate::tasks).

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tumen_core::call_chain::CallChain;
use tumen_core::supervision::Trouble;

use super::batches::Lease;
use super::{ChildActor, ChildState};
use crate::call_chain;
use crate::supervision::{Failure, Interrupted};
use crate::tasks::News;

/// Time after which health reports that an aborted task delays the next instance.
const REPORT_DELAY_AFTER: Duration = Duration::from_secs(3);
/// Interval at which the wait for such a task checks whether anybody still needs its end.
const CHECK_EVERY: Duration = Duration::from_secs(1);

const TASK_BLOCKS: &str = "one of its tasks was aborted, but still blocks a thread. The next instance, and so any move \
                           or drain, waits until that work returns or this process exits";
const WORK_BLOCKS: &str = "its function has exited or was aborted, but its work in `cx.spawn_blocking` continues. The job \
                           can neither run again nor move until that work returns or this process exits";

impl ChildActor {
    /// Handles the next message from the tasks. Returns an exit if a task or a linked actor has caused one.
    pub(super) async fn serve_tasks(
        &self,
        state: &mut ChildState,
    ) -> Result<Option<Result<(), Failure>>, Interrupted> {
        if self.control.supervised.is_replaced() {
            self.tasks.close();
        }

        match self.tasks.take_news() {
            Some(News::Message(message)) => {
                call_chain::scope(
                    state.label.clone(),
                    CallChain::EMPTY,
                    self.handle_delivery(state, &mut message.into(), &mut Lease::default()),
                )
                .await?;
                if self.tasks.has_news() {
                    state.alarm.wake();
                }
                Ok(state.host.exit_request())
            }
            None => Ok(None),
            Some(News::Exit(Ok(()))) => Ok(Some(Ok(()))),
            Some(News::Exit(Err(reason @ (Interrupted::Failed(_) | Interrupted::PassedOn(_))))) => {
                Ok(Some(Err(reason.into())))
            }
            Some(News::Exit(Err(reason))) => Err(reason),
        }
    }

    /// Handles messages from the tasks until the tasks have finished. Returns an exit if a handler has requested one.
    pub(super) async fn finish_tasks(
        &self,
        state: &mut ChildState,
    ) -> Result<Option<Result<(), Failure>>, Interrupted> {
        if self.tasks.is_idle() || self.control.supervised.is_replaced() || !self.lease_guard.is_open() {
            return Ok(None);
        }

        let mut finished = pin!(self.tasks.finish_within(self.control.task_limit()));
        loop {
            tokio::select! {
                biased;
                () = &mut finished => return Ok(None),
                () = self.tasks.wait_for_news() => {}
            }

            if let Some(exit) = self.serve_tasks(state).await? {
                return Ok(Some(exit));
            }
            // Yield, because a handler that sends messages to itself would otherwise never release the thread.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Aborts all tasks and linked actors. The next instance must not start while a thread still polls one.
    pub(super) async fn end_tasks(&self) {
        self.tasks.end();

        let supervised = &self.control.supervised;
        let job = self.control.job.as_ref();
        let mut ended = pin!(async {
            self.tasks.wait_for_aborted().await;
            if let Some(job) = job {
                job.revoke();
                job.wait_for_threads().await;
            }
        });

        let begun = Instant::now();
        let mut reported = None;
        while !self.withholds_job() && timeout(CHECK_EVERY, &mut ended).await.is_err() {
            // The cluster no longer waits for a replaced instance, and this node can serve again only after its exit.
            if supervised.is_replaced() {
                break;
            }
            if reported.is_none() && begun.elapsed() >= REPORT_DELAY_AFTER {
                supervised.reject_orders();
                let detail = if job.is_some_and(|job| job.has_threads()) { WORK_BLOCKS } else { TASK_BLOCKS };
                let actor = supervised.actor().clone();
                reported = Some(supervised.actor_tracker().report(actor, Trouble::Blocking, detail));
            }
        }

        if let Some(job) = job {
            self.finish_job(job);
        }
    }
}
