//! Sends calls and casts to an actor, which is addressed either by its name or by its number on its node.
//!
//! ```text
//!  call(name) ─▶ NameTable ─┬─ here ──────────────────▶ LocalActors ─▶ mailbox ─┐
//!  cast(name)               ├─ elsewhere ─▶ data lane ─▶ LocalActors ─▶ mailbox ┴─▶ reply
//!                           └─ it moves or is starting ─▶ NameQueue: waits for the next holder, in order
//! ```
//!
//! A call to another node is one request. Casts travel in batches over [`links`], and most are [`direct_casts`].
//! A reference to a child on this node skips the lookups; see [`local_child`].
//! A message to a shard takes the same way, once [`sets`] has picked its queue.

mod arrivals;
mod cast_batch;
mod counted_outbox;
mod counting;
mod direct_casts;
pub(crate) mod dropped;
mod frames;
mod links;
mod local_child;
mod missing_names;
mod queue_task;
mod sets;

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::call_chain::CallChain;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::names::children::shards::Target;
use tumen_core::names::queue::{EnqueueError, QueuedMessage};
use tumen_core::names::{ActorAddress, Claim, Name};
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId, Reply};
use tumen_core::supervision::ActorName;

use self::arrivals::Arrivals;
pub(crate) use self::cast_batch::CastBatch;
use self::dropped::{CastReceipt, DropReason, hosted_receiver};
use self::frames::LINK_ACTOR;
use self::links::{Link, Links};
pub use self::local_child::{ChildRetry, ChildRoute, LocalChild};
use self::queue_task::run_queue;
use self::sets::Sets;
pub use self::sets::is_called_by_set;
use super::queue::{
    CloseReason, EnqueueResult, InFlight, NameMessage, NameQueue, QueueUsage, Retry, Sender, not_registered,
};
use crate::caller::CallId;
use crate::caller::changes;
use crate::calls::body::Body;
use crate::calls::call_ids::CallIds;
use crate::calls::delivery::{self, AttemptOutcome, Delivery};
use crate::calls::local_reply::{LocalReply, SharedTimer};
use crate::calls::outcomes::{CallOutcomes, CountedCall, is_fault};
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::names::children::child::actor_name;
use crate::names::children::supervision_link::SupervisionLink;
use crate::names::failure::NameFailure;
use crate::names::registry::local_actors::{LocalActors, MailboxPermit};
use crate::names::registry::pending_reclaims::PendingReclaims;
use crate::names::registry::table::NameTable;
use crate::opaque::Opaque;
use crate::overload::queue_budget::QueueStep;
use crate::partitions::Router;
use crate::partitions::router::{CallOptions, call_error_of};
use crate::task;
use crate::transport::{Deadline, IncomingRequest, LaneError, Serve, ServeError, Service, Transport};
use crate::watch;

/// A queued call gets its response at most this long after its deadline.
const REPLY_GRACE: Duration = Duration::from_millis(20);
/// A message that the receiver reports as expired is retried only if at least this much time is left.
const RETRY_NEEDS: Duration = Duration::from_millis(50);
/// Interval at which a stopping node checks for casts that have not reached their mailboxes.
const FLUSH_CHECK_EVERY: Duration = Duration::from_millis(5);

/// The receiver of a message: the holder of a name, or one shard of the set with that name.
#[derive(Clone, Copy, Debug)]
pub struct Recipient<'a> {
    /// Name of the actor or of the set.
    pub name: &'a Name,
    /// The shard, which is resolved again for each attempt.
    pub shard: Option<Target>,
}

impl<'a> From<&'a Name> for Recipient<'a> {
    fn from(name: &'a Name) -> Self {
        Self { name, shard: None }
    }
}

/// What a call carries to its receiver. The call chain is encoded only if the call goes to another node or into a
/// queue.
struct Content<'a> {
    message: MessageId,
    body: Bytes,
    callers: &'a CallChain,
}

/// Sends messages to actors, and receives other nodes' messages to actors of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Messenger {
    shared: Arc<Opaque<MessengerParts>>,
}

