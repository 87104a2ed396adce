//! Sends a partition's outgoing messages to their target partitions, and deletes those that were confirmed.
//!
//! ```text
//!  logged by a write quorum ─▶ sent in a batch ─▶ confirmed by the target's receipt ─▶ row deleted
//! ```
//!
//! [`Outbox`](tumen_core::entities::messages::Outbox) decides what to send, and when to retry. Each batch also says how
//! many messages its target has confirmed before, so that the target can detect a gap.

use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tumen_actors::alarm::{Alarm, LEASE_CHECK_EVERY};
use tumen_actors::codec;
use tumen_actors::partitions::Router;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::PartitionId;
use tumen_core::entities::messages::requests::{Batch, DELIVER, Receipt, stamp};
use tumen_core::entities::messages::{Marks, MessageLocation, Moves, Number, Sent};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::sorting::CollectOrdered;

use super::store::{MOVED_AT_ONCE, MessageStore};
use crate::partition::Partition;
use crate::replies::{encode_reply, malformed};

/// All partitions of a node delete the rows of confirmed messages at the same moments, this far apart. The deletions then
/// share one fsync, and rarely delay other writes. A late deletion risks only a redelivery, which the receiver skips (O5).
const DELETE_EVERY: Duration = Duration::from_secs(1);

/// Tracks the batches in flight, and processes their receipts.
#[derive(Default)]
pub(crate) struct OutboxSender {
    in_flight: FuturesUnordered<BoxFuture<'static, BatchResult>>,
    /// Confirmed messages whose rows are not deleted yet.
    confirmed: Vec<(MessageLocation, Number)>,
    /// [`Marks::confirmed`] including those messages, for each partition that has sent this worker a receipt.
    confirmed_counts: BTreeMap<u32, u64>,
    /// When the rows of `confirmed` must be deleted, even if they are few.
    delete_at: Option<Instant>,
}

/// The result of sending a batch.
struct BatchResult {
    target: u32,
    /// `None`: it was not confirmed.
    receipt: Option<Receipt>,
}

