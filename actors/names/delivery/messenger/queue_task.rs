//! Sends the messages that wait for one name, in order, once it has a holder.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::time::Instant;
use tumen_core::backoff::Backoff;
use tumen_core::names::FencingToken;
use tumen_core::names::queue::{EnqueueError, NextAction, WaitPolicy};

use super::{Messenger, MessengerParts};
use crate::names::delivery::queue::{CloseReason, InFlight, NameQueue};
use crate::names::registry::table::NameWatch;

/// Maximum time for which the next instance receives nothing while messages to the previous instance may still be
/// returned. Messages at a node that is no longer a member don't count.
const ORDER_WAIT_MAX: Duration = Duration::from_millis(100);
/// The same limit for casts. It is longer, because no sender retries a cast that was overtaken.
pub(super) const CASTS_WAIT_MAX: Duration = Duration::from_secs(2);
/// Delays between messages to an instance that has rejected one.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));
/// Interval at which a queue checks its holder's pauses and the record of its set, which send no notification.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The longest sleep of any other queue. Its casts have no deadline.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// Shortest time between two comparisons of a shard's queue with the record of its set.
const REVIEW_EVERY: Duration = Duration::from_millis(10);
/// Number of messages after which other tasks may run.
const YIELDS_AFTER: u32 = 64;

/// Task of one queue. It runs until no message waits.
pub(super) async fn run_queue(messenger: Messenger, queue: Arc<NameQueue>) {
    let MessengerParts { table, clock, wakeups, .. }: &MessengerParts = &messenger.shared;
    let mut wakeups = wakeups.subscribe();
    let mut delay = RETRY_BACKOFF.first;
    let mut retry_at = Instant::now() + delay;
    let mut instance: Option<FencingToken> = None;
    // Number of sent messages without a result, and since when this number has been the same.
    let mut blocked: Option<(Instant, usize)> = None;
    let mut instance_seen_at = Instant::now();
    let mut sent = 0;
    // The table wakes only the queues that it holds itself.
    let mut shard_events = queue.set.as_ref().map(|_| table.watch(&queue.name));
    let mut review_at = Instant::now();

    loop {
        if *wakeups.borrow_and_update() {
            queue.close(CloseReason::NodeStops);
        }
        while let Some(item) = queue.take_expired(clock.now()) {
            item.reply_timeout();
        }

        let now = Instant::now();
        let postponed_review = (now < review_at).then_some(review_at);
        if let Some((set, _)) = &queue.set
            && postponed_review.is_none()
        {
            review_at = now + REVIEW_EVERY;
            messenger.review_shard(set, &queue);
        }

        let holder = table.holder_of(&queue);
        let next = match &holder {
            Some((number, holder)) => {
                if instance != Some(*number) {
                    instance = Some(*number);
                    instance_seen_at = now;
                    delay = RETRY_BACKOFF.first;
                    blocked = None;
                }

                let for_order = blocked.is_none_or(|(since, _)| now - since < ORDER_WAIT_MAX);
                let policy = WaitPolicy { waits_for_in_flight: for_order, probes: now >= retry_at };
                if now - instance_seen_at < CASTS_WAIT_MAX && queue.expects_casts_before(*number) {
                    NextAction::Wait
                } else {
                    queue.next_for_holder(*number, holder, policy, |node| table.is_member(node))
                }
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
                for item in items {
                    item.reject(&queue.name, EnqueueError::Closed, close_reason);
                }
                return;
            }
            (NextAction::Overtaken(item), _) => item.reject(&queue.name, EnqueueError::Overtaken, None),
            (NextAction::Send(permit, item), Some((number, holder))) => {
                let in_flight = InFlight::new(Arc::clone(&queue), permit);
                // The caller has stopped waiting, so the message isn't sent.
                if item.is_abandoned() {
                    in_flight.cancel();
                    continue;
                }

                if queue.is_rejected_by(number) {
                    delay = RETRY_BACKOFF.next(delay);
                    retry_at = now + delay;
                }
                blocked = None;

                messenger.send_one(in_flight, &holder, item);
                sent += 1;
                if sent % YIELDS_AFTER == 0 {
                    tokio::task::yield_now().await;
                }
            }
            (NextAction::Wait | NextAction::Send(..), holder) => {
                let (due, in_flight) = queue.progress();
                if instance.is_some() && in_flight > 0 && blocked.is_none_or(|(_, known)| known != in_flight)
                {
                    blocked = Some((now, in_flight));
                }

                let longest = if holder.is_some() || queue.set.is_some() { CHECK_EVERY } else { SLEEP_MAX };
                let due = due.map(|due| now + clock.until(due).min(longest));
                let settled = blocked.map(|(since, _)| since + ORDER_WAIT_MAX);
                let wake_times = [due, settled, postponed_review, Some(retry_at)]
                    .into_iter()
                    .flatten()
                    .filter(|at| *at > now);
                let wake_at = wake_times.min().unwrap_or(now + longest).min(now + longest);

                tokio::select! {
                    biased;
                    () = queue.wait_for_wakeup() => {}
                    Some(()) = OptionFuture::from(shard_events.as_mut().map(NameWatch::changed)) => {}
                    _ = wakeups.changed() => {}
                    () = tokio::time::sleep_until(wake_at) => {}
                }
            }
        }
    }
}
