//! The order in which one node's messages reach the actor under one name. The queue decides which messages leave
//! directly, which wait for the next instance, and which were overtaken in the meantime.
//!
//! ```text
//!  try_send ─ an actor answers, queue empty ───────────────────────┬▶ SendPermit ─▶ sent ─┬─▶ complete
//!    └─ otherwise ─▶ enqueue ─▶ waiting, by number ─ next_action ──┘                       │
//!                                 ▲                                                        │
//!                                 └──────── requeue: returned, nothing changed ◀───────────┘
//! ```
//!
//! Each message receives a number on arrival. Unsent messages leave in that order, and once a message waits, all later
//! ones wait too.
//!
//! A returned message that changed nothing goes back to its place. The exception is that a later message has since been
//! carried out, or may be carried out by another instance. A retry would then change the order, so the sender receives
//! an error. While no message waits, a message costs two additions here.

mod numbered;
pub mod outbox;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::names::registry::claim::FencingToken;
use crate::time::MonotonicTime;

/// Maximum number of messages that one node queues for one name, while it waits for the next actor with that
/// name.
pub const WAITING_MAX: usize = 4096;
/// Maximum total size in bytes of the messages that one node queues for one name. A message of the maximum
/// length fits if the queue is otherwise empty.
pub const WAITING_BYTES_MAX: usize = 8 << 20;

/// Permit for a message that was sent. Return it with [`MessageQueue::complete`] or [`MessageQueue::requeue`].
#[derive(Debug, PartialEq, Eq)]
#[must_use = "the queue waits until the permit is returned"]
pub struct SendPermit {
    number: u64,
    instance: FencingToken,
}

/// A message that waits.
#[derive(Clone, Debug)]
pub struct QueuedMessage<T> {
    /// The message.
    pub item: T,
    /// Size that counts against the limit, in bytes.
    pub bytes: usize,
    /// Deadline of the message.
    pub deadline: MonotonicTime,
    /// True if the message may be sent after a later one was carried out, because its order does not matter.
    pub out_of_order: bool,
    /// True for an accepted cast that was returned by an instance which carries out no later message before it. It waits even
    /// beyond the limit, and a later call with an unknown outcome has not overtaken it.
    pub keeps_slot: bool,
}

/// Reason why a message does not wait. It was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnqueueError {
    /// The queue has reached its limit.
    Full,
    /// A later message was carried out, or was sent to the next instance.
    Overtaken,
    /// No actor will run under the name any longer.
    Closed,
}

/// Next action for the waiting messages.
#[derive(Debug)]
pub enum NextAction<T> {
    /// Send this message.
    Send(SendPermit, T),
    /// Return an error to the sender of this message: a later one overtook it.
    Overtaken(T),
    /// Try again when a sent message completes, or after a while.
    Wait,
    /// No message waits. Messages leave directly from now on, and the queue needs no task.
    Idle,
    /// No actor will run under the name any longer. [`MessageQueue::close_and_drain`] returns the messages whose
    /// senders need an error.
    Closed,
}

/// Patience of the queue's task in unclear cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitPolicy {
    /// True to wait for sent messages where the order depends on them.
    pub waits_for_in_flight: bool,
    /// True to send one message to an instance that has returned one, as a new attempt.
    pub probes: bool,
}

/// Messages from one node to one name.
#[derive(Debug)]
pub struct MessageQueue<T> {
    /// Number of the latest message.
    last_number: u64,
    /// The instance that received the latest message.
    instance: FencingToken,
    /// Highest number that was sent to that instance. Zero: none yet.
    sent_to_instance: u64,
    /// Highest number that was sent since the last time that no message was in flight.
    highest_in_flight: u64,
    /// Highest number that was carried out, or may have been.
    last_executed: u64,
    /// Number of messages that were sent and have not completed.
    in_flight: usize,
    waiting: BTreeMap<u64, (QueuedMessage<T>, WasReturned)>,
    bytes: usize,
    deadlines: BTreeSet<(MonotonicTime, u64)>,
    /// True while a task processes the waiting messages.
    has_task: bool,
    /// The instance that returned a message and has not answered any since.
    rejected_by: Option<FencingToken>,
    is_closed: bool,
}

