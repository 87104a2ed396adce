//! Connects an instance of a child to its [linked tasks](crate::tasks).

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tumen_core::call_chain::CallChain;
use tumen_core::supervision::Trouble;

use super::batches::Lease;
use super::{ChildActor, ChildState};
use crate::call_chain;
use crate::supervision::{Failure, Interrupted};
use crate::tasks::News;

/// Time after which health reports that an aborted task delays the next instance.
const REPORT_DELAY_AFTER: Duration = Duration::from_secs(3);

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
        let mut reported = None;
        while timeout(REPORT_DELAY_AFTER, self.tasks.wait_for_aborted()).await.is_err() {
            // The cluster no longer waits for a replaced instance, and this node can serve again only after its exit.
            if supervised.is_replaced() {
                return;
            }
            let detail = "one of its tasks was aborted, but still blocks a thread. The next instance, and so any move \
                          or drain, waits until that task reaches an `await` or this process exits";
            reported.get_or_insert_with(|| {
                supervised.actor_tracker().report(
                    supervised.actor().clone(),
                    Trouble::Blocking,
                    detail.to_owned(),
                )
            });
        }
    }
}
