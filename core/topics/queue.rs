//! Send queue for one other node: one batch of messages at a time, in order and of limited length.
//!
//! ```text
//!  announcements (changes) ──────┐
//!  messages, in order ───────────┼▶ batch ─▶ accepted: next batch
//!  owed values and positions ────┘    └─────▶ not accepted: same batch, later · unknown: new stream with all announcements
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::GroupKey;
use super::packet::{self, HEADER_LEN};
use crate::SortedMap;
use crate::cluster::topics::Topic;
use crate::time::MonotonicTime;

/// The most unanswered express batches to one node, for subscriptions and for members each. They share the data lane's
/// 16,384 requests with calls.
const EXPRESS_MAX: usize = 4096;

/// Subject of an announcement. Its state is read when the announcement is sent, so several changes in a row are sent
/// once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AnnouncementKey {
    Topic(Topic),
    Member(GroupKey, u64),
    /// The actor that retains this node's value on the topic.
    Retainer(Topic),
}

impl AnnouncementKey {
    const fn is_topic(&self) -> bool {
        matches!(self, Self::Topic(_))
    }
}

/// A message in the queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueuedMessage {
    pub(super) bytes: Bytes,
    pub(super) count_request: Option<u64>,
}

/// Identifies a [`Batch`] among those for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    stream: u64,
    number: u64,
}

/// Entries that are sent to a node together.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// Number of the stream. Each stream starts with all announcements.
    pub(super) stream: u64,
    /// Number of the batch in its stream, from 0.
    pub(super) number: u64,
    /// Header and announcements.
    pub(super) head: Bytes,
    pub(super) messages: Vec<QueuedMessage>,
}

impl Batch {
    /// Bytes of the batch, in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.head).chain(self.messages.iter().map(|message| &message.bytes))
    }

    /// Stream and number of the batch, to report its result.
    pub const fn id(&self) -> BatchId {
        BatchId { stream: self.stream, number: self.number }
    }

    fn count_requests(&self) -> impl Iterator<Item = u64> {
        self.messages.iter().filter_map(|message| message.count_request)
    }
}

#[derive(Debug)]
struct SentBatch {
    batch: Arc<Batch>,
    at: MonotonicTime,
    /// The barrier that the node passes when it accepts the batch.
    barrier: u64,
}

/// What becomes of a batch that was not accepted.
pub(super) enum Rejection {
    /// It is sent again after a delay.
    WaitsForRetry,
    /// It was an express batch, whose announcement now waits for the next batch.
    TakenBack,
    /// A later batch is in flight, so the stream must start again.
    LeavesGap,
}

#[derive(Debug)]
pub(super) struct MessageQueue {
    stream: u64,
    /// Number of the next batch.
    number: u64,
    pub(super) announcements: BTreeSet<AnnouncementKey>,
    messages: VecDeque<QueuedMessage>,
    messages_len: usize,
    /// Topics whose current value or position the node still has to receive.
    pub(super) unsent_topics: BTreeSet<Topic>,
    in_flight: Option<SentBatch>,
    /// Subjects of the unanswered express batches, by their numbers.
    express: SortedMap<u64, AnnouncementKey>,
    /// Number of subscriptions in `express`.
    express_topics: usize,
    /// The latest barrier that was set.
    pub(super) last_barrier: u64,
    /// The latest barrier that the node has passed in this stream.
    pub(super) passed_barrier: u64,
    /// True while the queue waits for a retry.
    waits_for_retry: bool,
    /// True if the node must receive the start of the stream, even without any entries.
    must_start_stream: bool,
}

impl MessageQueue {
    /// Creates a queue with a new stream, which announces everything in `announcements` first.
    pub(super) fn new(stream: u64, announcements: BTreeSet<AnnouncementKey>, last_barrier: u64) -> Self {
        Self {
            stream,
            number: 0,
            announcements,
            messages: VecDeque::new(),
            messages_len: 0,
            unsent_topics: BTreeSet::new(),
            in_flight: None,
            express: SortedMap::new(),
            express_topics: 0,
            last_barrier,
            passed_barrier: 0,
            waits_for_retry: false,
            must_start_stream: false,
        }
    }

    /// Adds a message. Returns false if the queue is full.
    pub(super) fn push(&mut self, bytes: Bytes, count_request: Option<u64>, full_at: usize) -> bool {
        let has_capacity = self.messages_len + bytes.len() <= full_at;
        if has_capacity {
            self.messages_len += bytes.len();
            self.messages.push_back(QueuedMessage { bytes, count_request });
        }
        has_capacity
    }

    /// Adds a message even if the queue is full.
    pub(super) fn push_always(&mut self, bytes: Bytes) {
        self.push(bytes, None, usize::MAX);
    }

    /// Length of the queued messages in bytes.
    pub(super) const fn len(&self) -> usize {
        self.messages_len
    }

    /// True if a batch can be sent now.
    pub(super) fn is_due(&self) -> bool {
        let idle = self.announcements.is_empty()
            && self.messages.is_empty()
            && self.unsent_topics.is_empty()
            && self.passed_barrier == self.last_barrier;
        self.in_flight.is_none() && !self.waits_for_retry && (self.must_start_stream || !idle)
    }

    /// Time at which the unanswered batch was sent.
    pub(super) fn in_flight_since(&self) -> Option<MonotonicTime> {
        self.in_flight.as_ref().map(|sent| sent.at)
    }