/// True if the message was sent before.
type WasReturned = bool;

impl<T> Default for MessageQueue<T> {
    fn default() -> Self {
        Self {
            last_number: 0,
            instance: FencingToken::default(),
            sent_to_instance: 0,
            highest_in_flight: 0,
            last_executed: 0,
            in_flight: 0,
            waiting: BTreeMap::new(),
            bytes: 0,
            deadlines: BTreeSet::new(),
            has_task: false,
            rejected_by: None,
            is_closed: false,
        }
    }
}

impl<T> MessageQueue<T> {
    /// A message arrives while `instance` has the name. `None` means that the message has to wait, see
    /// [`Self::enqueue`].
    pub fn try_send(&mut self, instance: FencingToken) -> Option<SendPermit> {
        let previous_in_flight = instance != self.instance && self.in_flight > 0;
        if self.has_task || self.is_closed || previous_in_flight || instance < self.instance {
            return None;
        }
        self.last_number += 1;
        Some(self.send_now(self.last_number, instance))
    }

    fn send_now(&mut self, number: u64, instance: FencingToken) -> SendPermit {
        if instance != self.instance {
            self.instance = instance;
            self.sent_to_instance = 0;
        }
        self.sent_to_instance = self.sent_to_instance.max(number);
        self.highest_in_flight = self.highest_in_flight.max(number);
        self.in_flight += 1;
        SendPermit { number, instance }
    }

    const fn record_completion(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if self.in_flight == 0 {
            self.highest_in_flight = 0;
        }
    }

    /// Adds a message behind all earlier ones. Returns its number, and true if the caller has to start a task for the
    /// queue.
    ///
    /// # Errors
    /// Returns the message and the reason why it does not wait.
    pub fn enqueue(
        &mut self,
        message: QueuedMessage<T>,
    ) -> Result<(u64, bool), (QueuedMessage<T>, EnqueueError)> {
        self.last_number += 1;
        let number = self.last_number;
        Ok((number, self.insert(number, message, false)?))
    }

    /// A sent message was returned, and nothing changed. It goes back to its place. Returns its number, and true if the
    /// caller has to start a task for the queue.
    ///
    /// # Errors
    /// Returns the message and the reason why it does not wait.
    #[allow(clippy::needless_pass_by_value, reason = "a permit is returned once")]
    pub fn requeue(
        &mut self,
        permit: SendPermit,
        message: QueuedMessage<T>,
    ) -> Result<(u64, bool), (QueuedMessage<T>, EnqueueError)> {
        let SendPermit { number, instance } = permit;
        self.record_completion();
        let sent_to_next = instance < self.instance && number < self.sent_to_instance;
        let is_behind = !message.keeps_slot && number < self.last_executed;
        if !message.out_of_order && (is_behind || sent_to_next) {
            return Err((message, EnqueueError::Overtaken));
        }
        let needs_task = self.insert(number, message, true)?;
        if instance == self.instance {
            self.rejected_by = Some(instance);
        }
        Ok((number, needs_task))
    }

    fn insert(
        &mut self,
        number: u64,
        message: QueuedMessage<T>,
        was_returned: WasReturned,
    ) -> Result<bool, (QueuedMessage<T>, EnqueueError)> {
        if self.is_closed {
            return Err((message, EnqueueError::Closed));
        }
        let is_full =
            self.waiting.len() >= WAITING_MAX || self.bytes.saturating_add(message.bytes) > WAITING_BYTES_MAX;
        if is_full && !message.keeps_slot {
            return Err((message, EnqueueError::Full));
        }
        self.bytes += message.bytes;
        self.deadlines.insert((message.deadline, number));
        self.waiting.insert(number, (message, was_returned));
        Ok(!std::mem::replace(&mut self.has_task, true))
    }

    /// A sent message completed and is not sent again. `maybe_executed`: it was carried out, or may have been. Returns true
    /// if a task waits for this.
    #[allow(clippy::needless_pass_by_value, reason = "a permit is returned once")]
    pub fn complete(&mut self, permit: SendPermit, maybe_executed: bool) -> bool {
        let SendPermit { number, instance } = permit;
        self.record_completion();
        if maybe_executed {
            self.last_executed = self.last_executed.max(number);
        }
        if self.rejected_by == Some(instance) {
            self.rejected_by = None;
        }
        self.has_task
    }

