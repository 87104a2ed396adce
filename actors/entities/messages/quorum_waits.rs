//! Holds back letters, receipts and events until a write quorum has the log on which they depend.
//!
//! The reply to a call waits only as long as the mode demands. These wait in `async` too, because others build on them: a
//! failover that lost the entry would otherwise leave a message without its cause, or a reader with events that never were.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::sync::oneshot;
use tumen_core::partitions::request::{CallError, Reply};

use crate::calls::delivery::{Answer, Delivery};
use crate::cluster::LeaseGuard;
use crate::replication::WorkerLog;

/// Number of replies that can wait. Further ones are `Overloaded`.
const HELD_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct QuorumWaits {
    /// In the order of the log.
    waits: VecDeque<Wait>,
    /// Replies that depend on the present end of the log.
    fresh: Vec<Answer>,
    /// Number of all replies.
    held: usize,
    /// True if something waits for the present end of the log.
    is_wanted: bool,
}

struct Wait {
    end: u64,
    reached: oneshot::Receiver<()>,
    replies: Vec<Answer>,
}

impl QuorumWaits {
    /// Sends this reply once a write quorum has everything that is logged now.
    pub(crate) fn hold(&mut self, delivery: Delivery, reply: Reply) {
        if self.held >= HELD_MAX {
            return delivery.reply(Err(CallError::Overloaded));
        }
        self.fresh.push(Answer { delivery, reply });
        self.held += 1;
        self.is_wanted = true;
    }

    /// [`Self::poll`] shall report when a write quorum has everything that is logged now.
    pub(super) const fn want(&mut self) {
        self.is_wanted = true;
    }

    /// True if the log has refused a wait, so that nothing will wake the worker for it.
    pub(crate) const fn is_refused(&self) -> bool {
        self.is_wanted
    }

    /// Begins the wait that is wanted, and sends the replies whose waits have ended. Returns the last sequence that was reached.
    pub(crate) fn poll(&mut self, log: &WorkerLog, lease: &LeaseGuard, cx: &mut Context<'_>) -> Option<u64> {
        if std::mem::take(&mut self.is_wanted) {
            let replies = std::mem::take(&mut self.fresh);
            match (log.wait_for_quorum(self.waits.back().map(|last| last.end)), self.waits.back_mut()) {
                (Ok(Some((end, reached))), _) => self.waits.push_back(Wait { end, reached, replies }),
                (Ok(None), Some(last)) => last.replies.extend(replies),
                (Ok(None), None) | (Err(_), _) => self.refuse(replies),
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
                replies.into_iter().for_each(|Answer { delivery, reply }| delivery.reply(reply));
            } else {
                self.refuse(replies);
            }
        }
        reached
    }

    /// All these requests may be repeated.
    fn refuse(&mut self, replies: Vec<Answer>) {
        self.held -= replies.len();
        // The outbox may depend on the same wait, and its letters would never leave without another one.
        self.is_wanted = true;
        replies.into_iter().for_each(|held| held.delivery.reply(Err(CallError::NotReady)));
    }
}
