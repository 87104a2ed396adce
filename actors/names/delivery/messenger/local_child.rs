//! Messages to a child or a shard on this node, along the [route](crate::names::delivery::queue) that its queue keeps.
//!
//! This is only the first attempt of a message for which nothing stands in the way. In every other case these functions
//! change nothing and decline, and the sender takes the general way. A call that fails joins the general way too.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tumen_core::call_chain::CallChain;
use tumen_core::names::children::shards::Target;
use tumen_core::names::{ActorAddress, FencingToken, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::direct_casts::DirectCast;
use super::{Content, Messenger, MessengerParts, Recipient};
use crate::calls::body::Body;
use crate::calls::cast_bursts::release_in_long_burst;
use crate::calls::delivery::Delivery;
use crate::calls::local_reply::LocalReply;
use crate::calls::outcomes::ReceiverKey;
use crate::names::delivery::queue::{InFlight, LocalRoute, NameQueue, RoutedQueue};
use crate::names::failure::NameFailure;
use crate::overload::queue_budget::{QueueStep, queued_size};
use crate::partitions::router::{CallOptions, FailedLocalCall, LocalCall, LocalRequest};

/// The part of a reference that remembers the way to its child. It is empty until the first message.
#[derive(Clone, Default)]
#[allow(missing_debug_implementations, reason = "it is only a cache")]
pub struct ChildRoute(OnceLock<Arc<NameQueue>>);

/// A child that probably runs on this node.
#[allow(missing_debug_implementations, reason = "it is only a cache")]
pub struct LocalChild<'a>(Cow<'a, Arc<NameQueue>>);

/// What a local call needs to reach the child's next instance.
#[allow(missing_debug_implementations, reason = "it is part of a future")]
pub struct ChildRetry {
    in_flight: InFlight,
    callers: CallChain,
}

impl LocalChild<'_> {
    /// Returns the child's name.
    #[inline]
    pub fn name(&self) -> &Name {
        &self.0.name
    }
}

impl Messenger {
    /// Returns the child, unless it is known not to run on this node. A shard has no `route`, because each message
    /// chooses its shard anew.
    #[inline]
    pub(crate) fn local_child<'a>(&self, route: &'a ChildRoute, to: Recipient<'_>) -> Option<LocalChild<'a>> {
        if let Some(target) = to.shard {
            let if_local = |queue: &Arc<NameQueue>| queue.may_be_local().then(|| Arc::clone(queue));
            return self
                .shared
                .sets
                .with_queue(to.name, target, if_local)
                .map(|it| LocalChild(Cow::Owned(it)));
        }

        let queue = match route.0.get() {
            Some(queue) if !queue.is_closed() => Cow::Borrowed(queue),
            // The name was freed since the reference's first message, so each message looks for its present queue.
            Some(_) => Cow::Owned(self.shared.table.queue_of(to.name)?),
            None => {
                let queue = self.shared.table.queue_of(to.name)?;
                Cow::Borrowed(route.0.get_or_init(|| queue))
            }
        };
        queue.may_be_local().then_some(LocalChild(queue))
    }

    /// Puts a call into the child's inbox. `None`: nothing was sent.
    #[inline]
    pub(crate) fn call_local(
        &self,
        LocalChild(queue): &LocalChild<'_>,
        request: LocalRequest<'_>,
    ) -> Option<LocalCall<'_, ChildRetry>> {
        let MessengerParts { me, router, .. }: &MessengerParts = &self.shared;
        request.callers.check_child(&queue.name).ok()?;
        let mut routed = self.lock_route(queue)?;
        let permit = routed.enter()?;
        let route = Arc::clone(routed.route());
        drop(routed);

