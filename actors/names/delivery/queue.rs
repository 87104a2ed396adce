//! The queue for this node's messages to one name while the name has no holder. The queue is bounded and keeps the
//! order. Each call has its own deadline, whereas a cast waits for as long as the name is registered.
//!
//! ```text
//!  call, cast ─ there is a holder, nothing waits ─▶ sent immediately
//!     └─ otherwise ─▶ NameQueue ─ one task for each name, while messages wait ─▶ the next instance
//!                        └─ full · too late · overtaken · the name is free · this node stops ─▶ error
//! ```

mod route;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_core::ids::NodeBoot;
use tumen_core::names::children::shards::{self, Layout, Target};
use tumen_core::names::queue::{
    EnqueueError, MessageQueue, NextAction, QueuedMessage, SendPermit, WaitPolicy,
};
use tumen_core::names::{ActorAddress, FencingToken, Name};
use tumen_core::partitions::request::{CallError, MessageId, Reply, after_doubt};
use tumen_core::supervision::ActorName;

pub(crate) use self::route::{LocalRoute, RoutedQueue};
use super::messenger::dropped::{CastReceipt, DropReason};
use crate::caller::CallId;
use crate::names::failure::{NameFailure, WAITING_ON_NODE_MAX};
use crate::overload::queue_budget::{Charge, QueueBudget, QueueLoad, QueueStep, queued_size};
use crate::partitions::router::CallOptions;

/// Reason why a queue is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// The name is free.
    NameFree,
    /// This node stops.
    NodeStops,
    /// The queue had no messages while its name was missing from the table. Later messages go into a new queue.
    Unused,
    /// The shard's set has replaced its queues.
    Regrouped,
}

/// Queue of one node's messages to one name.
pub(crate) struct NameQueue {
    pub(crate) name: Name,
    /// For a shard: its set, and the layout by which messages were routed to this queue.
    pub(crate) set: Option<(Name, Layout)>,
    pub(crate) load: Arc<QueueLoad>,
    inner: Mutex<QueueState>,
    /// Wakes the task of the queue.
    changed: Notify,
    /// The holder as metrics name it. The table may have forgotten it when its casts are dropped.
    receiver: OnceLock<Arc<ActorName>>,
    /// These two let a sender choose its way without the lock; see [`route`].
    is_elsewhere: AtomicBool,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct QueueState {
    messages: MessageQueue<NameMessage>,
    /// Node to which the last message was sent.
    last_node: Option<NodeBoot>,
    close_reason: Option<CloseReason>,
    /// Number of sent casts without a result.
    casts_in_flight: usize,
    /// True if the queue sends nothing any more, and keeps its messages for [`NameQueue::dissolve`].
    is_held: bool,
    route: Option<Arc<LocalRoute>>,
}

impl QueueState {
    #[inline]
    fn try_send(&mut self, claim_number: FencingToken, holder: &ActorAddress) -> Option<SendPermit> {
        if self.is_held {
            return None;
        }
        let is_new_instance = self.messages.last_instance() != claim_number;
        let permit = self.messages.try_send(claim_number)?;
        if is_new_instance {
            self.record_target(holder);
        }
        Some(permit)
    }

