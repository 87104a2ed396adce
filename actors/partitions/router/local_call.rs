//! The first attempt of a call to a plain worker, a child or a shard on this node.
//!
//! Each type of actor only finds its inbox, and continues a failed attempt on its general way. All steps between those
//! are here, so that none can be forgotten for one type.

use std::task::{Context, Poll};

use tumen_core::call_chain::CallChain;
use tumen_core::partitions::request::{MessageId, Reply};

use super::{CallOptions, Router};
use crate::caller::{CallId, changes};
use crate::calls::body::Body;
use crate::calls::call_ids::OpenCall;
use crate::calls::delivery::Delivery;
use crate::calls::local_reply::LocalReply;
use crate::calls::outcomes::{CountedCall, ReceiverKey};
use crate::trace::Outcome;
use crate::transport::Deadline;

/// A call that may take the local way. If that way declines, `body` is unchanged.
#[allow(missing_debug_implementations, reason = "it only groups arguments")]
pub struct LocalRequest<'a> {
    /// Type of the message.
    pub message: MessageId,
    /// The message. A plain one is lent to the actor.
    pub body: &'a mut Body,
    /// The handlers that wait for the call.
    pub callers: CallChain,
    /// Its timeout, and whether it may be repeated.
    pub options: &'a CallOptions,
}

/// An attempt in flight. If it is dropped, the actor learns that its caller has gone. `R` is what the actor's type needs
/// for a retry.
#[allow(missing_debug_implementations, reason = "it is part of a future")]
pub struct LocalCall<'a, R> {
    router: &'a Router,
    reply: LocalReply,
    open: OpenCall<'a>,
    counted: CountedCall<'a>,
    deadline: Deadline,
    retry: R,
}

/// What remains of an attempt that has failed.
pub(crate) struct FailedLocalCall<'a, R> {
    pub(crate) id: CallId,
    pub(crate) counted: CountedCall<'a>,
    pub(crate) deadline: Deadline,
    pub(crate) retry: R,
}

impl Router {
    /// Begins a call that its receiver can't decline any more. `count` is needed only for the first calls to `receiver`.
    #[inline(always)]
    pub(crate) fn begin_local<'a, R>(
        &'a self,
        LocalRequest { message, body, mut callers, options }: LocalRequest<'_>,
        receiver: ReceiverKey,
        count: impl FnOnce(Deadline) -> CountedCall<'a>,
        send: impl FnOnce(Delivery) -> (LocalReply, R),
    ) -> LocalCall<'a, R> {
        let shared = &*self.shared;
        if !callers.is_empty() && changes::has_any() == Some(true) {
            callers.set_begun();
        }
        changes::add_call(options.is_repeatable());

        let deadline = Deadline::after(options.within);
        let counted = shared.outcomes.begin_known(receiver, deadline).unwrap_or_else(|| count(deadline));
        let open = shared.call_ids.open(Some(&shared.me));

        let mut delivery = Delivery::unsent(message, body.lend(), deadline.instant());
        delivery.callers = callers;
        delivery.call_id = Some(open.id);
        delivery.arrived_at = Some(deadline.begun_at());
        let (reply, retry) = send(delivery);
        LocalCall { router: self, reply, open, counted, deadline, retry }
    }
}

impl<'a, R> LocalCall<'a, R> {
    /// Polls for the reply. A plain message returns to `body`. [`Self::succeed`] or a recovery must follow.
    #[inline]
    pub fn poll(&mut self, body: &mut Body, cx: &mut Context<'_>) -> Poll<Reply> {
        self.reply
            .poll(Some(&self.router.shared.timer), self.deadline, cx)
            .map(|outcome| outcome.into_reply(body))
    }

    /// Returns the deadline of the call.
    #[inline]
    pub const fn deadline(&self) -> Deadline {
        self.deadline
    }

    /// Completes a call that has its reply.
    #[inline]
    pub fn succeed(self) {
        self.open.finish();
        // Dropping a child's permit records that the message was handled.
        drop(self.retry);
        self.router.durations().record_ended(Outcome::Ok, self.deadline);
        self.counted.end(false);
    }

    pub(crate) fn fail(self) -> FailedLocalCall<'a, R> {
        let Self { open, counted, deadline, retry, .. } = self;
        let id = open.id;
        open.finish();
        FailedLocalCall { id, counted, deadline, retry }
    }
}
