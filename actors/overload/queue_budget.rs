//! The memory budget for all queued messages on one node. A queue may grow only while it is smaller than the remaining
//! free budget, so a slow actor leaves capacity for other actors.
//!
//! ```text
//!  │ any message 6/8                        │ small messages 1/8 │ short queues 1/8 │ beyond it: empty queues
//! ```
//!
//! Each queue counts its own bytes, and the node counts only their whole pages. So most small messages touch no shared counter.

use bytes::Bytes;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tumen_core::partitions::request::CallError;

/// The unit in which queues are charged to the budget, in bytes.
pub(crate) const PAGE: usize = 4 << 10;
/// A queue with fewer bytes may use the whole budget.
pub(crate) const SHORT_QUEUE: usize = 64 << 10;
/// Bytes that each message counts besides its body.
const OVERHEAD: usize = 128;

/// The budget of a node whose only limit is the machine's memory.
const WITHOUT_LIMIT: u64 = 256 << 20;
/// A quarter of this holds the largest message.
const LIMIT_MIN: u64 = 32 << 20;
/// The largest reserve of memory that a node keeps free of data.
const LIMIT_MAX: u64 = 1 << 30;

/// The low bits of a [`QueueLoad`] count its messages, and the others their bytes.
const LEN_BITS: u32 = 28;

/// The bytes that wait in all queues of a node, and their limit.
#[derive(Debug)]
pub struct QueueBudget {
    limit: AtomicUsize,
    /// Wraps below zero for a moment if one thread frees a page before another has counted it.
    used: AtomicUsize,
}

/// The step for which a message needs capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueStep {
    /// The message starts to wait on its sender's node.
    Send,
    /// The message enters a mailbox. An empty mailbox always admits it. Otherwise two nodes whose budgets are full of
    /// casts for each other would wait forever.
    Receive,
    /// The message was already accepted, and moves to another queue. It is counted, but never rejected.
    Move,
}

/// The number and the bytes of one queue's messages. One atomic operation changes both.
#[derive(Debug, Default)]
pub struct QueueLoad {
    packed: AtomicU64,
    budget: OnceLock<Arc<QueueBudget>>,
}

/// One message's share of a [`QueueLoad`]. Dropping it frees the share.
#[derive(Debug)]
pub struct Charge {
    /// The queue that the message counts for.
    pub load: Arc<QueueLoad>,
    size: usize,
}

/// The bytes that a message with a body of this length counts.
#[inline]
pub(crate) const fn queued_size(body_len: usize) -> usize {
    OVERHEAD + body_len
}

impl Default for QueueBudget {
    fn default() -> Self {
        Self { limit: AtomicUsize::new(WITHOUT_LIMIT as usize), used: AtomicUsize::new(0) }
    }
}

impl QueueBudget {
    /// Sets the budget to an eighth of the process's own limit of memory, if it has one.
    pub(crate) fn follow(&self, own_limit: Option<u64>, machine: Option<u64>) {
        let wanted = own_limit.map_or(WITHOUT_LIMIT, |limit| limit / 8);
        let limit = wanted.min(machine.unwrap_or(u64::MAX) / 8).clamp(LIMIT_MIN, LIMIT_MAX);
        self.limit.store(limit as usize, Ordering::Relaxed);
    }

    /// The budget in bytes.
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// The bytes that wait.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed).cast_signed().max(0).cast_unsigned()
    }

    /// Returns whether a queue that holds `queued` bytes may take a message of this size.
    #[inline]
    pub(crate) fn admits(&self, entry: QueueStep, queued: usize, size: usize) -> bool {
        queued / PAGE == (queued + size) / PAGE || self.has_capacity(entry, queued, size)
    }

    /// Returns whether the budget admits a message. The message itself doesn't have to fit, or else small messages
    /// would starve a large one.
    fn has_capacity(&self, entry: QueueStep, queued: usize, size: usize) -> bool {
        if entry == QueueStep::Move || (entry == QueueStep::Receive && queued == 0) {
            return true;
        }
        // Thousands of slow receivers can fill the budget with their first messages alone, and an idle one must stay reachable.
        if queued < PAGE && size < SHORT_QUEUE {
            return self.used() < 2 * self.limit();
        }
        if queued < SHORT_QUEUE {
            return self.used() < self.limit();
        }

        // A small call still reaches an actor for which large casts wait.
        let eighths = if size < PAGE { 7 } else { 6 };
        self.used() + queued < self.limit() / 8 * eighths
    }

    /// Returns whether a primary may add to its uncommitted entries, which take `queued` bytes. Their requests have left their
    /// mailboxes already, so full mailboxes must leave some capacity for them.
    #[inline]
    pub(crate) fn admits_entry(&self, queued: usize) -> bool {
        if queued < PAGE {
            return self.used() < 2 * self.limit();
        }
        self.used() < self.limit() && queued < self.limit() / 2
    }

    /// Records that the bytes of one queue have changed.
    #[inline]
    pub(crate) fn record(&self, before: usize, after: usize) {
        let growth = (after / PAGE * PAGE).wrapping_sub(before / PAGE * PAGE);
        if growth != 0 {
            self.used.fetch_add(growth, Ordering::Relaxed);
        }
    }
}