struct MessengerParts {
    me: NodeBoot,
    supervision: Arc<SupervisionLink>,
    table: NameTable,
    actors: LocalActors,
    reclaims: Arc<PendingReclaims>,
    router: Router,
    transport: Transport,
    lease_guard: LeaseGuard,
    clock: Clock,
    links: Links,
    sets: Sets,
    arrivals: Arrivals,
    timer: SharedTimer,
    call_ids: CallIds,
    outcomes: Arc<CallOutcomes>,
    queue_usage: Arc<QueueUsage>,
    /// Notified about each new snapshot. `true`: this node stops, so nothing waits for a name any longer.
    wakeups: watch::Sender<bool>,
    /// Runtime for the tasks of queues. The result of a message may arrive on a thread without a runtime.
    runtime: tokio::runtime::Handle,
}

impl Messenger {
    pub(crate) fn new(
        supervision: Arc<SupervisionLink>,
        table: NameTable,
        actors: LocalActors,
        reclaims: Arc<PendingReclaims>,
        router: Router,
        lease_guard: LeaseGuard,
        clock: Clock,
    ) -> Self {
        let transport = supervision.transport.clone();
        let shared = MessengerParts {
            links: Links::new(
                transport.clone(),
                clock,
                Arc::clone(lease_guard.actor_tracker().queue_budget()),
            ),
            arrivals: Arrivals::new(table.clone(), actors.clone(), lease_guard.clone()),
            timer: SharedTimer::new(transport.control_runtime()),
            call_ids: CallIds::new(&supervision.me, lease_guard.actor_tracker(), &transport),
            me: supervision.me.clone(),
            supervision,
            table,
            actors,
            reclaims,
            outcomes: Arc::clone(router.outcomes()),
            router,
            transport,
            lease_guard,
            clock,
            sets: Sets::default(),
            queue_usage: Arc::default(),
            wakeups: watch::Sender::new(false),
            runtime: tokio::runtime::Handle::current(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Informs the links and the tasks of all queues that the members of the cluster changed.
    pub(crate) fn handle_snapshot(&self, snapshot: &Snapshot) {
        self.shared.links.handle_snapshot(snapshot);
        self.shared.arrivals.handle_snapshot();
        self.wake_queues();
    }

    /// Wakes the tasks of all queues.
    pub(crate) fn wake_queues(&self) {
        self.shared.wakeups.send_if_modified(|stops| !*stops);
    }

    /// Cancels all waits for names, because this node is stopping.
    pub(crate) fn handle_stopped(&self) {
        self.shared.wakeups.send_replace(true);
        self.shared.links.handle_stopped();
    }

    pub(crate) fn has_stopped(&self) -> bool {
        *self.shared.wakeups.borrow()
    }

    /// Waits until this node's casts have reached their mailboxes.
    pub(crate) async fn flush_casts(&self) {
        let MessengerParts { queue_usage, links, .. }: &MessengerParts = &self.shared;
        while queue_usage.has_casts() || links.has_undelivered() {
            tokio::time::sleep(FLUSH_CHECK_EVERY).await;
        }
    }

    /// Returns whether a cast is queued here, or is unfinished on another node.
    pub(crate) fn has_open_casts(&self) -> bool {
        self.shared.links.has_unfinished() || self.shared.queue_usage.has_casts()
    }

    /// Returns whether a mailbox of this node has casts of a node that is gone.
    pub(crate) fn has_casts_without_sender(&self) -> bool {
        self.shared.arrivals.has_casts_without_sender()
    }

    /// Waits until this node stops.
    pub(crate) async fn wait_until_stopped(&self) {
        // The sender lives as long as `self`, so this can't fail.
        drop(self.shared.wakeups.subscribe().wait_for(|stops| *stops).await);
    }

    /// Number of this node's messages that wait for the next holders of their names.
    pub(crate) fn queued_messages(&self) -> usize {
        self.shared.queue_usage.messages()
    }

    pub(crate) fn name_of(&self, to: Recipient<'_>) -> Option<Name> {
        match to.shard {
            None => Some(to.name.clone()),
            Some(target) => Some(self.queue_of_shard(to.name, target)?.name.clone()),
        }
    }

    /// Returns each receiver of accepted but unfinished casts, with the number of those casts.
    pub(crate) fn waiting_casts(&self) -> Vec<(ActorName, usize)> {
        let queues = self.shared.table.used_queues().into_iter().chain(self.shared.sets.all_queues());
        let busy = queues.map(|queue| (queue.casts(), queue)).filter(|(casts, _)| *casts > 0);
        busy.map(|(casts, queue)| (ActorName::clone(&self.receiver_of(&queue)), casts)).collect()
    }

    /// Calls the holder of a name, or waits for the next one.
    pub(crate) async fn call(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        callers: CallChain,
        options: CallOptions,
    ) -> Result<Reply, NameFailure> {
        let deadline = Deadline::after(options.within);
        check_len(&body)?;

        let route = self.route(to);
        let mut counted = self.count(route.as_ref(), deadline);
        let waiting = match route {
            Some(MessageRoute::Direct(in_flight, holder)) => {
                let call = self.shared.call_ids.open(Some(&holder.node));
                let timer = Some(&self.shared.timer);
                let reply = self
                    .try_call(
                        &holder,
                        Some(call.id),
                        Content { message, body: body.clone(), callers: &callers },
                        deadline,
                        timer,
                    )
                    .await;
                call.finish();
                match self.settle(to, in_flight, reply, counted, deadline, &options) {
                    ControlFlow::Break(reply) => return Ok(reply),
                    ControlFlow::Continue((waiting, still_counted)) => {
                        counted = still_counted;
                        waiting
                    }
                }
            }
            Some(MessageRoute::Queued(queue)) => Waiting::InQueue(queue),
            None if to.shard.is_none() && self.may_return(to.name) => Waiting::ForName,
            None => return Err(not_registered(to.name)),
        };

        // The box keeps the future of all other calls small.
        let content = Content { message, body, callers: &callers };
        Box::pin(self.wait_for_holder(to, waiting, content, counted, deadline, &options)).await
    }

    /// Completes a call with the reply to its first attempt, unless the call has to be sent again.
    #[inline(always)]
    fn settle<'a>(
        &self,
        to: Recipient<'_>,
        in_flight: InFlight,
        reply: Reply,
        counted: CountedCall<'a>,
        deadline: Deadline,
        options: &CallOptions,
    ) -> ControlFlow<Reply, (Waiting, CountedCall<'a>)> {
        let may_repeat = || options.idempotent && Instant::now() < deadline.instant();
        match self.check_retry(reply, deadline.instant(), may_repeat) {
            Ok(retry) => ControlFlow::Continue((Waiting::Returned(in_flight, retry), counted)),
            Err(reply) => {
                in_flight.complete(&reply);
                counting::end(counted, &to, reply.as_ref().err());
                ControlFlow::Break(reply)
            }
        }
    }

    /// Queues a call for the next holder of its name, and counts its outcome.
    async fn wait_for_holder(
        &self,
        to: Recipient<'_>,
        waiting: Waiting,
        Content { message, body, callers }: Content<'_>,
        counted: CountedCall<'_>,
        deadline: Deadline,
        options: &CallOptions,
    ) -> Result<Reply, NameFailure> {
        let (message, body) = self.shared.router.with_chain(callers, message, body);
        let reply = self.call_next_holder(to, waiting, message, body, deadline.instant(), options).await;
        counting::end_queued(counted, &to, &reply);
        reply
    }

    async fn call_next_holder(
        &self,
        Recipient { name, shard }: Recipient<'_>,
        waiting: Waiting,
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        options: &CallOptions,
    ) -> Result<Reply, NameFailure> {
        let (to, result) = oneshot::channel();
        let call = self.shared.call_ids.open(None);
        let mut item = NameMessage::new(message, body, deadline, options, Sender::Call(to));
        item.call_id = Some(call.id);
        item.shard = shard.map(|target| self.shared.sets.choose(target));
        item.is_from_own_set = shard.is_some() && is_called_by_set(name);

        let child = match &waiting {
            Waiting::Returned(in_flight, _) => in_flight.queue().name.clone(),
            Waiting::InQueue(queue) => queue.name.clone(),
            Waiting::ForName => name.clone(),
        };
        match waiting {
            Waiting::Returned(in_flight, retry) => {
                let queue = Arc::clone(in_flight.queue());
                self.enqueue(&queue, Some(in_flight), item.with_retry(retry));
            }
            Waiting::InQueue(queue) => self.enqueue(&queue, None, item),
            Waiting::ForName => self.enqueue_for_missing(name, item),
        }

        let result = self.shared.supervision.urging(&self.shared.table, &child, result);
        // Allow a grace period, because the queue's task responds to a message only after its deadline.
        let result = tokio::time::timeout_at(deadline + REPLY_GRACE, result).await;
        call.finish();
        match result {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Err(CallError::Timeout { maybe_applied: true }.into()),
        }
    }

    /// Sends a message to the holder of a name, or queues it for the next one.
    pub(crate) fn cast(
        &self,
        to: Recipient<'_>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        check_len(&body)?;
        if self.has_stopped() {
            return Err(CallError::NoPartition("this node has stopped; nothing was sent".into()).into());
        }

        let deadline = Deadline::after(options.within).instant();
        let route = self.route(to);
        let receiver = match &route {
            Some(MessageRoute::Direct(in_flight, _)) => self.receiver_of(in_flight.queue()),
            Some(MessageRoute::Queued(queue)) => self.receiver_of(queue),
            None if to.shard.is_none() && self.may_return(to.name) => Arc::new(hosted_receiver(to.name)),
            None => return Err(not_registered(to.name)),
        };
        let receipt = CastReceipt::new(self.shared.lease_guard.actor_tracker().clone(), receiver);
        let mut item =
            NameMessage::new(message, body, deadline, &options, Sender::Cast(Arc::clone(&receipt)));
        item.shard = to.shard.map(|target| self.shared.sets.choose(target));

        if route.is_some() {
            self.dispatch(to.name, route, item);
        } else {
            self.enqueue_for_missing(to.name, item);
        }
        receipt.accept(message)
    }

    /// Returns the receiver of a queue's messages, as health and metrics name it.
    fn receiver_of(&self, queue: &NameQueue) -> Arc<ActorName> {
        Arc::clone(self.receiver_in(queue))
    }

    fn receiver_in<'a>(&self, queue: &'a NameQueue) -> &'a Arc<ActorName> {
        let table = &self.shared.table;
        let name = &queue.name;
        queue.receiver(|| {
            let spec = match &queue.set {
                Some((set, _)) => table.set_record(set).map(|record| Arc::clone(&record.spec)),
                None => {
                    table.claim(name).as_ref().and_then(Claim::child).map(|child| Arc::clone(&child.spec))
                }
            };
            spec.map_or_else(|| hosted_receiver(name), |spec| actor_name(name, &spec))
        })
    }

