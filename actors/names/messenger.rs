//! Messages to an actor, by its name or by its number on its node.
//!
//! ```text
//!  call(name) ─▶ NameTable ─┬─ here ──────────────────▶ LocalActors ─▶ mailbox ─┐
//!  cast(name)               ├─ elsewhere ─▶ data lane ─▶ LocalActors ─▶ mailbox ┴─▶ reply
//!                           └─ it moves or is starting ─▶ NameQueue: waits for the next holder, in order
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::ids::{Boot, NodeBoot};
use tumen_core::names::queue::{EnqueueError, NextAction, QueuedMessage, WaitPolicy};
use tumen_core::names::{ActorAddress, FencingToken, Name};
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId, Reply};

use super::failure::NameFailure;
use super::local_actors::LocalActors;
use super::pending_reclaims::PendingReclaims;
use super::queue::{
    CloseReason, EnqueueResult, InFlight, NameMessage, NameQueue, QueueUsage, Retry, not_registered,
};
use super::table::{NameTable, SendTarget};
use crate::clock::Clock;
use crate::partitions::LeaseGuard;
use crate::partitions::delivery::{self, AttemptOutcome, Delivery};
use crate::partitions::router::{CallOptions, call_error_of};
use crate::task;
use crate::transport::{Deadline, IncomingRequest, LaneError, Serve, Service, Transport};
use crate::watch;

/// A call that waited receives its answer at most this long after its deadline.
const REPLY_GRACE: Duration = Duration::from_millis(20);
/// The next instance receives nothing for this long if messages to the last one may still return. Messages from a node
/// that is no longer a member don't count.
const ORDER_WAIT_MAX: Duration = Duration::from_millis(100);
/// The first pause between two tries with a holder that returns messages. Each pause is twice as long as the one before.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest of these pauses.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(320);
/// Interval at which the queue is checked even without a notification.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Interval at which a message checks whether this node has claimed its name in the joined cluster.
const RECLAIM_CHECK_EVERY: Duration = Duration::from_millis(20);
/// Number of messages after which other tasks may run.
const YIELDS_AFTER: u32 = 64;

/// Sends messages to actors, and receives other nodes' messages to actors of this node. Cheap to clone.
#[derive(Clone)]
pub(super) struct Messenger {
    shared: Arc<Shared>,
}

struct Shared {
    me: NodeBoot,
    table: NameTable,
    actors: LocalActors,
    reclaims: Arc<PendingReclaims>,
    transport: Transport,
    lease_guard: LeaseGuard,
    clock: Clock,
    queue_usage: Arc<QueueUsage>,
    /// Notified about each new snapshot. `true`: this node stops, so nothing waits for a name any longer.
    wakeups: watch::Sender<bool>,
    /// Runtime for the tasks of queues. The result of a message may arrive on a thread without a runtime.
    runtime: tokio::runtime::Handle,
}

