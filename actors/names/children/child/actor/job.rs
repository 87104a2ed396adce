//! The steps in which the instance of a job differs from other children.

use std::pin::pin;

use super::{ChildActor, Crash, Next};
use crate::supervision::jobs::JobInstance;

impl ChildActor {
    /// Serves an instance, and calls `on_started` only once its function works. An exit before that is a failed start.
    pub(super) async fn serve_job(
        &self,
        job: &JobInstance,
        served: impl Future<Output = Result<Next, Crash>>,
        on_started: impl FnOnce(),
    ) -> Result<Next, Crash> {
        let supervised = &self.control.supervised;
        let is_stopped = || self.control.is_stopping() || supervised.is_replaced();
        let stopped = async {
            supervised.stop_signal().stopping().await;
            // The function's own failure raises the signal too.
            if !is_stopped() {
                std::future::pending::<()>().await;
            }
        };

        let own_starts = supervised.actor_tracker().own_starts();
        let mut served = pin!(served);
        tokio::select! {
            biased;
            () = job.working() => own_starts.handle_started(&self.kind, &self.name),
            // The supervisor stops only an instance that has started. It doesn't report this start.
            () = stopped => {}
            next = &mut served => {
                if let Some(error) = error_of(&next).filter(|_| !is_stopped()) {
                    own_starts.handle_failed(&self.kind, &self.name, &error);
                }
                return next;
            }
        }

        on_started();
        served.await
    }

    /// Returns whether this node keeps an exiting job, because the node is stopping and the function has not returned.
    pub(super) fn withholds_job(&self) -> bool {
        self.control.is_node_stopping() && self.control.job.as_ref().is_some_and(|job| !job.has_returned())
    }

    /// Decides what the directory learns about a job whose tasks have ended.
    pub(super) fn finish_job(&self, job: &JobInstance) {
        if self.withholds_job() {
            tracing::warn!(name = %self.name, "job did not return in time, its successor starts after this node has left");
            self.control.supervised.actor_tracker().jobs().withhold(&self.name);
        } else if !self.control.supervised.is_replaced() {
            self.control.outcome.lock().handover_state = job.proof_of_exit();
        }
    }
}

/// Returns the error of an instance whose own code has failed.
fn error_of(next: &Result<Next, Crash>) -> Option<String> {
    match next {
        Ok(Next::Exit(Err(failure))) => Some(failure.text.clone()),
        Ok(Next::Interrupted(reason)) if reason.is_fault() => Some(reason.to_string()),
        Ok(_) => None,
        Err(crash) => Some(crash.to_string()),
    }
}