        let in_flight = InFlight::new(Arc::clone(queue), permit);
        let count = |deadline| self.count_in(queue, Some(&me.node), deadline);
        Some(router.begin_local(request, route.receiver_key, count, |delivery| {
            let retry = ChildRetry { in_flight, callers: delivery.callers.clone() };
            #[cfg(feature = "testing")]
            if self.explorer_sheds(&queue.name, delivery.message) {
                return (delivery.reject(CallError::Overloaded), retry);
            }
            (self.put_call(&route, delivery), retry)
        }))
    }

    #[inline(always)]
    fn put_call(&self, route: &LocalRoute, mut delivery: Delivery) -> LocalReply {
        let actor_tracker = self.shared.lease_guard.actor_tracker();
        let mailbox = Arc::clone(&route.mailbox);
        let place =
            mailbox.reserve(Some(delivery.deadline), QueueStep::Receive, delivery.body_len(), actor_tracker);
        let admitted = match place {
            Some(place) => place.admit(&mut delivery, actor_tracker),
            None => {
                route.mailbox.count_rejection(delivery.message, actor_tracker);
                Err(CallError::Overloaded)
            }
        };
        match admitted {
            Ok(()) => route.inbox.call_child(delivery),
            Err(error) => delivery.reject(error),
        }
    }

    /// Returns whether a test sheds this call.
    #[cfg(feature = "testing")]
    pub(crate) fn explorer_sheds(&self, child: &Name, message: MessageId) -> bool {
        let actor_tracker = self.shared.lease_guard.actor_tracker();
        actor_tracker.explorer().is_some_and(|explorer| {
            let work = format!("call {}", actor_tracker.message_name(message));
            explorer.loses(
                crate::supervision::Loss::Overload,
                &tumen_core::call_chain::child_label(child),
                &work,
            )
        })
    }

    /// Continues a call whose local attempt has failed: retries it with the next instance if that is safe, and otherwise
    /// returns the error.
    pub(crate) async fn recover_local(
        &self,
        attempt: LocalCall<'_, ChildRetry>,
        error: CallError,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Reply, NameFailure> {
        let FailedLocalCall { counted, deadline, retry: ChildRetry { in_flight, callers }, .. } =
            attempt.fail();
        match self.settle(to, in_flight, Err(error), counted, deadline, &options) {
            ControlFlow::Break(reply) => Ok(reply),
            ControlFlow::Continue((waiting, counted)) => {
                let content = Content { message, body, callers: &callers };
                self.wait_for_holder(to, waiting, content, counted, deadline, &options).await
            }
        }
    }

    /// Puts a cast into the child's inbox. Returns the body if nothing was sent.
    #[inline]
    pub(crate) fn cast_local(
        &self,
        LocalChild(queue): &LocalChild<'_>,
        shard: Option<Target>,
        message: MessageId,
        body: Body,
        &CallOptions { within, idempotent: is_idempotent, .. }: &CallOptions,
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
        let shard = shard.map(|target| self.shared.sets.choose(target));
        let cast = DirectCast { message, body, is_idempotent, shard };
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
        if let Some((set, _)) = &queue.set {
            self.check_shard(set, queue, members_version)?;
        }
        let routed = queue.lock_routed(members_version).or_else(|| {
            self.bind_route(queue, members_version);
            queue.lock_routed(members_version)
        })?;
        // The lease comes second, so that a node without one also learns which children run elsewhere.
        self.shared.lease_guard.admits_messages().then_some(routed)
    }

    /// Binds the route to a shard that runs on this node. The table doesn't know a shard's queue and can't unbind it, so
    /// each message checks the table.
    fn check_shard(&self, set: &Name, queue: &Arc<NameQueue>, members_version: u64) -> Option<()> {
        self.shared.table.with_running_child(set, Some(queue), |number, holder, queue| {
            if holder.node != self.shared.me {
                queue.bind(None);
                return None;
            }
            if queue.lock_routed(members_version).is_none_or(|routed| routed.route().number != number) {
                queue.bind(Some(self.route_to(queue, number, holder, members_version)?));
            }
            Some(())
        })
    }

    #[cold]
    fn bind_route(&self, queue: &Arc<NameQueue>, members_version: u64) {
        let route_to = |number, holder: &ActorAddress| self.route_to(queue, number, holder, members_version);
        self.shared.table.bind_route(queue, &self.shared.me, route_to);
    }

    fn route_to(
        &self,
        queue: &NameQueue,
        number: FencingToken,
        holder: &ActorAddress,
        members_version: u64,
    ) -> Option<LocalRoute> {
        let receiver = self.receiver_in(queue);
        let receiver_key =
            ReceiverKey::new(Some(&self.shared.me.node), receiver.role, receiver.kind.as_bytes());
        self.shared.actors.with_inbox(holder.actor, |inbox, mailbox| {
            let inbox = inbox.clone();
            let mailbox = Arc::clone(mailbox);
            Some(LocalRoute { number, holder: holder.clone(), inbox, mailbox, receiver_key, members_version })
        })
    }
}
