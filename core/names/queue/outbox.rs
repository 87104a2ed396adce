//! One node's casts to the actors of one other node, from their acceptance until they have completed there.
//!
//! ```text
//!  push ─▶ line of its actor ─ next_batch ─▶ offered ─┬─ in the mailbox ─▶ end
//!                 ▲                                   │
//!                 └──── refused: the line pauses ◀────┘
//! ```
//!
//! One batch is offered at a time, and a receiver that rejects a cast also rejects the rest of that actor's messages in
//! the batch. So messages keep their order, and a full mailbox delays no other actor. A call joins an actor's queue
//! only to stay behind casts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::numbered::Numbered;
use crate::time::MonotonicTime;

/// Number of messages that can wait in the mailbox of a child or a hosted actor.
pub const MAILBOX_LEN_MAX: usize = 16_384;
/// Limit of the incomplete messages to one actor.
const ACTOR_MAX: Usage = Usage { messages: MAILBOX_LEN_MAX, bytes: 32 << 20 };
/// Limit of the incomplete messages to all actors of the node.
const NODE_MAX: Usage = Usage { messages: 16 * MAILBOX_LEN_MAX, bytes: 256 << 20 };
/// The message that reaches this limit is the last of its batch.
const BATCH_MAX: Usage = Usage { messages: 4096, bytes: 1 << 20 };
/// Pause of an actor's queue after a rejection.
const REJECTION_DELAY: Duration = Duration::from_millis(25);

/// A message to an actor of the other node.
#[derive(Debug)]
pub struct Outgoing<T> {
    /// Number of the actor on its node.
    pub actor: u64,
    /// Size that counts against the limits.
    pub bytes: usize,
    /// False for a call.
    pub is_cast: bool,
    /// The message.
    pub item: T,
}

/// A message that had not completed when its outbox was closed.
#[derive(Debug, PartialEq, Eq)]
pub struct Unfinished<T> {
    /// True if it may have reached its mailbox.
    pub maybe_delivered: bool,
    /// The message.
    pub item: T,
}

/// The messages to one node that have not completed. Each has a number, which rises.
#[derive(Debug)]
pub struct Outbox<T> {
    messages: Numbered<Outgoing<T>>,
    /// The actors with messages that a later one could overtake.
    lines: BTreeMap<u64, ReceiverQueue>,
    /// The actor with which the next batch begins, so that each gets its turn.
    next_actor: u64,
    usage_by_actor: BTreeMap<u64, Usage>,
    usage: Usage,
}

#[derive(Debug)]
struct ReceiverQueue {
    unsent: VecDeque<u64>,
    has_offered_casts: bool,
    paused_until: MonotonicTime,
    /// Most messages in the next batch. A full mailbox is offered only one.
    share: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    messages: usize,
    bytes: usize,
}

impl<T> Default for Outbox<T> {
    fn default() -> Self {
        Self {
            messages: Numbered::new(),
            lines: BTreeMap::new(),
            next_actor: 0,
            usage_by_actor: BTreeMap::new(),
            usage: Usage::default(),
        }
    }
}

impl<T> Outbox<T> {
    /// Adds a message behind the others to its actor.
    ///
    /// # Errors
    /// Returns the message if a limit is reached.
    pub fn push(&mut self, message: Outgoing<T>) -> Result<(), T> {
        if !self.has_capacity(message.actor) {
            return Err(message.item);
        }
        self.add(message);
        Ok(())
    }

    /// Returns whether a further message to this actor is within the limits.
    #[inline]
    pub fn has_capacity(&self, actor: u64) -> bool {
        !self.usage.reaches(NODE_MAX)
            && self.usage_by_actor.get(&actor).is_none_or(|usage| !usage.reaches(ACTOR_MAX))
    }

    /// Adds a message for which there is [capacity](Self::has_capacity). Returns true if no other message to its actor
    /// waits for a batch.
    #[inline]
    pub fn add(&mut self, message: Outgoing<T>) -> bool {
        self.usage.add(message.bytes);
        self.usage_by_actor.entry(message.actor).or_default().add(message.bytes);
        let line = self.lines.entry(message.actor).or_insert_with(ReceiverQueue::new);
        line.unsent.push_back(self.messages.push(message));
        line.unsent.len() == 1
    }

    /// Returns the numbers of the next messages to offer. [`Self::handle_response`] must follow before the next batch.
    pub fn next_batch(&mut self, now: MonotonicTime) -> Vec<u64> {
        let mut batch = Vec::new();
        let mut usage = Usage::default();
        let in_turn = self.lines.range(self.next_actor..).chain(self.lines.range(..self.next_actor));
        let ready = in_turn.filter(|(_, line)| line.paused_until <= now).map(|(actor, _)| *actor);
        for actor in ready.take(BATCH_MAX.messages).collect::<Vec<_>>() {
            let Some(line) = self.lines.get_mut(&actor) else { continue };
            self.next_actor = actor.saturating_add(1);
            let share = line.share;
            line.share = share.saturating_mul(4);
            for _ in 0..share {
                let Some(number) = line.unsent.pop_front() else { break };
                let Some(message) = self.messages.get(number) else { continue };
                line.has_offered_casts |= message.is_cast;
                batch.push(number);
                usage.add(message.bytes);
                if usage.reaches(BATCH_MAX) {
                    return batch;
                }
            }
        }
        batch
    }

