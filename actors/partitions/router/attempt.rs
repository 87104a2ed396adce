//! One attempt of a call: it gets the fence from the routing table, and goes to a local mailbox or over the data lane.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::oneshot;
use tumen_core::call_chain::CallChain;
use tumen_core::call_header::{CallHeader, WITH_HEADER};
use tumen_core::ids::{GroupId, NodeName, Version};
use tumen_core::partitions::identity::RequestIdentity;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, Header, MessageId};
use tumen_core::partitions::routing::RouteError;

use super::Router;
use super::call::Call;
use super::routes::Target;
use crate::call_chain;
use crate::caller::CallId;
use crate::caller::changes;
use crate::calls::delivery::{self, AttemptOutcome};
use crate::calls::local_reply::{LocalReply, SharedTimer};
use crate::transport::{Deadline, LaneError, Service};

impl Router {
    /// Sends the call to the current primary of its target and returns the version of the routing table that it used.
    /// The reply is awaited without the table, because a guard of it is cheap only if it is dropped soon.
    #[inline(always)]
    pub(super) fn send_attempt(
        &self,
        call: &Call<'_>,
        identity: Option<RequestIdentity>,
        deadline: Deadline,
    ) -> (Version, Result<PendingReply, CallError>) {
        self.send_attempt_with(call, identity, deadline, |_| {})
    }

    /// As [`Self::send_attempt`], and passes the primary to `on_routed`.
    #[inline(always)]
    pub(super) fn send_attempt_with(
        &self,
        call: &Call<'_>,
        identity: Option<RequestIdentity>,
        deadline: Deadline,
        on_routed: impl FnOnce(&NodeName),
    ) -> (Version, Result<PendingReply, CallError>) {
        let table = self.shared.routes.table();
        let partition = match call.target {
            Target::Key(key) | Target::SentKey(key) => table.partition_of(GroupId::Users, key),
            Target::Partition(partition) => Ok(partition),
            Target::Cast(cast) => Ok(cast.partition),
        };
        let (fence, primary) =
            match partition.and_then(|p| Ok((table.fence_of(p)?, table.primary_of(p)?.primary))) {
                Ok(found) => found,
                // A snapshot or a primary may still appear before the deadline.
                Err(RouteError::NoPlan | RouteError::NoPrimary(_)) => {
                    return (table.version(), Err(CallError::NotReady));
                }
                Err(error) => return (table.version(), Err(CallError::NoPartition(error.to_string()))),
            };
        on_routed(&primary.node);

        let header = Header { fence, message: call.message, identity };
        let mut callers =
            if fence.partition.group == GroupId::Users { call_chain::current() } else { CallChain::EMPTY };
        if let Err(cycle) = self.shared.kinds.check_cycle(&callers, &header) {
            return (table.version(), Err(cycle));
        }

        // Check whether the calling handler has already made changes. The count includes this call itself.
        if !callers.is_empty() && changes::count() > u32::from(self.may_change(call)) {
            callers.set_begun();
        }

        if let Some(lifetime) = call.key_details.and_then(|details| details.lifetime) {
            callers.set_key_lifetime(lifetime);
        }

        let extras = extras_of(call, callers);
        let id = call.number.map(|number| self.shared.call_ids.id_of(number));
        let pending = if primary.boot == self.shared.me.boot && primary.node == self.shared.me.node {
            PendingReply::Local(self.shared.receiver.deliver_local(
                id,
                header,
                call.body.clone(),
                extras,
                deadline,
            ))
        } else if let Some(extras) = extras {
            let body = extras.wrap(call.message, &call.body);
            self.send_remote(&primary.node, id, Header { message: WITH_HEADER, ..header }, &body, deadline)
        } else {
            self.send_remote(&primary.node, id, header, &call.body, deadline)
        };
        (table.version(), Ok(pending))
    }

    /// Adds a call chain to a message for a child or a hosted actor, if there is a chain and it
    /// fits into the message.
    #[inline]
    pub fn with_chain(&self, chain: &CallChain, message: MessageId, body: Bytes) -> (MessageId, Bytes) {
        if chain.is_empty() {
            return (message, body);
        }
        let chained = CallHeader { chain: chain.clone(), ..CallHeader::default() }.wrap(message, &body);
        if chained.len() <= BODY_LEN_MAX { (WITH_HEADER, chained) } else { (message, body) }
    }

    #[inline(always)]
    fn send_remote(
        &self,
        node: &NodeName,
        id: Option<CallId>,
        header: Header,
        body: &Bytes,
        deadline: Deadline,
    ) -> PendingReply {
        let encode = |buffer: &mut bytes::BytesMut| {
            self.shared.call_ids.encode(id, header.message, body, buffer, |message, into| {
                Header { message, ..header }.encode(into);
            });
        };
        PendingReply::Remote(self.shared.transport.send_request(node, Service::Partition, deadline, encode))
    }
}

/// Returns the tagged part of a call's header. Most calls have none.
#[inline(always)]
fn extras_of(call: &Call<'_>, chain: CallChain) -> Option<CallHeader> {
    let key = match call.target {
        Target::Key(_) | Target::Partition(_) if chain.is_empty() && call.key_details.is_none() => {
            return None;
        }
        Target::Key(_) | Target::Partition(_) => Bytes::new(),
        Target::SentKey(key) => Bytes::copy_from_slice(key),
        Target::Cast(cast) => cast.key.clone(),
    };
    let key_note = call.key_details.map(|details| details.note.clone());
    Some(CallHeader { chain, key, is_cast: matches!(call.target, Target::Cast(_)), key_note })
}

/// A call that was sent, with the channel that receives its reply.
pub(super) enum PendingReply {
    Local(LocalReply),
    /// The data lane enforces the deadline for all its callers together.
    Remote(oneshot::Receiver<Result<Bytes, LaneError>>),
}

impl PendingReply {
    pub(super) fn wait(mut self, deadline: Deadline) -> impl Future<Output = AttemptOutcome> {
        poll_fn(move |cx| self.poll(None, deadline, cx))
    }

    #[inline(always)]
    pub(super) fn poll(
        &mut self,
        timer: Option<&SharedTimer>,
        deadline: Deadline,
        cx: &mut Context<'_>,
    ) -> Poll<AttemptOutcome> {
        let failure = match self {
            Self::Local(reply) => return reply.poll(timer, deadline, cx).map(|local| local.outcome),
            Self::Remote(reply) => {
                match ready!(reply.poll_unpin(cx)).unwrap_or(Err(LaneError::Lost { maybe_delivered: true })) {
                    Ok(reply) => return Poll::Ready(delivery::decode(reply)),
                    Err(error) => call_error_of(&error),
                }
            }
        };
        Poll::Ready(AttemptOutcome::Reply(Err(failure)))
    }
}

pub(crate) fn call_error_of(error: &LaneError) -> CallError {
    match error {
        LaneError::PeerOverloaded | LaneError::NotSent(crate::transport::SendError::Overloaded) => {
            CallError::Overloaded
        }
        LaneError::NotSent(crate::transport::SendError::TooLong { .. }) => {
            runtime_rejection(error.to_string())
        }
        error if error.maybe_delivered() => CallError::Timeout { maybe_applied: true },
        _ => CallError::NotReady,
    }
}
