//! This node's queue of casts to one worker, and the rate at which they complete.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::call_chain::CallChain;
use tumen_core::overload::{CastPace, SLOW_FROM};
use tumen_core::partitions::request::MessageId;

use super::Cast;
use crate::calls::body::PlainBody;
use crate::partitions::worker_table::MAILBOX_LEN_MAX;
use crate::watch;

/// Maximum size of one queue in bytes. A queue holds as many casts as a mailbox.
const LINE_BYTES_MAX: usize = 32 << 20;
/// A cast behind this many others loses its trace, so that tracing causes no overload.
const TRACED_BEHIND_MAX: usize = 256;

#[derive(Default)]
pub(super) struct CastQueue {
    /// A cast stays here until it has completed.
    casts: VecDeque<QueuedCast>,
    bytes: usize,
    accepted: u64,
    /// The number of casts that have completed. Created for the first call that waits.
    ended: Option<watch::Sender<u64>>,
    pace: CastPace,
    last_end: Option<LastEnd>,
    /// For each method, the value of `accepted` when one of its calls last expired while waiting behind the queue. The
    /// method counts as delayed until those casts have completed.
    behind_until: SortedMap<MessageId, u64>,
}

/// A cast in its queue.
pub(super) struct QueuedCast {
    /// Its body is empty while the message is plain.
    pub(super) cast: Cast,
    /// A plain message. It is taken out while it is in a run for a worker on this node.
    pub(super) plain: Option<PlainBody>,
    /// The bytes that it counts against the limits.
    pub(super) size: usize,
}

impl QueuedCast {
    #[inline]
    pub(super) fn new(cast: Cast, plain: Option<PlainBody>) -> Self {
        let size = cast.size() + plain.as_ref().map_or(0, |plain| plain.len);
        Self { cast, plain, size }
    }

    /// Returns the cast with its encoded body, for any way other than a run on this node.
    #[inline]
    fn encoded(&mut self) -> &Cast {
        if let Some(mut plain) = self.plain.take() {
            self.cast.body = plain.message.encode();
        }
        &self.cast
    }
}

/// The last time that casts completed while others were waiting.
struct LastEnd {
    at: Instant,
    waiting: usize,
}

impl CastQueue {
    /// Adds a cast. Returns the number of casts that the queue has accepted since it was created.
    #[inline(always)]
    pub(super) fn push(&mut self, queued: QueuedCast) -> u64 {
        self.bytes += queued.size;
        self.accepted += 1;
        let leaves_trace = !queued.cast.cause.is_empty() && self.casts.len() >= TRACED_BEHIND_MAX;
        self.casts.push_back(queued);
        if leaves_trace && let Some(queued) = self.casts.back_mut() {
            queued.cast.cause = CallChain::EMPTY;
        }
        self.accepted
    }

    /// Removes casts that have completed, and returns their size.
    pub(super) fn remove_first(&mut self, count: usize) -> usize {
        let count = count.min(self.casts.len());
        if count == 0 {
            return 0;
        }
        self.measure(count);

        let bytes: usize = self.casts.drain(..count).map(|queued| queued.size).sum();
        self.bytes -= bytes;
        if let Some(ended) = &self.ended {
            ended.send_replace(self.accepted - self.casts.len() as u64);
        }
        bytes
    }

    /// Updates the pace after the first `count` casts have completed together.
    fn measure(&mut self, count: usize) {
        let waiting = self.casts.len() - count;
        let end = (waiting > 0).then(|| LastEnd { at: Instant::now(), waiting });

        // If the worker has taken all that waited, the time is that of a round trip, which more casts could have shared.
        let each = match (&self.last_end, &end) {
            (Some(last), Some(end)) if count < last.waiting => (end.at - last.at) / count as u32,
            _ => Duration::ZERO,
        };
        self.last_end = end;

        // A slow cast terminates its run, and the casts before it may have been fast.
        let is_known_for_all = each < SLOW_FROM && self.pace.has_costs();
        let first = if is_known_for_all { 0 } else { count - 1 };
        for queued in self.casts.range(first..count) {
            self.pace.handle_ended(queued.cast.message, each);
        }
    }

    /// Returns a subscription to the number of completed casts, and the value that it will have once the current casts
    /// have completed.
    pub(super) fn subscribe(&mut self) -> (watch::Receiver<u64>, u64) {
        let ended = self.accepted - self.casts.len() as u64;
        (self.ended.get_or_insert_with(|| watch::Sender::new(ended)).subscribe(), self.accepted)
    }

    pub(super) fn len(&self) -> usize {
        self.casts.len()
    }

    /// Returns the casts in their order. Each plain one is encoded when the iterator reaches it.
    #[inline]
    pub(super) fn encoded(&mut self) -> impl ExactSizeIterator<Item = &Cast> {
        self.casts.iter_mut().map(QueuedCast::encoded)
    }

    /// Returns the casts in their order, for a run on this node.
    #[inline]
    pub(super) fn queued(&mut self) -> impl ExactSizeIterator<Item = &mut QueuedCast> {
        self.casts.iter_mut()
    }

    #[inline]
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_new(&self) -> bool {
        self.accepted == 0
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.casts.len() >= MAILBOX_LEN_MAX || self.bytes >= LINE_BYTES_MAX
    }

    pub(super) fn handle_call_expired(&mut self, method: MessageId) {
        self.behind_until.insert(method, self.accepted);
    }

    /// Returns whether a call to this method has expired behind these casts, and the slow casts alone need more than
    /// `time`.
    pub(super) fn outlasts(&self, method: MessageId, time: Duration) -> bool {
        let ended = self.accepted - self.casts.len() as u64;
        if self.behind_until.get(&method).is_none_or(|until| ended >= *until) || !self.pace.has_costs() {
            return false;
        }

        // Skip the first cast, which may be about to complete.
        let mut work = Duration::ZERO;
        self.casts.iter().skip(1).any(|queued| {
            work += self.pace.cost(queued.cast.message);
            work > time
        })
    }
}