    /// The batch is in flight. Only casts can be returned, so a queue that offered only calls can be dropped without a
    /// response.
    pub fn handle_sent(&mut self) {
        self.lines.retain(|_, line| line.has_offered_casts || !line.unsent.is_empty());
    }

    /// All messages of the batch are in their mailboxes, except for these, which are in the order of the batch.
    pub fn handle_response(&mut self, now: MonotonicTime, rejected: &[u64]) {
        for number in rejected.iter().rev() {
            let Some(message) = self.messages.get(*number) else { continue };
            let line = self.lines.entry(message.actor).or_insert_with(ReceiverQueue::new);
            line.unsent.push_front(*number);
            line.paused_until = now + REJECTION_DELAY;
            line.share = 1;
        }
        self.lines.retain(|_, line| {
            line.has_offered_casts = false;
            !line.unsent.is_empty()
        });
    }

    /// Removes a message that has completed on the other node.
    pub fn end(&mut self, number: u64) -> Option<T> {
        let message = self.messages.remove(number)?;
        self.usage.remove(message.bytes);
        if let Some(usage) = self.usage_by_actor.get_mut(&message.actor) {
            usage.remove(message.bytes);
            if usage.messages == 0 {
                self.usage_by_actor.remove(&message.actor);
            }
        }
        Some(message.item)
    }

    /// Returns all messages, in order.
    pub fn close(self) -> Vec<Unfinished<T>> {
        let Self { messages, lines, .. } = self;
        let unfinished = |(number, message): (u64, Outgoing<T>)| {
            let first_unsent = lines.get(&message.actor).and_then(|line| line.unsent.front());
            Unfinished {
                maybe_delivered: first_unsent.is_none_or(|first| number < *first),
                item: message.item,
            }
        };
        messages.into_items().map(unfinished).collect()
    }

    /// Returns a message that has not completed.
    pub fn message(&self, number: u64) -> Option<&Outgoing<T>> {
        self.messages.get(number)
    }

    /// Returns whether a call to this actor has to go through the outbox to keep its order.
    pub fn has_line(&self, actor: u64) -> bool {
        self.lines.contains_key(&actor)
    }

    /// Time from which a further batch may be due. `None`: all casts have reached their mailboxes.
    pub fn next_due(&self) -> Option<MonotonicTime> {
        self.lines.values().map(|line| line.paused_until).min()
    }

    /// Returns whether all messages have completed.
    pub const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

impl ReceiverQueue {
    const fn new() -> Self {
        Self {
            unsent: VecDeque::new(),
            has_offered_casts: false,
            paused_until: MonotonicTime::ZERO,
            share: usize::MAX,
        }
    }
}

impl Usage {
    const fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }

    const fn remove(&mut self, bytes: usize) {
        self.messages -= 1;
        self.bytes -= bytes;
    }

    const fn reaches(self, limit: Self) -> bool {
        self.messages >= limit.messages || self.bytes >= limit.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn cast(actor: u64) -> Outgoing<()> {
        Outgoing { actor, bytes: 1, is_cast: true, item: () }
    }

    #[test]
    fn rejected_casts_keep_their_order_and_delay_no_other_actor() {
        let mut outbox = Outbox::default();
        (0..3).for_each(|_| outbox.push(cast(7)).unwrap());
        assert_eq!(outbox.next_batch(MonotonicTime::ZERO), [1, 2, 3]);
        outbox.push(cast(7)).unwrap();
        outbox.push(cast(8)).unwrap();
        outbox.handle_response(MonotonicTime::ZERO, &[2, 3]);
        assert_eq!(outbox.next_batch(MonotonicTime::ZERO), [5]);
        outbox.handle_response(MonotonicTime::ZERO, &[]);
        assert_eq!(outbox.next_batch(MonotonicTime::ZERO + REJECTION_DELAY), [2]);
        let delivered: Vec<bool> = outbox.close().iter().map(|message| message.maybe_delivered).collect();
        assert_eq!(delivered, [true, true, false, false, true]);
    }

    #[test]
    fn a_cast_takes_room_until_it_has_ended() {
        let mut outbox = Outbox::default();
        outbox.push(Outgoing { bytes: ACTOR_MAX.bytes, ..cast(7) }).unwrap();
        assert_eq!(outbox.next_batch(MonotonicTime::ZERO), [1]);
        outbox.handle_response(MonotonicTime::ZERO, &[]);
        assert_eq!(outbox.push(cast(7)), Err(()));
        assert_eq!(outbox.push(cast(8)), Ok(()));
        assert_eq!(outbox.end(1), Some(()));
        assert_eq!(outbox.push(cast(7)), Ok(()));
    }
}