    /// Returns the route to a receiver. Returns `None` if there is no such name, set or index.
    fn route(&self, to: Recipient<'_>) -> Option<MessageRoute> {
        let (queue, instance) = match to.shard {
            None => self.shared.table.send_target(to.name)?,
            Some(target) => {
                let queue = self.queue_of_shard(to.name, target)?;
                let instance = self.shared.table.holder_of(&queue);
                if instance.as_ref().is_some_and(|(_, holder)| holder.node == self.shared.me) {
                    queue.handle_found_here();
                }
                (queue, instance)
            }
        };

        let Some((number, holder)) = instance else { return Some(MessageRoute::Queued(queue)) };
        Some(match queue.enter(number, &holder) {
            Some(permit) => MessageRoute::Direct(InFlight::new(queue, permit), holder),
            None => MessageRoute::Queued(queue),
        })
    }

    fn dispatch(&self, name: &Name, route: Option<MessageRoute>, item: NameMessage) {
        match route {
            Some(MessageRoute::Direct(in_flight, holder)) => self.send_one(in_flight, &holder, item),
            Some(MessageRoute::Queued(queue)) => self.enqueue(&queue, None, item),
            None => item.reject(name, EnqueueError::Closed, None),
        }
    }

    /// Sends a message to one actor without waiting for a reply.
    pub(crate) fn cast_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> Result<(), CallError> {
        check_len(&body)?;
        let receipt = CastReceipt::new(
            self.shared.lease_guard.actor_tracker().clone(),
            Arc::new(hosted_receiver(holder)),
        );
        let of_result = Arc::clone(&receipt);
        let on_end = move |AttemptResult { reply, cause }| {
            if let Err(err) = reply {
                let reason = cause.unwrap_or(DropReason::of(&err));
                of_result.fail(err.into(), reason);
            }
        };
        let parcel = Parcel { message, body, deadline: Deadline::after(within).instant(), is_cast: true };
        self.send_actor(self.way_to(holder, true), holder, parcel, QueueStep::Send, Box::new(on_end));
        match receipt.accept(message) {
            Err(NameFailure::Call(err)) => Err(err.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn way_to(&self, holder: &ActorAddress, is_cast: bool) -> Way {
        if holder.node == self.shared.me {
            return Way::Local;
        }
        let links = &self.shared.links;
        let link = if is_cast { links.for_cast(&holder.node) } else { links.for_call(holder) };
        link.map_or(Way::Request, Way::Link)
    }

    /// Sends a message to one actor.
    fn send_actor(&self, way: Way, holder: &ActorAddress, parcel: Parcel, entry: QueueStep, on_end: OnEnd) {
        match way {
            Way::Local => {
                let Parcel { message, body, deadline, is_cast } = parcel;
                let callback =
                    Box::new(|outcome: AttemptOutcome| on_end(AttemptResult::of(outcome.into_reply())));
                let now = Instant::now();
                let mut delivery = if is_cast {
                    Delivery::cast(message, body, now, callback)
                } else {
                    Delivery::with_callback(message, body, deadline, callback)
                };
                delivery.arrived_at = Some(now);
                let entry = if entry == QueueStep::Send { QueueStep::Receive } else { entry };
                self.deliver(holder.actor, entry, delivery);
            }
            Way::Link(link) => link.send(holder.actor, parcel, entry, on_end),
            Way::Request => {
                let header =
                    ActorHeader { boot: holder.node.boot, actor: holder.actor, message: parcel.message };
                let encode = |buffer: &mut BytesMut| {
                    header.encode(buffer);
                    buffer.put_slice(&parcel.body);
                };
                let within = parcel.deadline.saturating_duration_since(Instant::now());
                let done = |response| on_end(AttemptResult::of_request(response));
                self.shared.transport.request(&holder.node.node, Service::Application, within, encode, done);
            }
        }
    }

    /// Calls one actor on one boot of a node.
    pub(crate) async fn call_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        deadline: Deadline,
    ) -> Reply {
        changes::add_call(false);
        let counted = self.count_hosted(Some(&holder.node.node), deadline);
        let reply = self
            .try_call(holder, None, Content { message, body, callers: &CallChain::EMPTY }, deadline, None)
            .await;
        counted.end(reply.as_ref().is_err_and(|err| is_fault(err) && !self.has_ended(holder, err)));

        if let Err(error) = &reply {
            if !error.maybe_changed() {
                changes::withdraw_call(false);
            }
            changes::note_failed_call(error.code(), error.maybe_unseen(), || Some(holder.to_string()));
        }
        reply
    }

    /// Makes one attempt of a call. Only a call whose deadline has just been set may use the shared timer.
    async fn try_call(
        &self,
        holder: &ActorAddress,
        id: Option<CallId>,
        Content { message, body, callers }: Content<'_>,
        deadline: Deadline,
        timer: Option<&SharedTimer>,
    ) -> Reply {
        check_len(&body)?;
        if holder.node == self.shared.me {
            // The block keeps the delivery out of the future.
            let mut reply = {
                let mut delivery = Delivery::unsent(message, Body::Encoded(body), deadline.instant());
                delivery.callers = callers.clone();
                delivery.call_id = id;
                delivery.arrived_at = Some(deadline.begun_at());
                self.call_here(holder.actor, delivery)
            };
            return poll_fn(|cx| reply.poll(timer, deadline, cx)).await.outcome.into_reply();
        }

        let (message, body) = self.shared.router.with_chain(callers, message, body);
        if let Some(link) = self.shared.links.for_call(holder) {
            let (to, reply) = oneshot::channel();
            let parcel =
                self.with_id(id, Parcel { message, body, deadline: deadline.instant(), is_cast: false });
            link.send(
                holder.actor,
                parcel,
                QueueStep::Send,
                Box::new(|outcome: AttemptResult| drop(to.send(outcome.reply))),
            );
            let reply = Box::pin(tokio::time::timeout_at(deadline.instant(), reply));
            let reply = reply.await.ok().and_then(Result::ok);
            return reply.unwrap_or(Err(CallError::Timeout { maybe_applied: true }));
        }

        let header = ActorHeader { boot: holder.node.boot, actor: holder.actor, message };
        let encode = |buffer: &mut BytesMut| {
            self.shared.call_ids.encode(id, message, &body, buffer, |message, into| {
                ActorHeader { message, ..header }.encode(into);
            });
        };
        let reply =
            self.shared.transport.send_request(&holder.node.node, Service::Application, deadline, encode);
        match reply.await.unwrap_or(Err(LaneError::Lost { maybe_delivered: true })) {
            Ok(reply) => delivery::decode(reply).into_reply(),
            Err(error) => Err(call_error_of(&error)),
        }
    }

    fn with_id(&self, id: Option<CallId>, mut parcel: Parcel) -> Parcel {
        if let Some(id) = id {
            self.shared.call_ids.wrap(id, &mut parcel.message, &mut parcel.body);
        }
        parcel
    }

    fn deliver(&self, actor: u64, entry: QueueStep, mut delivery: Delivery) {
        match self.admit(actor, entry, &mut delivery) {
            Ok(permit) => permit.deliver(delivery, self.shared.lease_guard.actor_tracker()),
            Err(error) => delivery.reply_in_place(Err(error)),
        }
    }

    #[inline]
    fn call_here(&self, actor: u64, mut delivery: Delivery) -> LocalReply {
        match self.admit(actor, QueueStep::Receive, &mut delivery) {
            Ok(permit) => permit.call(delivery, self.shared.lease_guard.actor_tracker()),
            Err(error) => delivery.reject(error),
        }
    }

    /// Reserves a place in the mailbox of an actor on this node.
    #[inline]
    fn admit(
        &self,
        actor: u64,
        entry: QueueStep,
        delivery: &mut Delivery,
    ) -> Result<MailboxPermit, CallError> {
        let MessengerParts { actors, lease_guard, .. }: &MessengerParts = &self.shared;
        let deadline = (!delivery.is_cast()).then_some(delivery.deadline);
        let admitted = actors.admit(actor, deadline, entry, delivery.body.len(), lease_guard);

        // A rejected cast is counted on its sender's node, because the sender may still keep it.
        if matches!(admitted, Err(CallError::Overloaded))
            && !delivery.is_cast()
            && delivery.unwrap_header().is_ok()
        {
            actors.count_rejection(actor, delivery.message, lease_guard.actor_tracker());
        }
        admitted
    }

    /// Decides whether a message that returned with this reply is sent again. Otherwise the reply is final.
    fn check_retry(
        &self,
        reply: Reply,
        deadline: Instant,
        may_repeat: impl Fn() -> bool,
    ) -> Result<Retry, Reply> {
        let retry = |err, maybe_applied| Ok(Retry { why: err, maybe_applied });
        match reply {
            Err(err) if err.is_safe_to_retry() => retry(err, false),
            Err(err @ (CallError::Timeout { maybe_applied: true } | CallError::Fenced { .. }))
                if may_repeat() =>
            {
                retry(err, true)
            }
            // A link returns this error before the deadline if the call was travelling behind a cast when the session
            // closed.
            Err(err @ CallError::Timeout { maybe_applied: false })
                if may_repeat() && Instant::now() + RETRY_NEEDS < deadline =>
            {
                retry(err, false)
            }
            // The other node is partitioned and this node is not, so the child will soon run elsewhere.
            Err(CallError::NoQuorum) if self.shared.lease_guard.is_open() => {
                retry(CallError::NoQuorum, false)
            }
            reply => Err(reply),
        }
    }

    /// Queues a message. `in_flight` is the message's last attempt, if it was returned from one.
    fn enqueue(&self, queue: &Arc<NameQueue>, in_flight: Option<InFlight>, mut item: NameMessage) {
        let name = &queue.name;
        let has_returned = in_flight.is_some();
        if has_returned {
            tracing::debug!(
                %name, message_id = %item.message, error = %item.last_error,
                "message to a name failed, retrying"
            );
        }

        let budget = self.shared.lease_guard.actor_tracker().queue_budget();
        if !item.charge(&queue.load, budget) || !item.begin_waiting(&self.shared.queue_usage) {
            if let Some(in_flight) = in_flight {
                in_flight.cancel();
            }
            return item.reject(name, EnqueueError::Full, None);
        }

        let remaining = item.deadline.saturating_duration_since(Instant::now());
        let bytes = item.body.len();
        // Concurrent calls to a shard have no order, so none fails because it was overtaken.
        let out_of_order = item.idempotent || (item.shard.is_some() && !item.is_cast());
        let keeps_slot = item.keeps_slot;
        let deadline = if item.is_cast() { MonotonicTime::MAX } else { self.shared.clock.now() + remaining };
        match queue.enqueue(in_flight, QueuedMessage { bytes, deadline, out_of_order, keeps_slot, item }) {
            EnqueueResult::Waits => {}
            EnqueueResult::NeedsTask => {
                let task = run_queue(self.clone(), Arc::clone(queue));
                task::spawn_on(&self.shared.runtime, task);
            }
            EnqueueResult::Rejected(item, EnqueueError::Closed, Some(CloseReason::Regrouped)) => {
                match &queue.set {
                    Some((set, _)) if out_of_order || !has_returned => {
                        let to = Recipient { name: set, shard: item.shard.map(|shard| shard.target) };
                        self.dispatch(set, self.route(to), *item);
                    }
                    _ => item.reject(name, EnqueueError::Overtaken, None),
                }
            }
            EnqueueResult::Rejected(item, EnqueueError::Closed, Some(CloseReason::Unused)) => {
                self.enqueue_for_missing(name, *item);
            }
            EnqueueResult::Rejected(item, reason, close_reason) => item.reject(name, reason, close_reason),
        }
    }

    /// Sends a message, and passes the result to its sender.
    fn send_one(&self, mut in_flight: InFlight, holder: &ActorAddress, mut item: NameMessage) {
        let entry = item.entry();
        item.end_waiting();
        let is_cast = item.is_cast();
        if is_cast {
            in_flight.mark_cast();
        }
        let way = self.way_to(holder, is_cast);
        // The receiver of a request treats a cast like a call, so it may return one cast and still handle the next.
        let is_request = matches!(way, Way::Request);
        let deadline =
            if is_cast && is_request { Deadline::after(item.within).instant() } else { item.deadline };
        let parcel = Parcel { message: item.message, body: item.body.clone(), deadline, is_cast };
        let parcel = self.with_id(item.call_id, parcel);
        let messenger = self.clone();
        let on_end = move |ending| {
            item.keeps_slot = !is_request && item.is_accepted_cast();
            messenger.handle_ending(in_flight, item, ending);
        };
        self.send_actor(way, holder, parcel, entry, Box::new(on_end));
    }

    /// Queues a message again, or passes the result of the attempt to the sender.
    fn handle_ending(
        &self,
        in_flight: InFlight,
        item: NameMessage,
        AttemptResult { reply, cause }: AttemptResult,
    ) {
        let reply = match reply {
            // The sender was told that this cast is queued, so it stays queued. Calls aren't retried, because that
            // would add to the overload.
            Err(CallError::Overloaded) if item.waited && item.is_cast() => Err(CallError::NotReady),
            Err(CallError::NoQuorum) if item.keeps_slot => Err(CallError::NotReady),
            reply => reply,
        };

        match self.check_retry(reply, item.deadline, || item.may_repeat()) {
            Ok(retry) => {
                let queue = Arc::clone(in_flight.queue());
                self.enqueue(&queue, Some(in_flight), item.with_retry(retry));
            }
            Err(reply) => {
                in_flight.complete(&reply);
                match reply {
                    Ok(body) => item.reply(body),
                    Err(err) => {
                        let reason = cause.unwrap_or(DropReason::of(&err));
                        item.reply_error(err, reason);
                    }
                }
            }
        }
    }
}

/// How a message travels to one actor.
enum Way {
    Local,
    Link(Arc<Link>),
    /// A request of its own on the data lane.
    Request,
}

/// One attempt to send a message to an actor.
struct Parcel {
    message: MessageId,
    body: Bytes,
    /// For a cast, the deadline applies only with [`Way::Request`].
    deadline: Instant,
    is_cast: bool,
}

/// Runs on the task that receives the response, so it must be fast and must not block.
type OnEnd = Box<dyn FnOnce(AttemptResult) + Send + Sync>;

/// The result of one attempt.
struct AttemptResult {
    reply: Reply,
    /// Set if the error does not come from the receiver's node.
    cause: Option<DropReason>,
}

impl AttemptResult {
    const fn of(reply: Reply) -> Self {
        Self { reply, cause: None }
    }

    const fn lost(err: CallError, cause: DropReason) -> Self {
        Self { reply: Err(err), cause: Some(cause) }
    }

    fn of_request(response: Result<Bytes, LaneError>) -> Self {
        match response {
            Ok(response) => Self::of(delivery::decode(response).into_reply()),
            Err(error @ LaneError::Timeout) => Self::lost(call_error_of(&error), DropReason::Expired),
            Err(error) => Self::lost(call_error_of(&error), DropReason::NodeLost),
        }
    }
}

/// The route of a message to the holder of a name.
enum MessageRoute {
    Direct(InFlight, ActorAddress),
    Queued(Arc<NameQueue>),
}

/// The reason why a call waits for the next holder of its name.
enum Waiting {
    Returned(InFlight, Retry),
    InQueue(Arc<NameQueue>),
    /// The name may be about to be claimed again.
    ForName,
}

fn check_len(body: &Bytes) -> Result<(), CallError> {
    let len = body.len();
    if len <= BODY_LEN_MAX {
        return Ok(());
    }
    Err(CallError::Rejected(format!("a message has at most {BODY_LEN_MAX} bytes, this one has {len}").into()))
}

/// Receives other nodes' messages to actors of this node.
impl Serve for Messenger {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        let arrived_at = Instant::now();

        for mut request in batch.drain(..) {
            let header = ActorHeader::decode(&mut request.body);
            if let Some(ActorHeader { boot, actor: LINK_ACTOR, .. }) = header {
                if boot == self.shared.me.boot {
                    self.shared.arrivals.serve(request);
                } else {
                    request.reply.fail(ServeError::NotServed);
                }
                continue;
            }
            let IncomingRequest { body, deadline, reply } = request;
            let reject = |to, failure| delivery::send_remote(to, &AttemptOutcome::Reply(Err(failure)));
            let Some(ActorHeader { boot, actor, message }) = header else {
                reject(reply, CallError::Rejected("the request cannot be read".into()));
                continue;
            };
            if boot != self.shared.me.boot {
                reject(reply, CallError::Fenced { changed: false });
                continue;
            }
            let mut delivery = Delivery::remote(message, body, deadline, None, reply);
            delivery.arrived_at = Some(arrived_at);
            self.deliver(actor, QueueStep::Receive, delivery);
        }
    }
}

/// Destination of a message to an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ActorHeader {
    /// Boot of the actor's node.
    boot: Boot,
    /// Number of the actor on that node.
    actor: u64,
    /// The message's type.
    message: MessageId,
}

impl ActorHeader {
    fn encode(&self, into: &mut BytesMut) {
        into.put_u64_le(self.boot.0);
        into.put_u64_le(self.actor);
        into.put_u64_le(self.message.0);
    }

    fn decode(bytes: &mut Bytes) -> Option<Self> {
        let boot = Boot(bytes.try_get_u64_le().ok()?);
        let actor = bytes.try_get_u64_le().ok()?;
        Some(Self { boot, actor, message: MessageId(bytes.try_get_u64_le().ok()?) })
    }
}
