//! A placeholder for a replicated worker that must not run yet. It rejects the worker's messages, and tells the callers
//! why.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ractor::{Actor, ActorProcessingErr, ActorRef};
use tumen_core::ids::Kind;
use tumen_core::partitions::request::CallError;

use super::worker_table::{PartitionWorkerMsg, ServeInbox, WorkerReceiver, WorkerSlot};
use crate::calls::merging;
use crate::calls::request_counters::BatchCounters;

/// The placeholder actor for one partition's worker.
pub(super) struct HeldWorker {
    pub(super) kind: Kind,
    pub(super) why: &'static str,
    pub(super) receiver: WorkerReceiver,
    /// Number of messages in its mailbox.
    pub(super) waiting: Arc<AtomicUsize>,
    /// True if another replicated worker of the partition starts, and will open client sessions.
    pub(super) has_sessions: bool,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for HeldWorker {
    type Msg = ServeInbox;
    type State = Option<Arc<WorkerSlot>>;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Self::Msg>, (): ()) -> Result<Self::State, ActorProcessingErr> {
        Ok(None)
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        ServeInbox: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        while let Some(message) = self.receiver.next().await {
            self.handle_message(message, state);
        }
        Ok(())
    }
}

impl HeldWorker {
    fn handle_message(&self, message: PartitionWorkerMsg, state: &mut Option<Arc<WorkerSlot>>) {
        match message {
            PartitionWorkerMsg::AssignSlot(slot) => {
                slot.handle_started(None);
                *state = Some(slot);
            }
            PartitionWorkerMsg::Deliver(batch) => {
                self.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
                let Some(slot) = state else { return };

                let mut counters = BatchCounters::accept(Arc::clone(slot.counters()), batch.len());
                for mut delivery in batch {
                    delivery.count_with(counters.detach_request());
                    // A state that is rejected permanently would never be merged, so let its sender retry.
                    let may_retry = delivery.message == merging::message_id()
                        || (self.has_sessions && delivery.is_session_request());
                    delivery.reply(Err(if may_retry { CallError::NotReady } else { self.rejection() }));
                }
            }
            PartitionWorkerMsg::Finish(_)
            | PartitionWorkerMsg::HandOver(_)
            | PartitionWorkerMsg::NodeStopping(_)
            | PartitionWorkerMsg::Inspect(_)
            | PartitionWorkerMsg::Alarm => {}
        }
    }

    fn rejection(&self) -> CallError {
        let Self { kind, why: reason, .. } = self;
        CallError::Rejected(
            format!("{kind} does not run yet: {reason}; nothing changed; retry after the deploy").into(),
        )
    }
}
