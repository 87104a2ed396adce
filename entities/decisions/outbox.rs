//! Decides which messages a partition's primary sends next.
//!
//! ```text
//!  logged ─ a write quorum has it ─▶ in a batch ─┬─ receipt ─▶ confirmed: its row is deleted
//!                                        ▲       └─ none ─▶ pause ─┐
//!                                        └─────────────────────────┘
//! ```
//!
//! Each target partition has a *lane* with at most one batch in flight. A batch always begins with the first message
//! that is not confirmed, so the receiver never sees a gap. A lane that fails delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tumen_core::backoff::Backoff;
use tumen_core::entities::messages::requests::Receipt;
use tumen_core::entities::messages::{DurableMessage, Fill, MessageLocation, Number};
use tumen_core::{MonotonicTime, SortedMap, UnixMillis};

use crate::decisions::fill::fill_of;

/// Maximum number of messages in a batch.
const BATCH_COUNT_MAX: usize = 1024;
/// Length of a batch without its last message, in bytes.
const BATCH_LEN: usize = 512 << 10;
/// Pause after a batch without a receipt.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// Interval at which an idle lane checks whether its full receivers have capacity again.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// The messages that have not been confirmed, at the end of a primary's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Outbox {
    lanes: SortedMap<u32, Lane>,
    /// The lanes without a batch in flight.
    idle: BTreeSet<u32>,
    /// A write quorum has all messages below this number.
    replicated: Number,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lane {
    sent_messages: VecDeque<(Number, Bytes)>,
    /// Their length in bytes.
    len: usize,
    /// Number of messages in the batch in flight.
    sent: Option<usize>,
    /// Number of batches in a row without a receipt.
    failures: u32,
    /// End of the pause after a failure, or the time to ask about `full`.
    wake_at: MonotonicTime,
    /// The receivers that the last receipt named.
    full: BTreeMap<String, Fill>,
}

impl Outbox {
    /// Adds a message that was logged. Numbers must rise.
    pub fn push(&mut self, target: u32, number: Number, message: Bytes) {
        let lane = self.lanes.entry(target).or_default();
        lane.len += message.len();
        lane.sent_messages.push_back((number, message));
        if lane.sent.is_none() {
            self.idle.insert(target);
        }
    }

    /// A write quorum has all messages below this number.
    pub fn handle_replicated(&mut self, before: Number) {
        self.replicated = self.replicated.max(before);
    }

    /// Returns the batches to send, each with its target. A batch without messages only requests a receipt.
    pub fn take_batches(&mut self, now: MonotonicTime) -> Vec<(u32, Vec<(Number, Bytes)>)> {
        let mut batches = Vec::new();
        let Self { lanes, idle, replicated } = self;
        idle.retain(|target| {
            let Some(lane) = lanes.get_mut(target) else { return false };
            let is_due = now >= lane.wake_at;
            if lane.failures > 0 && !is_due {
                return true;
            }

            let mut len = 0;
            let messages = lane.sent_messages.iter().take(BATCH_COUNT_MAX).take_while(|(number, message)| {
                // A message that left before a write quorum has it could survive a failover that loses the change which
                // sent it (O2).
                let fits = number < replicated && len < BATCH_LEN;
                len += message.len();
                fits
            });
            let messages: Vec<_> = messages.cloned().collect();
            if messages.is_empty() && (!is_due || lane.full.is_empty()) {
                return true;
            }

            lane.sent = Some(messages.len());
            batches.push((*target, messages));
            false
        });
        batches
    }

    /// The batch for `target` has completed, with or without a receipt. Returns the messages whose rows may be deleted.
    pub fn handle_receipt(
        &mut self,
        now: MonotonicTime,
        target: u32,
        receipt: Option<Receipt>,
    ) -> Vec<(MessageLocation, Number)> {
        let Some(lane) = self.lanes.get_mut(&target) else { return Vec::new() };
        let sent = lane.sent.take().unwrap_or(0);
        let mut confirmed = Vec::new();
        if let Some(Receipt { full }) = receipt {
            for (number, message) in lane.sent_messages.drain(..sent) {
                lane.len -= message.len();
                confirmed.push((MessageLocation::Outbox(target), number));
            }
            lane.full = full;
            lane.failures = 0;
            lane.wake_at = now + ASK_EVERY;
        } else {
            lane.failures = lane.failures.saturating_add(1);
            lane.wake_at = now + PAUSE.after(lane.failures);
        }

        // A lane without messages stays while receivers are full, because `fill` would forget them otherwise.
        if lane.sent_messages.is_empty() && lane.full.is_empty() {
            self.lanes.remove(&target);
        } else {
            self.idle.insert(target);
        }
        confirmed
    }

    /// Time at which [`Self::take_batches`] has something to send without another event.
    pub fn next_at(&self) -> Option<MonotonicTime> {
        let idle = self.idle.iter().filter_map(|target| self.lanes.get(target));
        idle.filter(|lane| lane.failures > 0 || !lane.full.is_empty()).map(|lane| lane.wake_at).min()
    }

    /// How full the path to an entity is: the lane to its partition, and its inbox as of the last receipt.
    pub fn fill(&self, target: u32, id: &str) -> Fill {
        let fill = |lane: &Lane| {
            fill_of(lane.sent_messages.len(), lane.len).max(lane.full.get(id).copied().unwrap_or_default())
        };
        self.lanes.get(&target).map(fill).unwrap_or_default()
    }

    /// Number of messages, and their length in bytes.
    pub fn size(&self) -> (usize, usize) {
        self.lanes
            .values()
            .fold((0, 0), |(count, len), lane| (count + lane.sent_messages.len(), len + lane.len))
    }

    /// Number of the messages for one partition that this mark covers.
    pub fn count_up_to(&self, target: u32, mark: Number) -> usize {
        self.lanes
            .get(&target)
            .map_or(0, |lane| lane.sent_messages.partition_point(|(number, _)| *number <= mark))
    }

    /// Number of lanes that reject messages.
    pub fn full_count(&self) -> usize {
        self.lanes.values().filter(|lane| fill_of(lane.sent_messages.len(), lane.len) > Fill::Open).count()
    }

    /// Time since which the first message of a lane has waited longest.
    pub fn oldest(&self) -> Option<UnixMillis> {
        self.lanes
            .values()
            .filter_map(|lane| Some(DurableMessage::decode(&lane.sent_messages.front()?.1)?.since))
            .min()
    }
}
