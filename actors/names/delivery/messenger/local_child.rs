//! Messages to a child on this node, along the [route](crate::names::delivery::queue) that its queue keeps.
//!
//! This is only the first attempt of a message for which nothing stands in the way. In every other case these functions
//! change nothing and decline, and the sender takes the general way. A call that fails joins the general way too.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tumen_core::call_chain::CallChain;
use tumen_core::names::Name;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::direct_casts::DirectCast;
use super::{Content, Messenger, MessengerParts};
use crate::calls::body::Body;
use crate::calls::call_ids::OpenCall;
use crate::calls::cast_bursts::release_in_long_burst;
use crate::calls::delivery::Delivery;
use crate::calls::local_reply::LocalReply;
use crate::calls::outcomes::{CountedCall, ReceiverKey};
use crate::names::delivery::queue::{InFlight, LocalRoute, NameQueue, RoutedQueue};
use crate::names::failure::NameFailure;
use crate::overload::queue_budget::{QueueStep, queued_size};
use crate::partitions::router::CallOptions;
use crate::transport::Deadline;

/// The part of a reference that remembers the way to its child. It is empty until the first message.
#[derive(Clone, Default)]
#[allow(missing_debug_implementations, reason = "it is only a cache")]
pub struct ChildRoute(OnceLock<Arc<NameQueue>>);

/// A child that probably runs on this node.
#[allow(missing_debug_implementations, reason = "it is only a cache")]
pub struct LocalChild<'a>(Cow<'a, Arc<NameQueue>>);

/// The first attempt of a call to a [`LocalChild`]. If it is dropped, the child learns that its caller has gone.
#[allow(missing_debug_implementations, reason = "it is part of a future")]
pub struct LocalChildCall<'a> {
    messenger: &'a Messenger,
    reply: LocalReply,
    open: OpenCall<'a>,
    counted: CountedCall<'a>,
    in_flight: InFlight,
    callers: CallChain,
    deadline: Deadline,
}

impl LocalChild<'_> {
    /// Returns the child's name.
    #[inline]
    pub fn name(&self) -> &Name {
        &self.0.name
    }
}

