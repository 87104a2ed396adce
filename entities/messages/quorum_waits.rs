//! Withholds sent messages, receipts and events until a write quorum has the log entries on which they depend.
//!
//! The reply to a call waits only as long as the replication mode requires. These items wait even in `async` mode,
//! because other data builds on them. If a failover lost the entry, there would be a message without its cause, or a
//! reader would have seen events that never happened.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::cluster::LeaseGuard;
use tumen_actors::replication::WorkerLog;
use tumen_core::partitions::request::{CallError, Reply};

/// Number of replies that can wait. Further ones are `Overloaded`.
const HELD_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct QuorumWaits {
    /// In the order of the log.
    waits: VecDeque<Wait>,
    /// Replies that depend on the present end of the log.
    fresh: Vec<PendingReply>,
    /// Number of all replies.
    held: usize,
    /// True if something waits for the present end of the log.
    is_wanted: bool,
}

struct Wait {
    end: u64,
    reached: oneshot::Receiver<()>,
    replies: Vec<PendingReply>,
}

impl QuorumWaits {
    /// Sends this reply once a write quorum has everything that is logged now.
    pub(crate) fn hold(&mut self, delivery: Delivery, reply: Reply) {
        if self.held >= HELD_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.fresh.push(PendingReply { delivery, reply });
        self.held += 1;
        self.is_wanted = true;
    }

    /// Makes [`Self::poll`] report when a write quorum has everything that is logged now.
    pub(super) const fn want(&mut self) {
        self.is_wanted = true;
    }

    /// True if the log has rejected a wait, so that nothing will wake the worker for it.
    pub(crate) const fn is_rejected(&self) -> bool {
        self.is_wanted
    }

    /// Starts the requested wait, and sends the replies whose waits have completed. Returns the last sequence number
    /// that a quorum has reached.
    pub(crate) fn poll(&mut self, log: &WorkerLog, lease: &LeaseGuard, cx: &mut Context<'_>) -> Option<u64> {
        if std::mem::take(&mut self.is_wanted) {
            let replies = std::mem::take(&mut self.fresh);
            match (log.wait_for_quorum(self.waits.back().map(|last| last.end)), self.waits.back_mut()) {
                (Ok(Some((end, reached))), _) => self.waits.push_back(Wait { end, reached, replies }),
                (Ok(None), Some(last)) => last.replies.extend(replies),
                (Ok(None), None) | (Err(_), _) => self.reject(replies),
            }
        }
        let mut reached = None;
        while let Some(Poll::Ready(ended)) = self.waits.front_mut().map(|wait| wait.reached.poll_unpin(cx))
            && let Some(Wait { end, replies, .. }) = self.waits.pop_front()
        {
            reached = ended.is_ok().then_some(end).or(reached);
            // The values were taken first, and the lease is checked afterwards (L10).
            if ended.is_ok() && lease.is_open() {
                self.held -= replies.len();
                replies.into_iter().for_each(|PendingReply { delivery, reply }| delivery.reply(reply));
            } else {
                self.reject(replies);
            }
        }
        reached
    }

    /// Fails these requests with `NotReady`. All of them are safe to retry.
    fn reject(&mut self, replies: Vec<PendingReply>) {
        self.held -= replies.len();
        // The outbox may depend on the same wait, and its messages would never be sent without a new wait.
        self.is_wanted = true;
        replies.into_iter().for_each(|held| held.delivery.reply(Err(CallError::NotReady)));
    }
}
