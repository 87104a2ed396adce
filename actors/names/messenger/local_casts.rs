//! Casts to a child on this node. They go straight into its inbox, where those that follow each other share one entry. Only a
//! cast that fails, or that its child never handles, takes the way of other messages from there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_core::call_chain::CHAINED;
use tumen_core::names::queue::SendPermit;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId};

use super::dropped::CastReceipt;
use super::{Ending, Messenger, MessengerParts, Recipient};
use crate::calls::inbox::{RELEASE_AT, release_receiver};
use crate::calls::mailbox::Mailbox;
use crate::names::child::Arrival;
use crate::names::queue::{InFlight, NameMessage, NameQueue, Sender, ShardChoice};
use crate::partitions::router::CallOptions;
use crate::transport::Deadline;

/// Number of places in the mailbox that are freed at once. A sender on another thread writes the same counter.
const FREED_TOGETHER: usize = 32;

/// Casts of this node to one name, in order. Dropping this hands the unhandled ones back to the name's queue.
pub(in crate::names) struct LocalCasts {
    messenger: Messenger,
    queue: Arc<NameQueue>,
    mailbox: Arc<Mailbox>,
    within: Duration,
    /// See [`NameMessage::may_repeat`].
    deadline: Instant,
    casts: Vec<LocalCast>,
    /// Number of casts whose handlers have begun.
    begun: usize,
    /// Number of those whose places in the mailbox are free.
    freed: usize,
    /// True while the last of those has not ended.
    is_handling: bool,
}

struct LocalCast {
    /// `None` after a failure.
    permit: Option<SendPermit>,
    message: MessageId,
    body: Bytes,
    is_idempotent: bool,
    shard: Option<ShardChoice>,
}

impl Messenger {
    /// Puts a cast into the inbox of a child on this node, if there is room and nothing waits before it. Otherwise it returns
    /// the body.
    pub(in crate::names) fn cast_directly(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        mut body: Bytes,
        options: &CallOptions,
    ) -> Result<(), Bytes> {
        // Only a delivery of its own can carry a trace.
        if message == CHAINED || body.len() > BODY_LEN_MAX {
            return Err(body);
        }
        let MessengerParts { me, table, sets, actors, lease_guard, .. }: &MessengerParts = &self.shared;
        let mut waiting = 1;
        let shard = to.shard.map(|target| sets.choose(target));
        let mut send = |queue: Option<&Arc<NameQueue>>| {
            table.with_running_child(to.name, queue, |number, holder, queue| {
                if holder.node != *me || !lease_guard.is_open() {
                    return None;
                }
                actors.with_inbox(holder.actor, |inbox, mailbox| {
                    if !mailbox.grow() {
                        return None;
                    }
                    let Some(permit) = queue.enter_cast(number, holder) else {
                        mailbox.shrink(1);
                        return None;
                    };

                    let body = std::mem::take(&mut body);
                    let cast = LocalCast {
                        permit: Some(permit),
                        message,
                        body,
                        is_idempotent: options.idempotent,
                        shard,
                    };
                    Some(inbox.put_with(|last| match last {
                        Some(Arrival::Casts(last)) if Arc::ptr_eq(&last.queue, queue) => {
                            last.casts.push(cast);
                            waiting = last.casts.len();
                            None
                        }
                        _ => Some(Arrival::Casts(LocalCasts::new(self, queue, mailbox, options, cast))),
                    }))
                })
            })
        };
        let put = match to.shard {
            Some(target) => sets.with_queue(to.name, target, |queue| send(Some(queue))),
            None => send(None),
        };
        if waiting == RELEASE_AT {
            release_receiver(&self.shared.runtime);
        }
        put.map(drop).ok_or(body)
    }
}

impl LocalCasts {
    fn new(
        messenger: &Messenger,
        queue: &Arc<NameQueue>,
        mailbox: &Arc<Mailbox>,
        options: &CallOptions,
        first: LocalCast,
    ) -> Self {
        Self {
            messenger: messenger.clone(),
            queue: Arc::clone(queue),
            mailbox: Arc::clone(mailbox),
            within: options.within,
            deadline: Deadline::after(options.within).instant(),
            casts: vec![first],
            begun: 0,
            freed: 0,
            is_handling: false,
        }
    }

    pub(in crate::names) const fn has_next(&self) -> bool {
        self.begun < self.casts.len()
    }

    /// Returns the next cast for its handler. [`Self::end`] must follow.
    #[inline]
    pub(in crate::names) fn begin_next(&mut self) -> (MessageId, Bytes) {
        self.begun += 1;
        self.is_handling = true;
        if self.begun - self.freed >= FREED_TOGETHER {
            self.free_places();
        }

        let cast = &mut self.casts[self.begun - 1];
        let body = if cast.is_idempotent { cast.body.clone() } else { std::mem::take(&mut cast.body) };
        (cast.message, body)
    }

    /// Frees the places of the casts that have begun. Call it before a wait.
    pub(in crate::names) fn free_places(&mut self) {
        self.mailbox.shrink(self.begun - self.freed);
        self.freed = self.begun;
    }

    /// Records the result of the cast that began last.
    #[inline]
    pub(in crate::names) fn end(&mut self, result: Result<(), CallError>) {
        self.is_handling = false;
        match result {
            Ok(()) => self.casts[self.begun - 1].body = Bytes::new(),
            Err(failure) => self.fail(self.begun - 1, failure),
        }
    }

    /// Lets the messenger queue a cast again, or count it as dropped.
    #[cold]
    fn fail(&mut self, at: usize, failure: CallError) {
        let LocalCast { permit, message, body, is_idempotent, shard } = &mut self.casts[at];
        let Some(permit) = permit.take() else { return };
        let in_flight = InFlight::of_cast(Arc::clone(&self.queue), permit);

        let receiver = match self.mailbox.owner() {
            Some(owner) => self.queue.receiver(|| owner),
            None => self.messenger.receiver_of(&self.queue),
        };
        let overseer = self.messenger.shared.lease_guard.overseer().clone();
        let receipt = CastReceipt::accepted(overseer, receiver);

        let options = CallOptions { within: self.within, idempotent: *is_idempotent, idempotency_key: None };
        let mut item =
            NameMessage::new(*message, std::mem::take(body), self.deadline, &options, Sender::Cast(receipt));
        item.shard = *shard;
        item.keeps_place = true;
        self.messenger.handle_ending(in_flight, item, Ending::of(Err(failure)));
    }
}

impl Drop for LocalCasts {
    fn drop(&mut self) {
        if self.is_handling {
            self.end(Err(CallError::Timeout { maybe_applied: true }));
        }
        self.queue.complete_casts(self.casts[..self.begun].iter_mut().filter_map(|cast| cast.permit.take()));

        self.mailbox.shrink(self.casts.len() - self.freed);
        for at in self.begun..self.casts.len() {
            self.fail(at, CallError::NotReady);
        }
    }
}
