//! Counts the casts that were accepted, and that no handler is known to have completed.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::{ActorName, Role};

pub(crate) use crate::calls::drop_reason::DropReason;
use crate::names::failure::NameFailure;
use crate::supervision::ActorTracker;
use crate::usage::Limit;

/// A hosted actor as a sender knows it. Directories don't record its kind.
pub(super) fn hosted_receiver(name: &impl ToString) -> ActorName {
    ActorName::new(Role::Hosted, "unknown", name.to_string())
}

/// Makes sure that the failure of a cast is either returned to its sender or counted.
pub(crate) struct CastReceipt {
    actor_tracker: ActorTracker,
    receiver: Arc<ActorName>,
    stage: Mutex<Stage>,
}

enum Stage {
    Offered,
    Rejected(NameFailure),
    Accepted,
}

impl CastReceipt {
    pub(super) fn new(actor_tracker: ActorTracker, receiver: Arc<ActorName>) -> Arc<Self> {
        Arc::new(Self { actor_tracker, receiver, stage: Mutex::new(Stage::Offered) })
    }

    /// For a cast whose sender has received `Ok`.
    pub(super) fn accepted(actor_tracker: ActorTracker, receiver: Arc<ActorName>) -> Arc<Self> {
        Arc::new(Self { actor_tracker, receiver, stage: Mutex::new(Stage::Accepted) })
    }

    /// Returns the result for the sender. Later failures are counted.
    pub(super) fn accept(&self, method: MessageId) -> Result<(), NameFailure> {
        let stage = std::mem::replace(&mut *self.stage.lock(), Stage::Accepted);
        let Stage::Rejected(failure) = stage else { return Ok(()) };

        // Record the rejection here, because the receiver's node never sees a cast for which this node has no capacity.
        if matches!(failure, NameFailure::QueueFull(_) | NameFailure::Call(CallError::Overloaded)) {
            self.actor_tracker.record_rejection(&self.receiver, None, method, Limit::Actor);
        }
        Err(failure)
    }

    pub(crate) fn is_accepted(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Accepted)
    }

    pub(crate) fn fail(&self, failure: NameFailure, reason: DropReason) {
        // A handler on another thread can fail before `cast` returns. `cast` must not return that error, because it
        // would mean that nothing was sent.
        let was_delivered = match reason {
            DropReason::HandlerFailed | DropReason::Interrupted => true,
            // A hosted actor's message is converted before it enters the mailbox.
            DropReason::Rejected => self.receiver.role != Role::Hosted,
            _ => false,
        };
        let mut stage = self.stage.lock();
        if !was_delivered && matches!(*stage, Stage::Offered) {
            *stage = Stage::Rejected(failure);
            return;
        }
        drop(stage);
        tracing::debug!(receiver = %self.receiver, error = %failure, "cast failed");
        reason.count(&self.actor_tracker, &self.receiver);
    }
}