    /// Records the destination of a message.
    fn record_target(&mut self, holder: &ActorAddress) {
        if self.last_node.as_ref() != Some(&holder.node) {
            self.last_node = Some(holder.node.clone());
        }
    }
}

impl NameQueue {
    pub(crate) fn new(name: Name) -> Self {
        Self {
            name,
            set: None,
            load: Arc::default(),
            inner: Mutex::default(),
            changed: Notify::new(),
            receiver: OnceLock::new(),
            is_elsewhere: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn of_shard(set: &Name, layout: Layout, index: u32) -> Self {
        Self { set: Some((set.clone(), layout)), ..Self::new(shards::name_of(set, index)) }
    }

    /// Returns the holder as metrics name it. The first result of `find` stays.
    #[inline]
    pub(crate) fn receiver(&self, find: impl FnOnce() -> ActorName) -> &Arc<ActorName> {
        self.receiver.get().unwrap_or_else(|| {
            // `find` may lock the table, so it runs outside `get_or_init`. A sender that holds the table's lock must
            // never wait for it.
            let found = Arc::new(find());
            self.receiver.get_or_init(|| found)
        })
    }

    /// Returns whether an instance before this one may still return casts.
    pub(crate) fn expects_casts_before(&self, instance: FencingToken) -> bool {
        let inner = self.inner.lock();
        inner.casts_in_flight > 0
            && inner.messages.last_instance() != instance
            && inner.close_reason.is_none()
    }

    /// Wakes the task of the queue, because the name's entry changed.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Closes the queue, because the name will have no further holder here.
    pub(crate) fn close(&self, reason: CloseReason) {
        self.close_locked(&mut self.inner.lock(), reason);
    }

    /// Closes the queue if no message waits or is in flight. Returns whether it did.
    pub(crate) fn close_if_idle(&self) -> bool {
        let mut inner = self.inner.lock();
        if !inner.messages.is_empty() || inner.messages.in_flight() > 0 {
            return false;
        }
        self.close_locked(&mut inner, CloseReason::Unused);
        true
    }

    fn close_locked(&self, inner: &mut QueueState, reason: CloseReason) {
        self.is_closed.store(true, Ordering::Relaxed);
        inner.route = None;
        inner.messages.close();
        inner.close_reason.get_or_insert(reason);
        self.wake();
    }

    /// Permanently stops sending. Messages can still be added or returned to the queue.
    pub(crate) fn hold(&self) {
        self.inner.lock().is_held = true;
    }

    /// Closes a held queue, and returns its messages.
    pub(crate) fn dissolve(&self) -> Vec<NameMessage> {
        let mut inner = self.inner.lock();
        inner.close_reason.get_or_insert(CloseReason::Regrouped);
        let items = inner.messages.close_and_drain();
        drop(inner);
        self.wake();
        items
    }

    /// Removes the chosen calls.
    pub(crate) fn take_calls(&self, is_chosen: impl Fn(&NameMessage) -> bool) -> Vec<NameMessage> {
        self.inner.lock().messages.take_with_deadline(is_chosen)
    }

    /// The instance that received the latest message.
    pub(crate) fn last_instance(&self) -> FencingToken {
        self.inner.lock().messages.last_instance()
    }

    /// Number of accepted casts that are unfinished.
    pub(crate) fn casts(&self) -> usize {
        let inner = self.inner.lock();
        inner.casts_in_flight + inner.messages.len_without_deadline()
    }

    /// Lets a message pass immediately if no other message is waiting. Put the permit into an [`InFlight`].
    pub(crate) fn enter(&self, claim_number: FencingToken, holder: &ActorAddress) -> Option<SendPermit> {
        self.inner.lock().try_send(claim_number, holder)
    }

    /// Like `enter`, for a cast. Return the permit with [`Self::complete_casts`] or through [`InFlight::of_cast`].
    #[inline]
    pub(crate) fn enter_cast(&self, claim_number: FencingToken, holder: &ActorAddress) -> Option<SendPermit> {
        let mut inner = self.inner.lock();
        let permit = inner.try_send(claim_number, holder)?;
        inner.casts_in_flight += 1;
        Some(permit)
    }

    /// Returns the permits of casts that have been handled.
    pub(crate) fn complete_casts(&self, permits: impl Iterator<Item = SendPermit>) {
        let mut inner = self.inner.lock();
        let mut has_task = false;
        for permit in permits {
            inner.casts_in_flight -= 1;
            has_task = inner.messages.complete(permit, true);
        }
        drop(inner);
        if has_task {
            self.wake();
        }
    }

    /// Adds a message. `in_flight` is the message's last attempt, if it was returned from one.
    pub(crate) fn enqueue(
        &self,
        in_flight: Option<InFlight>,
        message: QueuedMessage<NameMessage>,
    ) -> EnqueueResult {
        let mut inner = self.inner.lock();
        inner.casts_in_flight -= usize::from(in_flight.as_ref().is_some_and(|sent| sent.is_cast));
        let outcome = match in_flight.and_then(|mut in_flight| in_flight.permit.take()) {
            Some(permit) => inner.messages.requeue(permit, message),
            None => inner.messages.enqueue(message),
        };
        let close_reason = inner.close_reason;
        drop(inner);
        match outcome {
            Ok((_, true)) => EnqueueResult::NeedsTask,
            Ok((_, false)) => {
                self.wake();
                EnqueueResult::Waits
            }
            Err((waiting, reason)) => {
                self.wake();
                EnqueueResult::Rejected(Box::new(waiting.item), reason, close_reason)
            }
        }
    }

    /// Removes one message whose deadline has passed.
    pub(crate) fn take_expired(&self, now: MonotonicTime) -> Option<NameMessage> {
        self.inner.lock().messages.take_expired(now)
    }

    /// The next action while the name has no holder.
    pub(crate) fn next_without_holder(&self) -> NextAction<NameMessage> {
        let mut inner = self.inner.lock();
        if inner.close_reason.is_some() {
            return NextAction::Closed;
        }
        if inner.messages.stop_task_if_empty() { NextAction::Idle } else { NextAction::Wait }
    }

    /// The next action while this instance holds the name. `is_member` returns whether a boot of a node is a member.
    pub(crate) fn next_for_holder(
        &self,
        claim_number: FencingToken,
        holder: &ActorAddress,
        policy: WaitPolicy,
        is_member: impl Fn(&NodeBoot) -> bool,
    ) -> NextAction<NameMessage> {
        let mut inner = self.inner.lock();
        if inner.is_held && inner.close_reason.is_none() {
            return NextAction::Wait;
        }
        let is_new_instance = inner.messages.last_instance() != claim_number;
        // A node that is gone may have handled its messages, but its responses no longer count.
        let is_gone = is_new_instance && inner.last_node.as_ref().is_some_and(|node| !is_member(node));
        let for_order = policy.waits_for_in_flight && !is_gone;
        let next =
            inner.messages.next_action(claim_number, WaitPolicy { waits_for_in_flight: for_order, ..policy });
        if is_new_instance && matches!(next, NextAction::Send(..)) {
            inner.record_target(holder);
        }
        next
    }

    /// Returns whether the instance has returned a message, and has not handled any since.
    pub(crate) fn is_rejected_by(&self, instance: FencingToken) -> bool {
        self.inner.lock().messages.is_rejected_by(instance)
    }

    /// The earliest deadline of the waiting messages, and the number of sent messages without a result.
    pub(crate) fn progress(&self) -> (Option<MonotonicTime>, usize) {
        let inner = self.inner.lock();
        (inner.messages.next_deadline(), inner.messages.in_flight())
    }

    /// Returns all waiting messages in order, and the reason why the queue is closed.
    pub(crate) fn close_and_drain(&self) -> (Vec<NameMessage>, Option<CloseReason>) {
        let mut inner = self.inner.lock();
        (inner.messages.close_and_drain(), inner.close_reason)
    }

    /// Waits until the task of the queue is woken.
    pub(crate) async fn wait_for_wakeup(&self) {
        self.changed.notified().await;
    }
}

/// Result of adding a message to a queue.
pub(crate) enum EnqueueResult {
    /// The message waits.
    Waits,
    /// The message waits, and the caller has to start the task of the queue.
    NeedsTask,
    /// The message was not queued. The last field tells why the queue is closed, if it is.
    Rejected(Box<NameMessage>, EnqueueError, Option<CloseReason>),
}

/// A message that was sent. If this is dropped, the message may have been handled.
pub(crate) struct InFlight {
    queue: Arc<NameQueue>,
    permit: Option<SendPermit>,
    is_cast: bool,
}

impl InFlight {
    pub(crate) const fn new(queue: Arc<NameQueue>, permit: SendPermit) -> Self {
        Self { queue, permit: Some(permit), is_cast: false }
    }

    /// For a permit of [`NameQueue::enter_cast`].
    pub(crate) const fn of_cast(queue: Arc<NameQueue>, permit: SendPermit) -> Self {
        Self { queue, permit: Some(permit), is_cast: true }
    }

    pub(crate) fn mark_cast(&mut self) {
        self.is_cast = true;
        self.queue.inner.lock().casts_in_flight += 1;
    }

    pub(crate) const fn queue(&self) -> &Arc<NameQueue> {
        &self.queue
    }

    /// Records that the message has completed with this reply.
    pub(crate) fn complete(mut self, reply: &Reply) {
        let maybe_done = match reply {
            Ok(_) | Err(CallError::Rejected(_)) => true,
            Err(failure) => failure.maybe_changed(),
        };
        self.release(maybe_done);
    }

    /// Records that the message was not handled.
    pub(crate) fn cancel(mut self) {
        self.release(false);
    }

    fn release(&mut self, maybe_done: bool) {
        let Some(permit) = self.permit.take() else { return };
        let mut inner = self.queue.inner.lock();
        inner.casts_in_flight -= usize::from(self.is_cast);
        let has_task = inner.messages.complete(permit, maybe_done);
        drop(inner);
        if has_task {
            self.queue.wake();
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.release(true);
    }
}

/// The shard that a sender has chosen.
#[derive(Clone, Copy)]
pub(crate) struct ShardChoice {
    pub(crate) target: Target,
    /// Orders the messages of several queues when a resize brings them together.
    pub(crate) number: u64,
}

/// One message, with the channel for its result.
pub(crate) struct NameMessage {
    pub(crate) message: MessageId,
    pub(crate) body: Bytes,
    pub(crate) deadline: Instant,
    /// Timeout for each attempt of a cast to a node that has no link, because it is missing from the snapshot.
    pub(crate) within: Duration,
    pub(crate) idempotent: bool,
    pub(crate) shard: Option<ShardChoice>,
    /// True if a shard of the same set waits for this call.
    pub(crate) is_from_own_set: bool,
    /// See [`QueuedMessage::keeps_slot`].
    pub(crate) keeps_slot: bool,
    /// The message has waited, and its sender knows that.
    pub(crate) waited: bool,
    pub(crate) call_id: Option<CallId>,
    maybe_applied: bool,
    /// Why the last attempt failed.
    pub(crate) last_error: CallError,
    sender: Sender,
    share: Option<UsageShare>,
    charge: Option<Charge>,
}

/// Receives the result of a message.
pub(crate) enum Sender {
    Call(oneshot::Sender<Result<Reply, NameFailure>>),
    Cast(Arc<CastReceipt>),
}

impl NameMessage {
    pub(crate) const fn new(
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        options: &CallOptions,
        sender: Sender,
    ) -> Self {
        let idempotent = options.idempotent;
        let last_error = CallError::NotReady;
        Self {
            message,
            body,
            deadline,
            idempotent,
            within: options.within,
            shard: None,
            is_from_own_set: false,
            keeps_slot: false,
            waited: false,
            call_id: None,
            maybe_applied: false,
            last_error,
            sender,
            share: None,
            charge: None,
        }
    }

    /// Records why the message returned.
    pub(crate) fn with_retry(mut self, retry: Retry) -> Self {
        self.maybe_applied |= retry.maybe_applied;
        self.last_error = retry.why;
        self
    }

    /// Charges the message's bytes to this queue instead of any previous queue. Returns `false` if the node has no
    /// capacity for it.
    pub(crate) fn charge(&mut self, load: &Arc<QueueLoad>, budget: &Arc<QueueBudget>) -> bool {
        self.charge = load.charge(budget, self.entry(), queued_size(self.body.len()));
        self.charge.is_some()
    }

    /// A message that was already admitted on this node stays admitted when it moves to another queue.
    pub(crate) fn entry(&self) -> QueueStep {
        if self.charge.is_some() || self.is_accepted_cast() { QueueStep::Move } else { QueueStep::Send }
    }

    /// Counts the message among those that wait on this node. `false`: the node has reached its limit.
    pub(crate) fn begin_waiting(&mut self, usage: &Arc<QueueUsage>) -> bool {
        self.waited = true;
        if self.share.is_none() {
            self.share = UsageShare::acquire(usage, self);
        }
        self.share.is_some()
    }

    /// Stops counting the message as waiting, because it is being sent.
    pub(crate) fn end_waiting(&mut self) {
        self.share = None;
        self.charge = None;
    }

    /// Returns whether the sender has stopped waiting for the result.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(&self.sender, Sender::Call(to) if to.is_closed())
    }

    pub(crate) const fn is_cast(&self) -> bool {
        matches!(self.sender, Sender::Cast(_))
    }

    /// Returns whether this is a cast for which its sender has received `Ok`.
    pub(crate) fn is_accepted_cast(&self) -> bool {
        matches!(&self.sender, Sender::Cast(receipt) if receipt.is_accepted())
    }

    /// Returns whether the message is retried after an attempt that may have been handled. After its deadline, a cast
    /// is retried only once, because it may be causing the failure.
    pub(crate) fn may_repeat(&self) -> bool {
        self.idempotent && (Instant::now() < self.deadline || self.is_cast() && !self.maybe_applied)
    }

    pub(crate) fn reply(self, body: Bytes) {
        if let Sender::Call(to) = self.sender {
            drop(to.send(Ok(Ok(body))));
        }
    }

    /// Fails the message. An accepted cast is counted as dropped, under `reason`.
    pub(crate) fn reply_error(self, last: CallError, reason: DropReason) {
        let error = if self.maybe_applied { after_doubt(last) } else { last };
        match self.sender {
            Sender::Call(to) => drop(to.send(Ok(Err(error)))),
            Sender::Cast(receipt) => receipt.fail(error.into(), reason),
        }
    }

    /// Reports that the deadline passed while the message waited.
    pub(crate) fn reply_timeout(self) {
        let failure = match &self.last_error {
            _ if self.maybe_applied => CallError::Timeout { maybe_applied: true },
            CallError::Fenced { .. } | CallError::Stale { .. } | CallError::Overloaded => CallError::NotReady,
            other => other.clone(),
        };
        self.reply_error(failure, DropReason::Expired);
    }

    pub(crate) fn reject(self, name: &Name, err: EnqueueError, close_reason: Option<CloseReason>) {
        let failure = match err {
            _ if self.maybe_applied => CallError::Timeout { maybe_applied: true }.into(),
            EnqueueError::Full => NameFailure::QueueFull(name.clone()),
            EnqueueError::Overtaken => NameFailure::Overtaken(name.clone()),
            EnqueueError::Closed => match close_reason {
                Some(CloseReason::NodeStops) => {
                    CallError::NoPartition(format!("this node left its cluster; nothing was sent to {name}"))
                        .into()
                }
                Some(CloseReason::NameFree | CloseReason::Unused | CloseReason::Regrouped) | None => {
                    not_registered(name)
                }
            },
        };
        let reason = match err {
            EnqueueError::Full => DropReason::MailboxFull,
            EnqueueError::Overtaken => DropReason::Overtaken,
            EnqueueError::Closed if close_reason == Some(CloseReason::NodeStops) => DropReason::SenderStopped,
            EnqueueError::Closed => DropReason::ReceiverEnded,
        };
        match self.sender {
            Sender::Call(to) => drop(to.send(Err(failure))),
            Sender::Cast(receipt) => receipt.fail(failure, reason),
        }
    }
}

pub(crate) fn not_registered(name: &Name) -> NameFailure {
    CallError::NoPartition(format!("nothing is registered under {name}")).into()
}

/// The message has to be sent again.
#[derive(Debug)]
pub(crate) struct Retry {
    pub(crate) why: CallError,
    pub(crate) maybe_applied: bool,
}

/// Number of all messages that wait on this node.
#[derive(Debug, Default)]
pub(crate) struct QueueUsage {
    messages: AtomicUsize,
    casts: AtomicUsize,
    /// The messages that count against the node's limit.
    limited: AtomicUsize,
}

impl QueueUsage {
    /// Returns whether a cast waits.
    pub(crate) fn has_casts(&self) -> bool {
        self.casts.load(Ordering::Relaxed) > 0
    }

    /// Number of waiting messages.
    pub(crate) fn messages(&self) -> usize {
        self.messages.load(Ordering::Relaxed)
    }
}

/// One message's contribution to `QueueUsage`.
struct UsageShare {
    usage: Arc<QueueUsage>,
    casts: usize,
    limited: usize,
}

impl UsageShare {
    fn acquire(usage: &Arc<QueueUsage>, message: &NameMessage) -> Option<Self> {
        // Casts that return from a mailbox were already limited by that mailbox, so they don't use up the slots of
        // other names.
        let limited = usize::from(!message.keeps_slot);
        let casts = usize::from(message.is_cast());
        let share = Self { usage: Arc::clone(usage), casts, limited };
        usage.casts.fetch_add(casts, Ordering::Relaxed);
        usage.messages.fetch_add(1, Ordering::Relaxed);

        let messages = usage.limited.fetch_add(limited, Ordering::Relaxed);
        (messages < WAITING_ON_NODE_MAX || message.keeps_slot).then_some(share)
    }
}

impl Drop for UsageShare {
    fn drop(&mut self) {
        self.usage.messages.fetch_sub(1, Ordering::Relaxed);
        self.usage.casts.fetch_sub(self.casts, Ordering::Relaxed);
        self.usage.limited.fetch_sub(self.limited, Ordering::Relaxed);
    }
}