impl Messenger {
    /// Returns the child with this name, unless it is known not to run on this node.
    #[inline]
    pub(crate) fn local_child<'a>(&self, route: &'a ChildRoute, name: &Name) -> Option<LocalChild<'a>> {
        let queue = match route.0.get() {
            Some(queue) if !queue.is_closed() => Cow::Borrowed(queue),
            // The name was freed since the reference's first message, so each message looks for its present queue.
            Some(_) => Cow::Owned(self.shared.table.queue_of(name)?),
            None => {
                let queue = self.shared.table.queue_of(name)?;
                Cow::Borrowed(route.0.get_or_init(|| queue))
            }
        };
        queue.may_be_local().then_some(LocalChild(queue))
    }

    /// Puts a call into the child's inbox. `None`: nothing was sent, and `body` is unchanged.
    #[inline]
    pub(crate) fn call_local(
        &self,
        LocalChild(queue): &LocalChild<'_>,
        message: MessageId,
        body: &mut Body,
        callers: CallChain,
        deadline: Deadline,
    ) -> Option<LocalChildCall<'_>> {
        let MessengerParts { me, lease_guard, call_ids, outcomes, .. }: &MessengerParts = &self.shared;
        let mut routed = self.lock_route(queue)?;
        let permit = routed.enter()?;
        let route = Arc::clone(routed.route());
        drop(routed);

        let in_flight = InFlight::new(Arc::clone(queue), permit);
        let counted = match outcomes.begin_known(route.receiver_key, deadline) {
            Some(counted) => counted,
            None => self.count_in(queue, Some(&me.node), deadline),
        };
        let open = call_ids.open(Some(me));

        let mut delivery = Delivery::unsent(message, body.lend(), deadline.instant());
        delivery.callers = callers.clone();
        delivery.call_id = Some(open.id);
        delivery.arrived_at = Some(deadline.begun_at());

        let actor_tracker = lease_guard.actor_tracker();
        let mailbox = Arc::clone(&route.mailbox);
        let admitted = match mailbox.reserve(
            Some(deadline.instant()),
            QueueStep::Receive,
            delivery.body_len(),
            actor_tracker,
        ) {
            Some(place) => place.admit(&mut delivery, actor_tracker),
            None => {
                route.mailbox.count_rejection(message, actor_tracker);
                Err(CallError::Overloaded)
            }
        };
        let reply = match admitted {
            Ok(()) => route.inbox.call_child(delivery),
            Err(error) => delivery.reject(error),
        };
        Some(LocalChildCall { messenger: self, reply, open, counted, in_flight, callers, deadline })
    }

    /// Puts a cast into the child's inbox. Returns the body if nothing was sent.
    #[inline]
    pub(crate) fn cast_local(
        &self,
        LocalChild(queue): &LocalChild<'_>,
        message: MessageId,
        body: Body,
        is_idempotent: bool,
        within: Duration,
    ) -> Result<(), Body> {
        let Some(mut routed) = self.lock_route(queue) else { return Err(body) };
        if !routed.route().mailbox.grow(body.len(), self.shared.lease_guard.actor_tracker()) {
            return Err(body);
        }
        let Some(permit) = routed.enter_cast() else {
            routed.route().mailbox.shrink(1, queued_size(body.len()));
            return Err(body);
        };

        let LocalRoute { inbox, mailbox, .. } = &**routed.route();
        let cast = DirectCast { message, body, is_idempotent, shard: None };
        let delivered = self.put_cast(queue, inbox, mailbox, permit, cast, within);
        // If the child has exited, dropping `delivered` returns the cast to this queue, which needs the lock.
        drop(routed);
        release_in_long_burst(&self.shared.runtime, delivered.batch_len as u64);
        Ok(())
    }

    /// Locks the queue if this node has a lease and the child runs here. Binds the route if it is missing or stale.
    #[inline]
    fn lock_route<'a>(&self, queue: &'a Arc<NameQueue>) -> Option<RoutedQueue<'a>> {
        let members_version = self.shared.table.members_version();
        let routed = queue.lock_routed(members_version).or_else(|| {
            self.bind_route(queue, members_version);
            queue.lock_routed(members_version)
        })?;
        // The lease comes second, so that a node without one also learns which children run elsewhere.
        self.shared.lease_guard.admits_messages().then_some(routed)
    }

    #[cold]
    fn bind_route(&self, queue: &Arc<NameQueue>, members_version: u64) {
        let MessengerParts { me, table, actors, .. }: &MessengerParts = &self.shared;
        table.bind_route(queue, me, |number, holder| {
            let receiver = self.receiver_in(queue);
            let receiver_key = ReceiverKey::new(Some(&me.node), receiver.role, receiver.kind.as_bytes());
            actors.with_inbox(holder.actor, |inbox, mailbox| {
                let inbox = inbox.clone();
                let mailbox = Arc::clone(mailbox);
                Some(LocalRoute {
                    number,
                    holder: holder.clone(),
                    inbox,
                    mailbox,
                    receiver_key,
                    members_version,
                })
            })
        });
    }
}

impl LocalChildCall<'_> {
    /// Polls for the reply. A plain message returns to `body`. [`Self::succeed`] or [`Self::recover`] must follow.
    #[inline]
    pub fn poll(&mut self, body: &mut Body, cx: &mut Context<'_>) -> Poll<Reply> {
        self.reply
            .poll(Some(&self.messenger.shared.timer), self.deadline, cx)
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
        // Dropping the permit records that the message was handled.
        drop(self.in_flight);
        self.counted.end(false);
    }

    /// Continues a call whose attempt has failed: retries it with the next instance if that is safe, and otherwise returns the error.
    ///
    /// # Errors
    /// As [`Names::call_with`](crate::names::Names::call_with).
    pub async fn recover(
        self,
        error: CallError,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Reply, NameFailure> {
        let Self { messenger, reply, open, counted, in_flight, callers, deadline } = self;
        open.finish();
        drop(reply);

        let name = in_flight.queue().name.clone();
        let to = (&name).into();
        match messenger.settle(to, in_flight, Err(error), counted, deadline, &options) {
            ControlFlow::Break(reply) => Ok(reply),
            ControlFlow::Continue((waiting, counted)) => {
                let content = Content { message, body, callers: &callers };
                messenger.wait_for_holder(to, waiting, content, counted, deadline, &options).await
            }
        }
    }
}