    /// The next action while `instance` has the name.
    pub fn next_action(&mut self, instance: FencingToken, policy: WaitPolicy) -> NextAction<T> {
        if self.is_closed {
            return NextAction::Closed;
        }
        let Some((&number, (_, was_returned))) = self.waiting.first_key_value() else {
            return self.stop_task();
        };
        let is_rejecting = self.rejected_by == Some(instance);
        if instance < self.instance || is_rejecting && !policy.probes {
            return NextAction::Wait;
        }

        // A returned message follows those that stood before it, but has to precede those that stood behind it.
        let later_in_flight = *was_returned && self.highest_in_flight > number;
        if self.in_flight > 0 && (instance != self.instance || later_in_flight || is_rejecting) {
            if policy.waits_for_in_flight {
                return NextAction::Wait;
            }
            // The outcome of the messages in flight is unknown, so no earlier message may follow them.
            self.last_executed = self.last_executed.max(self.highest_in_flight);
            self.rejected_by = None;
        }

        let Some(QueuedMessage { item, out_of_order, keeps_slot, .. }) = self.remove(number) else {
            return NextAction::Wait;
        };
        if !out_of_order && !keeps_slot && number < self.last_executed {
            return NextAction::Overtaken(item);
        }
        NextAction::Send(self.send_now(number, instance), item)
    }

    /// Stops the queue's task. Messages leave directly from now on.
    fn stop_task(&mut self) -> NextAction<T> {
        self.has_task = false;
        self.rejected_by = None;
        NextAction::Idle
    }

    /// Stops the queue's task if no message waits, while no actor has the name.
    pub fn stop_task_if_empty(&mut self) -> bool {
        self.waiting.is_empty() && matches!(self.stop_task(), NextAction::Idle)
    }

    /// Removes a waiting message. `None`: it does not wait.
    pub fn remove(&mut self, number: u64) -> Option<QueuedMessage<T>> {
        let (message, _) = self.waiting.remove(&number)?;
        self.deadlines.remove(&(message.deadline, number));
        self.bytes = self.bytes.saturating_sub(message.bytes);
        Some(message)
    }

    /// Removes one message whose deadline has passed.
    pub fn take_expired(&mut self, now: MonotonicTime) -> Option<T> {
        let (_, number) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now).copied()?;
        self.remove(number).map(|message| message.item)
    }

    /// Removes the chosen messages among those that have a deadline.
    pub fn take_with_deadline(&mut self, is_chosen: impl Fn(&T) -> bool) -> Vec<T> {
        let numbers = self.deadlines.range(..(MonotonicTime::MAX, 0)).map(|(_, number)| *number);
        let chosen: Vec<u64> = numbers.filter(|number| is_chosen(&self.waiting[number].0.item)).collect();
        chosen.into_iter().filter_map(|number| Some(self.remove(number)?.item)).collect()
    }

    /// Number of waiting messages that have no deadline.
    pub fn len_without_deadline(&self) -> usize {
        self.deadlines.range((MonotonicTime::MAX, 0)..).count()
    }

    /// The earliest deadline of the waiting messages.
    pub fn next_deadline(&self) -> Option<MonotonicTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// No actor will run under the name any longer, so no further message waits. [`Self::close_and_drain`] returns
    /// those that still do.
    pub const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Closes the queue and returns all waiting messages, in order.
    pub fn close_and_drain(&mut self) -> Vec<T> {
        self.is_closed = true;
        self.has_task = false;
        self.bytes = 0;
        self.deadlines.clear();
        std::mem::take(&mut self.waiting).into_values().map(|(message, _)| message.item).collect()
    }

    /// Number of messages that were sent and have not completed.
    pub const fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Number of waiting messages.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if no message waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if the instance returned a message and has not answered any since.
    pub fn is_rejected_by(&self, instance: FencingToken) -> bool {
        self.rejected_by == Some(instance)
    }

    /// The instance that received the latest message.
    pub const fn last_instance(&self) -> FencingToken {
        self.instance
    }
}