    /// Takes the next batch. The caller writes each announcement, because that depends on its state.
    pub(super) fn take_batch(
        &mut self,
        now: MonotonicTime,
        batch_len: usize,
        put: impl Fn(&AnnouncementKey, &mut BytesMut),
    ) -> Option<Arc<Batch>> {
        if !self.is_due() {
            return None;
        }

        self.must_start_stream = false;
        let mut head = self.header();
        while head.len() < batch_len
            && let Some(key) = self.announcements.pop_first()
        {
            put(&key, &mut head);
        }
        // The node accepts batches only in order, so its response also covers the express batches before this one.
        let barrier = if self.announcements.is_empty() { self.last_barrier } else { self.passed_barrier };

        let mut len = head.len();
        let mut messages = Vec::new();
        while let Some(next) = self.messages.front() {
            if len + next.bytes.len() > batch_len && !messages.is_empty() {
                break;
            }
            len += next.bytes.len();
            self.messages_len -= next.bytes.len();
            messages.extend(self.messages.pop_front());
        }

        let batch = self.next_batch(head, messages);
        self.in_flight = Some(SentBatch { batch: Arc::clone(&batch), at: now, barrier });
        Some(batch)
    }

    /// Takes a batch with only this announcement, if it would otherwise wait for the batch in flight.
    pub(super) fn take_express(
        &mut self,
        key: &AnnouncementKey,
        put: impl FnOnce(&mut BytesMut),
    ) -> Option<Arc<Batch>> {
        if self.in_flight.is_none() || self.waits_for_retry || !self.has_express_capacity(key) {
            return None;
        }
        let key = self.announcements.take(key)?;
        self.express_topics += usize::from(key.is_topic());
        self.express.insert(self.number, key);

        let mut head = self.header();
        put(&mut head);
        Some(self.next_batch(head, Vec::new()))
    }

    pub(super) fn has_express_capacity(&self, key: &AnnouncementKey) -> bool {
        let count =
            if key.is_topic() { self.express_topics } else { self.express.len() - self.express_topics };
        count < EXPRESS_MAX
    }

    fn remove_express(&mut self, id: BatchId) -> Option<AnnouncementKey> {
        let key = self.express.remove(&id.number)?;
        self.express_topics -= usize::from(key.is_topic());
        Some(key)
    }

    fn header(&self) -> BytesMut {
        let mut head = BytesMut::with_capacity(HEADER_LEN);
        packet::put_header(&mut head, self.stream, self.number);
        head
    }

    fn next_batch(&mut self, head: BytesMut, messages: Vec<QueuedMessage>) -> Arc<Batch> {
        let batch = Batch { stream: self.stream, number: self.number, head: head.freeze(), messages };
        self.number += 1;
        Arc::new(batch)
    }

    /// The node accepted the batch. Returns the requests for recipient counts in it, in order. `None`: it is an express
    /// batch, or outdated.
    pub(super) fn handle_accepted(&mut self, id: BatchId) -> Option<Vec<u64>> {
        if !self.is_in_flight(id) || self.remove_express(id).is_some() {
            return None;
        }
        let SentBatch { batch, barrier, .. } = self.in_flight.take()?;
        self.passed_barrier = barrier;
        Some(batch.count_requests().collect())
    }

    /// The node did not accept a batch that was in flight.
    pub(super) fn handle_rejected(&mut self, id: BatchId) -> Rejection {
        if id.number + 1 != self.number {
            return Rejection::LeavesGap;
        }
        if let Some(key) = self.remove_express(id) {
            self.number = id.number;
            self.announcements.insert(key);
            return Rejection::TakenBack;
        }
        self.waits_for_retry = true;
        Rejection::WaitsForRetry
    }

    /// The retry delay has passed. Returns the batch that was not accepted, if there is one.
    pub(super) fn handle_retry(&mut self) -> Option<Arc<Batch>> {
        let was_waiting = std::mem::take(&mut self.waits_for_retry);
        if !was_waiting {
            return None;
        }
        self.in_flight.as_ref().map(|sent| Arc::clone(&sent.batch))
    }

    /// The result of the batch is unknown. After a delay a new stream announces everything again, and resends the
    /// messages of the batch. Receivers detect duplicates by their numbers.
    pub(super) fn restart_stream(&mut self, stream: u64, announcements: BTreeSet<AnnouncementKey>) {
        self.waits_for_retry = true;
        self.must_start_stream = true;
        if let Some(SentBatch { batch, .. }) = self.in_flight.take() {
            for message in batch.messages.iter().rev() {
                self.messages_len += message.bytes.len();
                self.messages.push_front(message.clone());
            }
        }
        self.stream = stream;
        self.number = 0;
        self.express.clear();
        self.express_topics = 0;
        self.passed_barrier = 0;
        self.announcements = announcements;
    }

    /// True if this batch is in flight.
    pub(super) fn is_in_flight(&self, id: BatchId) -> bool {
        let is_express = id.stream == self.stream && self.express.contains_key(&id.number);
        is_express || self.in_flight.as_ref().is_some_and(|sent| sent.batch.id() == id)
    }

    /// Unanswered requests for recipient counts.
    pub(super) fn count_requests(&self) -> Vec<u64> {
        let in_flight = self.in_flight.iter().flat_map(|sent| sent.batch.count_requests());
        in_flight.chain(self.messages.iter().filter_map(|message| message.count_request)).collect()
    }
}