impl QueueLoad {
    /// Counts a message until the result is dropped. Returns `None` if there is no capacity.
    pub(crate) fn charge(
        self: &Arc<Self>,
        budget: &Arc<QueueBudget>,
        entry: QueueStep,
        size: usize,
    ) -> Option<Charge> {
        self.add(budget, entry, size, usize::MAX)?;
        Some(Charge { load: Arc::clone(self), size })
    }

    /// Counts a message, and returns the number of messages ahead of it. Returns `None` if there is no capacity, or
    /// `len_max` messages are waiting.
    #[inline]
    pub(crate) fn add(
        &self,
        budget: &Arc<QueueBudget>,
        entry: QueueStep,
        size: usize,
        len_max: usize,
    ) -> Option<usize> {
        self.budget.get_or_init(|| Arc::clone(budget));
        let grow = |packed| {
            let fits = len_of(packed) < len_max && budget.admits(entry, bytes_of(packed), size);
            fits.then_some(packed + pack(1, size))
        };
        let before = self.packed.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).ok()?;

        budget.record(bytes_of(before), bytes_of(before) + size);
        Some(len_of(before))
    }

    /// Stops counting `count` messages with a total size of `size`.
    #[inline]
    pub(crate) fn remove(&self, count: usize, size: usize) {
        let before = bytes_of(self.packed.fetch_sub(pack(count, size), Ordering::Relaxed));
        if let Some(budget) = self.budget.get() {
            budget.record(before, before - size);
        }
    }

    pub(crate) fn messages(&self) -> usize {
        len_of(self.packed.load(Ordering::Relaxed))
    }
}

impl Charge {
    /// Returns the same bytes, which count until their last reference is dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts the calls that this node has encoded, until they have ended. A sender keeps each call for its retries.
#[derive(Debug)]
pub struct OutgoingCalls {
    budget: Arc<QueueBudget>,
    /// By a hash of the receiver, so that a slow receiver leaves capacity for nearly all others.
    queues: [Arc<QueueLoad>; 61],
}

impl OutgoingCalls {
    /// Counts against this budget.
    pub fn new(budget: Arc<QueueBudget>) -> Self {
        Self { budget, queues: std::array::from_fn(|_| Arc::default()) }
    }

    /// Counts a call of `len` bytes. A small call isn't counted, because its caller's task is about as large.
    ///
    /// # Errors
    /// The budget is exhausted.
    #[inline]
    pub fn charge(&self, len: usize, receiver: impl FnOnce() -> u64) -> Result<Option<Charge>, CallError> {
        if len < PAGE {
            return Ok(None);
        }
        let queue = &self.queues[(receiver() % self.queues.len() as u64) as usize];
        queue.charge(&self.budget, QueueStep::Send, queued_size(len)).map(Some).ok_or(CallError::Overloaded)
    }

    /// As [`Self::charge`], for as long as the body exists.
    ///
    /// # Errors
    /// The budget is exhausted.
    #[inline]
    pub fn charge_body(&self, body: &mut Bytes, receiver: impl FnOnce() -> u64) -> Result<(), CallError> {
        if let Some(charge) = self.charge(body.len(), receiver)? {
            *body = charge.attach(std::mem::take(body));
        }
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.load.remove(1, self.size);
    }
}

const fn pack(len: usize, bytes: usize) -> u64 {
    ((bytes as u64) << LEN_BITS) | len as u64
}

const fn len_of(packed: u64) -> usize {
    (packed % (1 << LEN_BITS)) as usize
}

const fn bytes_of(packed: u64) -> usize {
    (packed >> LEN_BITS) as usize
}