impl Messenger {
    pub(super) fn new(
        me: NodeBoot,
        table: NameTable,
        actors: LocalActors,
        reclaims: Arc<PendingReclaims>,
        transport: Transport,
        lease_guard: LeaseGuard,
        clock: Clock,
    ) -> Self {
        let shared = Shared {
            me,
            table,
            actors,
            reclaims,
            transport,
            lease_guard,
            clock,
            queue_usage: Arc::default(),
            wakeups: watch::Sender::new(false),
            runtime: tokio::runtime::Handle::current(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Wakes the tasks of all queues, because the members of the cluster changed.
    pub(super) fn wake_queues(&self) {
        self.shared.wakeups.send_if_modified(|stops| !*stops);
    }

    /// Ends all waits for a name, because this node stops.
    pub(super) fn handle_stopped(&self) {
        self.shared.wakeups.send_replace(true);
    }

    /// Waits until this node stops.
    pub(super) async fn wait_until_stopped(&self) {
        // The sender lives as long as `self`, so this can't fail.
        drop(self.shared.wakeups.subscribe().wait_for(|stops| *stops).await);
    }

    /// Number of this node's messages that wait for the next holders of their names.
    pub(super) fn queued_messages(&self) -> usize {
        self.shared.queue_usage.messages()
    }

    /// Calls the holder of a name, or waits for the next one.
    pub(super) async fn call(
        &self,
        name: &Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<Bytes, NameFailure> {
        let deadline = Deadline::after(options.within);
        let (to, result) = oneshot::channel();
        let item = |body| NameMessage::new(message, body, (deadline.instant(), &options), false, to);
        check_len(&body)?;
        match self.route(name) {
            Some(MessageRoute::Direct(in_flight, holder)) => {
                let reply = self.call_actor(&holder, message, body.clone(), deadline).await;
                match self.check_retry(reply, options.idempotent, deadline.instant()) {
                    Ok(retry) => {
                        let queue = Arc::clone(in_flight.queue());
                        self.enqueue(name, &queue, Some(in_flight), item(body).with_retry(retry));
                    }
                    Err(reply) => {
                        in_flight.complete(&reply);
                        return Ok(reply?);
                    }
                }
            }
            Some(MessageRoute::Queued(queue)) => self.enqueue(name, &queue, None, item(body)),
            None if self.shared.reclaims.is_pending(name) => self.resend(name, vec![item(body)]).await,
            None => return Err(not_registered(name)),
        }
        // The task of the queue answers a message after its deadline.
        match tokio::time::timeout_at(deadline.instant() + REPLY_GRACE, result).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Err(CallError::Timeout { maybe_applied: true }.into()),
        }
    }

    /// Sends a message to the holder of a name, or queues it for the next one.
    pub(super) fn cast(
        &self,
        name: &Name,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> Result<(), NameFailure> {
        let deadline = Instant::now() + options.within;
        check_len(&body)?;
        let (to, mut result) = oneshot::channel();
        let item = NameMessage::new(message, body, (deadline, &options), true, to);
        match self.route(name) {
            Some(MessageRoute::Direct(in_flight, holder)) => self.send_one(name, in_flight, &holder, item),
            Some(MessageRoute::Queued(queue)) => self.enqueue(name, &queue, None, item),
            None if self.shared.reclaims.is_pending(name) => {
                let messenger = self.clone();
                let name = name.clone();
                task::spawn_on(
                    &self.shared.runtime,
                    async move { messenger.resend(&name, vec![item]).await },
                );
            }
            None => return Err(not_registered(name)),
        }
        match result.try_recv() {
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Returns the way to the holder of a name. `None`: the name is not registered.
    fn route(&self, name: &Name) -> Option<MessageRoute> {
        let SendTarget { queue, holder } = self.shared.table.send_target(name)?;
        let direct = holder.and_then(|(number, holder)| Some((queue.enter(number, &holder)?, holder)));
        Some(direct.map_or(MessageRoute::Queued(queue), |(in_flight, holder)| {
            MessageRoute::Direct(in_flight, holder)
        }))
    }

    /// Sends a message to one actor without waiting for an answer.
    pub(super) fn cast_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        within: Duration,
    ) -> Result<(), CallError> {
        let (to, mut result) = oneshot::channel();
        // The receiver is dropped after the check below.
        self.send_actor(holder, message, body, Instant::now() + within, move |reply| drop(to.send(reply)));
        match result.try_recv() {
            Ok(Err(failure)) => Err(failure),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Sends a message to one actor and passes the answer to `on_reply`. That runs where the answer arrives, so it must
    /// be fast and must not block.
    fn send_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        on_reply: impl FnOnce(Reply) + Send + Sync + 'static,
    ) {
        if let Err(failure) = check_len(&body) {
            return on_reply(Err(failure));
        }
        if holder.node == self.shared.me {
            let callback = Box::new(|outcome: AttemptOutcome| on_reply(outcome.into_reply()));
            return self.deliver(holder.actor, Delivery::with_callback(message, body, deadline, callback));
        }
        let header = ActorHeader { boot: holder.node.boot, actor: holder.actor, message };
        let encode = |buffer: &mut BytesMut| {
            header.encode(buffer);
            buffer.put_slice(&body);
        };
        let within = deadline.saturating_duration_since(Instant::now());
        self.shared.transport.request(&holder.node.node, Service::Application, within, encode, |reply| {
            on_reply(match reply {
                Ok(reply) => delivery::decode(reply).into_reply(),
                Err(error) => Err(call_error_of(&error)),
            });
        });
    }

    /// Calls one actor on one boot of a node.
    pub(super) async fn call_actor(
        &self,
        holder: &ActorAddress,
        message: MessageId,
        body: Bytes,
        deadline: Deadline,
    ) -> Reply {
        check_len(&body)?;
        if holder.node == self.shared.me {
            let (to, outcome) = oneshot::channel();
            let delivery = Delivery::local(message, body, deadline.instant(), None, to);
            self.deliver(holder.actor, delivery);
            return match tokio::time::timeout_at(deadline.instant(), outcome).await {
                Ok(Ok(outcome)) => outcome.into_reply(),
                Ok(Err(_)) => Err(CallError::NotReady),
                Err(_) => Err(CallError::Timeout { maybe_applied: true }),
            };
        }
        let header = ActorHeader { boot: holder.node.boot, actor: holder.actor, message };
        let encode = |buffer: &mut BytesMut| {
            header.encode(buffer);
            buffer.put_slice(&body);
        };
        let reply =
            self.shared.transport.send_request(&holder.node.node, Service::Application, deadline, encode);
        match reply.await.unwrap_or(Err(LaneError::Lost { maybe_delivered: true })) {
            Ok(reply) => delivery::decode(reply).into_reply(),
            Err(error) => Err(call_error_of(&error)),
        }
    }

    fn deliver(&self, actor: u64, delivery: Delivery) {
        if !self.shared.lease_guard.is_open() {
            return delivery.reply(Err(self.shared.lease_guard.refusal()));
        }
        self.shared.actors.deliver(actor, delivery);
    }

    /// Decides whether a message that returned with this reply is sent again. Otherwise the reply is final.
    fn check_retry(&self, reply: Reply, idempotent: bool, deadline: Instant) -> Result<Retry, Reply> {
        let retry = |why, maybe_applied| Ok(Retry { why, maybe_applied });
        match reply {
            Err(why) if why.is_safe_to_retry() => retry(why, false),
            Err(why @ (CallError::Timeout { maybe_applied: true } | CallError::Fenced { .. }))
                if idempotent && Instant::now() < deadline =>
            {
                retry(why, true)
            }
            // The other node is cut off and this one is not, so the child will soon run elsewhere.
            Err(CallError::NoQuorum) if self.shared.lease_guard.is_open() => {
                retry(CallError::NoQuorum, false)
            }
            reply => Err(reply),
        }
    }

    /// Queues a message. `in_flight` is its last try, if it has returned from one.
    fn enqueue(
        &self,
        name: &Name,
        queue: &Arc<NameQueue>,
        in_flight: Option<InFlight>,
        mut item: NameMessage,
    ) {
        if in_flight.is_some() {
            tracing::debug!(
                %name, message_id = %item.message, error = %item.last_error,
                "message to a name failed, retrying"
            );
        }
        if !item.begin_waiting(&self.shared.queue_usage) {
            if let Some(in_flight) = in_flight {
                in_flight.cancel();
            }
            return item.refuse(name, EnqueueError::Full, None);
        }
        let remaining = item.deadline.saturating_duration_since(Instant::now());
        let bytes = item.body.len();
        let out_of_order = item.idempotent;
        let deadline = self.shared.clock.now() + remaining;
        match queue.enqueue(in_flight, QueuedMessage { bytes, deadline, out_of_order, item }) {
            EnqueueResult::Waits => {}
            EnqueueResult::NeedsTask => {
                let task = run_queue(self.clone(), name.clone(), Arc::clone(queue));
                task::spawn_on(&self.shared.runtime, task);
            }
            EnqueueResult::Refused(item, EnqueueError::Closed, close_reason) => {
                self.end_messages(name, vec![item], close_reason);
            }
            EnqueueResult::Refused(item, why, close_reason) => item.refuse(name, why, close_reason),
        }
    }

    /// The queue was closed: ends its messages. If this node left its cluster, they wait for the same name in the next
    /// one, in order.
    fn end_messages(&self, name: &Name, items: Vec<NameMessage>, close_reason: Option<CloseReason>) {
        if close_reason != Some(CloseReason::LeftCluster) {
            return items.into_iter().for_each(|item| item.refuse(name, EnqueueError::Closed, close_reason));
        }
        let messenger = self.clone();
        let name = name.clone();
        task::spawn_on(&self.shared.runtime, async move { messenger.resend(&name, items).await });
    }

    /// Sends these messages one after the other, once the name's holder in the present cluster is known.
    async fn resend(&self, name: &Name, items: Vec<NameMessage>) {
        for item in items {
            tokio::select! {
                biased;
                () = self.wait_until_reclaimed(name, item.deadline) => {}
                () = self.wait_until_stopped() => {
                    item.refuse(name, EnqueueError::Closed, Some(CloseReason::NodeStops));
                    continue;
                }
            }
            match self.route(name) {
                _ if Instant::now() >= item.deadline => item.reply_timeout(name),
                Some(MessageRoute::Direct(in_flight, holder)) => {
                    self.send_one(name, in_flight, &holder, item);
                }
                Some(MessageRoute::Queued(queue)) => self.enqueue(name, &queue, None, item),
                None => item.refuse(name, EnqueueError::Closed, None),
            }
        }
    }

    /// Waits until a name that is being claimed is known in the table, or until the deadline.
    async fn wait_until_reclaimed(&self, name: &Name, deadline: Instant) {
        while self.shared.reclaims.is_pending(name)
            && self.shared.table.send_target(name).is_none()
            && Instant::now() < deadline
        {
            tokio::time::sleep(RECLAIM_CHECK_EVERY).await;
        }
    }

    /// Sends a message, and passes the result to its sender.
    fn send_one(&self, name: &Name, in_flight: InFlight, holder: &ActorAddress, mut item: NameMessage) {
        item.end_waiting();
        let message = item.message;
        let body = item.body.clone();
        let deadline = item.deadline;
        let messenger = self.clone();
        let name = name.clone();
        self.send_actor(holder, message, body, deadline, move |reply| {
            let reply = match reply {
                // Its sender knows that it waits, so it continues to wait.
                Err(CallError::Overloaded) if item.waited => Err(CallError::NotReady),
                reply => reply,
            };
            match messenger.check_retry(reply, item.idempotent, deadline) {
                Ok(retry) => {
                    let queue = Arc::clone(in_flight.queue());
                    messenger.enqueue(&name, &queue, Some(in_flight), item.with_retry(retry));
                }
                Err(reply) => {
                    in_flight.complete(&reply);
                    item.reply(&name, reply.map_err(NameFailure::from));
                }
            }
        });
    }
}

/// The way of a message to the holder of a name.
enum MessageRoute {
    Direct(InFlight, ActorAddress),
    Queued(Arc<NameQueue>),
}

fn check_len(body: &Bytes) -> Result<(), CallError> {
    let len = body.len();
    if len <= BODY_LEN_MAX {
        return Ok(());
    }
    Err(CallError::Rejected(format!("a message has at most {BODY_LEN_MAX} bytes, this one has {len}")))
}

/// Task of one queue. It runs until no message waits.
async fn run_queue(messenger: Messenger, name: Name, queue: Arc<NameQueue>) {
    let Shared { table, clock, wakeups, .. } = &*messenger.shared;
    let mut wakeups = wakeups.subscribe();
    let mut pause = RETRY_PAUSE_MIN;
    let mut retry_at = Instant::now() + pause;
    let mut instance: Option<FencingToken> = None;
    // Number of sent messages without a result, and since when this number has been the same.
    let mut blocked: Option<(Instant, usize)> = None;
    let mut sent = 0;
    loop {
        if *wakeups.borrow_and_update() {
            queue.close(CloseReason::NodeStops);
        }
        while let Some(item) = queue.take_expired(clock.now()) {
            item.reply_timeout(&name);
        }
        let now = Instant::now();
        let holder = table.send_target(&name).and_then(|reach| reach.holder);
        let next = match &holder {
            Some((number, holder)) => {
                if instance != Some(*number) {
                    (instance, pause, blocked) = (Some(*number), RETRY_PAUSE_MIN, None);
                }
                let for_order = blocked.is_none_or(|(since, _)| now - since < ORDER_WAIT_MAX);
                let policy = WaitPolicy { waits_for_in_flight: for_order, probes: now >= retry_at };
                queue.next_for_holder(*number, holder, policy, |node| table.is_member(node))
            }
            None => {
                blocked = None;
                queue.next_without_holder()
            }
        };
        match (next, holder) {
            (NextAction::Idle, _) => return,
            (NextAction::Closed, _) => {
                let (items, close_reason) = queue.close_and_drain();
                messenger.end_messages(&name, items, close_reason);
                return;
            }
            (NextAction::Overtaken(item), _) => item.refuse(&name, EnqueueError::Overtaken, None),
            (NextAction::Send(permit, item), Some((number, holder))) => {
                let in_flight = InFlight::new(Arc::clone(&queue), permit);
                // The caller has stopped waiting, so the message isn't sent.
                if item.is_abandoned() {
                    in_flight.cancel();
                    continue;
                }
                if queue.is_rejected_by(number) {
                    pause = (2 * pause).min(RETRY_PAUSE_MAX);
                    retry_at = now + pause;
                }
                blocked = None;
                messenger.send_one(&name, in_flight, &holder, item);
                sent += 1;
                if sent % YIELDS_AFTER == 0 {
                    tokio::task::yield_now().await;
                }
            }
            (NextAction::Wait | NextAction::Send(..), _) => {
                let (due, in_flight) = queue.progress();
                if instance.is_some() && in_flight > 0 && blocked.is_none_or(|(_, known)| known != in_flight)
                {
                    blocked = Some((now, in_flight));
                }
                let due = due.map(|due| now + clock.until(due));
                let settled = blocked.map(|(since, _)| since + ORDER_WAIT_MAX);
                let wake_times = [due, settled, Some(retry_at)].into_iter().flatten().filter(|at| *at > now);
                let wake_at = wake_times.min().unwrap_or(now + CHECK_EVERY).min(now + CHECK_EVERY);
                tokio::select! {
                    biased;
                    () = queue.wait_for_wakeup() => {}
                    _ = wakeups.changed() => {}
                    () = tokio::time::sleep_until(wake_at) => {}
                }
            }
        }
    }
}

/// Receives other nodes' messages to actors of this node.
impl Serve for Messenger {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for IncomingRequest { mut body, deadline, reply } in batch.drain(..) {
            let refuse = |to, failure| delivery::send_remote(to, &AttemptOutcome::Reply(Err(failure)));
            let Some(ActorHeader { boot, actor, message }) = ActorHeader::decode(&mut body) else {
                refuse(reply, CallError::Rejected("the request cannot be read".into()));
                continue;
            };
            if boot != self.shared.me.boot {
                refuse(reply, CallError::Fenced { changed: false });
                continue;
            }
            self.deliver(actor, Delivery::remote(message, body, deadline, None, reply));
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
