//! The reasons under which dropped casts are counted.

use tumen_core::partitions::request::CallError;
use tumen_core::supervision::ActorName;

use crate::supervision::{ActorTracker, Count};

/// Reason why an accepted cast was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// The receiver has exited, and has no successor.
    ReceiverEnded,
    /// The receiver's node is lost or unreachable. The cast may have been handled.
    NodeLost,
    /// The sender's node stopped or was lost, and the cast needed it to reach a mailbox.
    SenderStopped,
    /// The receiver can't read the message, or its handler returned an error.
    Rejected,
    /// The handler panicked, or exceeded its time limit.
    HandlerFailed,
    /// The handler was killed, or finished while its node had no lease.
    Interrupted,
    /// The cast was returned after later messages had already reached the next instance.
    Overtaken,
    /// The mailbox or the sender's queue was full.
    MailboxFull,
    /// The cast was not handled within the call timeout.
    Expired,
}

impl DropReason {
    /// Maps an error from the receiver's node to a reason.
    pub(crate) const fn of(failure: &CallError) -> Self {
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
    pub(crate) fn count(self, actor_tracker: &ActorTracker, receiver: &ActorName) {
        actor_tracker.count(receiver, Count::DroppedCast(self.label()));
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
