//! Counts the casts that were accepted, and that no handler is known to have completed.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{ActorName, Role};

use crate::names::failure::NameFailure;
use crate::supervision::{Count, Overseer};

/// Reason why an accepted cast was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::names) enum DropReason {
    /// The receiver has ended, and has no successor.
    ReceiverEnded,
    /// The receiver's node is lost or unreachable. The cast may have been handled.
    NodeLost,
    /// The sender's node stopped or was lost, and the cast needed it to reach a mailbox.
    SenderStopped,
    /// The receiver can't read the message, or its handler returned an error.
    Rejected,
    /// The handler panicked, or exceeded its limit.
    HandlerFailed,
    /// The handler was killed, or ended without a lease.
    Interrupted,
    /// Later messages had reached the next instance when the cast returned.
    Overtaken,
    /// A node before 0.1.4 had no room.
    MailboxFull,
    /// A node before 0.1.4 did not handle it within the call deadline.
    Expired,
}

impl DropReason {
    /// The reason that an answer of the receiver's node stands for.
    pub(in crate::names) const fn of(failure: &CallError) -> Self {
        match failure {
            CallError::Stale { .. }
            | CallError::NotReady
            | CallError::Fenced { .. }
            | CallError::NoPartition(_) => Self::ReceiverEnded,
            CallError::NoQuorum => Self::NodeLost,
            CallError::Overloaded => Self::MailboxFull,
            CallError::Timeout { maybe_applied: true } => Self::Interrupted,
            CallError::Timeout { maybe_applied: false } => Self::Expired,
            CallError::Rejected(_) => Self::Rejected,
            CallError::WorkerFailed(_) => Self::HandlerFailed,
        }
    }

    /// Counts and logs one cast.
    pub(in crate::names) fn count(self, overseer: &Overseer, receiver: &ActorName) {
        overseer.count(receiver, Count::DroppedCast(self.label()));
    }

    const fn label(self) -> &'static str {
        match self {
            Self::ReceiverEnded => "receiver_ended",
            Self::NodeLost => "node_lost",
            Self::SenderStopped => "sender_stopped",
            Self::Rejected => "rejected",
            Self::HandlerFailed => "handler_failed",
            Self::Interrupted => "interrupted",
            Self::Overtaken => "overtaken",
            Self::MailboxFull => "mailbox_full",
            Self::Expired => "expired",
        }
    }
}

/// A hosted actor as a sender knows it. Directories don't record its kind.
pub(super) fn hosted_receiver(name: &impl ToString) -> ActorName {
    ActorName::new(Role::Hosted, "unknown", name.to_string())
}

/// Makes sure that the failure of a cast is either returned to its sender or counted.
pub(in crate::names) struct CastReceipt {
    overseer: Overseer,
    receiver: Arc<ActorName>,
    stage: Mutex<Stage>,
}

enum Stage {
    Offered,
    Refused(NameFailure),
    Accepted,
}

impl CastReceipt {
    pub(super) fn new(overseer: Overseer, receiver: Arc<ActorName>) -> Arc<Self> {
        Arc::new(Self { overseer, receiver, stage: Mutex::new(Stage::Offered) })
    }

    /// Returns the result for the sender. Later failures are counted.
    pub(super) fn accept(&self) -> Result<(), NameFailure> {
        match std::mem::replace(&mut *self.stage.lock(), Stage::Accepted) {
            Stage::Refused(failure) => Err(failure),
            Stage::Offered | Stage::Accepted => Ok(()),
        }
    }

    pub(in crate::names) fn is_accepted(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Accepted)
    }

    pub(in crate::names) fn fail(&self, failure: NameFailure, reason: DropReason) {
        // A handler on another thread can end before `cast` returns, whose error would say that nothing was sent.
        let was_delivered = match reason {
            DropReason::HandlerFailed | DropReason::Interrupted => true,
            // A hosted actor's message is converted before it enters the mailbox.
            DropReason::Rejected => self.receiver.role != Role::Hosted,
            _ => false,
        };
        let mut stage = self.stage.lock();
        if !was_delivered && matches!(*stage, Stage::Offered) {
            *stage = Stage::Refused(failure);
            return;
        }
        drop(stage);
        tracing::debug!(receiver = %self.receiver, error = %failure, "cast failed");
        reason.count(&self.overseer, &self.receiver);
    }
}