impl OutboxSender {
    /// Sends the messages that a write quorum has logged. Returns when the worker must call this again.
    pub(crate) fn send(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        alarm: &mut Alarm,
        is_waiting_for_log: bool,
    ) -> Option<Instant> {
        let now = partition.now.instant;
        let fence = partition.slot.fence();

        // Nothing else wakes the worker when the other replicas have caught up.
        if is_waiting_for_log {
            messages.quorum.want();
        }
        let reached = messages.quorum.poll(&partition.log, &partition.lease_guard, &mut alarm.context());

        let pause = partition.lease_guard.restore_pause();
        let stamp = stamp(fence.generation, pause.version());
        let has_lease = partition.lease_guard.is_open_at(partition.now.lease);
        // Don't send during a restore. Messages that the restore has yet to drop would carry a stamp that receivers
        // accept (O11).
        let may_send = !pause.blocks_calls() && !messages.is_stale() && has_lease;

        let mut outbox = messages.shared.outbox();
        if let Some(reached) = reached {
            outbox.handle_replicated(Number::first_at(LogPosition::new(fence.epoch, reached + 1)));
        }

        let batches = if may_send { outbox.take_batches(partition.now.messages) } else { Vec::new() };
        for (target, sent_messages) in batches {
            let batch = Batch { source: fence.partition.index, stamp, sent_messages };
            let earlier = self.confirmed_by(target, messages.marks());
            self.in_flight.push(Box::pin(deliver(partition.router.clone(), target, batch, earlier)));
        }
        let (unsent, _) = outbox.size();
        let has_unsent = !may_send && unsent > 0;
        // Taking receipts locks the outbox again.
        drop(outbox);

        // Polling for receipts also starts sending the new batches. If a receipt arrives here, more messages may be
        // ready to send.
        let has_receipts = self.take_receipts(partition, messages, alarm);
        let report_at = messages.report(partition.records.table(), now);
        let next_at = messages.shared.outbox().next_at();
        let retry_at = if may_send { next_at.map(|at| partition.now.instant_of(at)) } else { None };

        // No event announces that the obstacle is gone, so the worker has to check.
        let is_blocked = has_unsent || messages.quorum.is_rejected() || messages.is_stale();
        if is_blocked && !has_lease {
            alarm.set_on_maintenance_timer(LEASE_CHECK_EVERY);
        }

        let recheck_at = (is_blocked && has_lease).then_some(now + LEASE_CHECK_EVERY);
        let has_more_work = has_receipts || is_waiting_for_log && reached.is_some();
        [retry_at, self.delete_at, report_at, recheck_at, has_more_work.then_some(now)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Processes the receipts. Returns whether any batch has completed.
    pub(crate) fn take_receipts(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        alarm: &Alarm,
    ) -> bool {
        let mut has_results = false;
        while let Poll::Ready(Some(BatchResult { target, receipt })) =
            self.in_flight.poll_next_unpin(&mut alarm.context())
        {
            let confirmed = messages.shared.outbox().handle_receipt(partition.now.messages, target, receipt);
            let count = self.confirmed_by(target, messages.marks()) + confirmed.len() as u64;
            self.confirmed_counts.insert(target, count);
            self.confirmed.extend(confirmed);
            has_results = true;
            messages.mark_changed();
        }
        if !self.confirmed.is_empty() && self.delete_at.is_none() {
            let since_last =
                Duration::from_nanos(partition.now.lease.as_nanos() % DELETE_EVERY.as_nanos() as u64);
            self.delete_at = Some(partition.now.instant + DELETE_EVERY.saturating_sub(since_last));
        }
        has_results
    }

    /// Deletes the rows of confirmed messages, once they fill an entry or are [due](DELETE_EVERY).
    pub(crate) fn delete_confirmed(&mut self, partition: &Partition, messages: &mut MessageStore) {
        let is_due = self.delete_at.take_if(|at| *at <= partition.now.instant).is_some();
        let len_min = if is_due { 1 } else { MOVED_AT_ONCE };
        while self.confirmed.len() >= len_min {
            // Delete the oldest messages first, so that the next primary finds a count and exactly the messages that
            // follow it.
            let count = self.confirmed.len().min(MOVED_AT_ONCE);
            let removed = &self.confirmed[..count];
            // This mark is written once. It makes a backup take a consistent snapshot even after the last message has
            // left.
            let mut marks = Marks { has_sent: !messages.marks().has_sent, ..Marks::default() };
            for (location, _) in removed {
                if let MessageLocation::Outbox(target) = location {
                    let logged = || messages.marks().confirmed.get(target).copied().unwrap_or(0);
                    *marks.confirmed.entry(*target).or_insert_with(logged) += 1;
                }
            }
            let moves = Moves { removed: removed.into(), marks, ..Moves::default() };
            if messages.log_moves(partition, moves, "").is_err() {
                return;
            }
            self.confirmed.drain(..count);
        }
    }

    /// Responds to a request for the counts of sent messages.
    pub(crate) fn count_sent(&self, messages: &MessageStore, body: &[u8]) -> Reply {
        let marks: BTreeMap<u32, Number> = codec::decode_body(body).map_err(|_| malformed())?;
        let outbox = messages.shared.outbox();
        let sent = |target: &u32| {
            let covered = marks.get(target).map_or(0, |mark| outbox.count_up_to(*target, *mark)) as u64;
            (*target, Sent { confirmed: self.confirmed_by(*target, messages.marks()), covered })
        };
        let targets =
            marks.keys().chain(messages.marks().confirmed.keys()).chain(self.confirmed_counts.keys());
        encode_reply(&targets.map(sent).collect_map())
    }

    /// Total number of messages that the `target` partition has confirmed.
    fn confirmed_by(&self, target: u32, logged: &Marks) -> u64 {
        self.confirmed_counts.get(&target).or_else(|| logged.confirmed.get(&target)).copied().unwrap_or(0)
    }
}

/// Sends a batch to the target partition's primary, and returns the receipt. `earlier` is the number of messages that
/// were sent before this batch.
async fn deliver(router: Router, target: u32, batch: Batch, earlier: u64) -> BatchResult {
    let source = PartitionId::user(batch.source);
    let partition = PartitionId::user(target);
    let reply = match encode_reply(&(&batch, earlier)) {
        Ok(body) => router.call_partition(partition, DELIVER, body, CallOptions::default()).await,
        Err(err) => Err(err),
    };
    match &reply {
        Ok(_) => {}
        Err(CallError::Rejected(error)) if error.rejection() != Some(RejectReason::NodeFull) => {
            tracing::warn!(%source, %partition, error = error.text, "partition rejects sent messages, retrying later");
        }
        Err(error) => tracing::debug!(%source, %partition, %error, "sent messages not confirmed, retrying"),
    }
    BatchResult { target, receipt: reply.ok().and_then(|reply| codec::decode_body(&reply).ok()) }
}
