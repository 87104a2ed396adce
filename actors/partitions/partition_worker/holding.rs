//! Buffers the messages for a worker that has no running instance. They wait in order while a start may still succeed.
//! If none does, their callers get the reason instead of a timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::partitions::reject_reason::{NOT_RUNNING, RejectReason};
use tumen_core::partitions::request::CallError;

use super::{PartitionWorker, PartitionWorkerState};
use crate::calls::delivery::Delivery;
use crate::calls::request_counters::BatchCounters;

/// Once starts have been failing for this long, messages no longer wait. By then, the partition would have moved to a
/// node where starts succeed.
const REJECT_AFTER: Duration = Duration::from_secs(4);
/// Interval at which the deadlines of waiting messages are checked.
const REVIEW_EVERY: Duration = Duration::from_millis(50);

impl PartitionWorker {
    pub(super) fn hold(&self, state: &mut PartitionWorkerState, mut batch: Vec<Delivery>) {
        // Handle session requests right away, because the client sessions belong to all kinds in the partition.
        let about_sessions = batch.extract_if(.., |delivery| delivery.is_session_request()).collect();
        self.respond_without_instance(state, about_sessions);
        if state.held.is_empty() {
            state.review_at = Instant::now() + REVIEW_EVERY;
        }
        state.held.append(&mut batch);
    }

    /// Responds to the messages that should not wait any longer.
    pub(super) fn review_held(&self, state: &mut PartitionWorkerState) {
        let is_lasting =
            state.failures.starts_fail_since.is_some_and(|since| since.elapsed() >= REJECT_AFTER);
        if is_lasting || self.stop_signal.is_stopping() {
            return self.return_held(state);
        }
        if state.held.is_empty() {
            return;
        }
        let now = Instant::now();
        if now >= state.review_at {
            state.review_at = now + REVIEW_EVERY;
            // Respond a little early, because the response needs time to reach the caller.
            let soon = now + 3 * REVIEW_EVERY;
            let due = state.held.extract_if(.., |delivery| delivery.deadline <= soon).collect::<Vec<_>>();
            if !due.is_empty() && self.lease_guard.is_open() {
                self.report_delay(state);
            }
            self.respond_without_instance(state, due);
        }
        state.alarm.set(Some(state.review_at));
    }

    /// Responds to all waiting messages.
    pub(super) fn return_held(&self, state: &mut PartitionWorkerState) {
        let held = std::mem::take(&mut state.held);
        self.respond_without_instance(state, held);
    }

    fn respond_without_instance(&self, state: &PartitionWorkerState, batch: Vec<Delivery>) {
        self.waiting.fetch_sub(batch.len(), Ordering::Relaxed);
        if batch.is_empty() {
            return;
        }
        let Some(slot) = &state.slot else { return };

        let mut counters = BatchCounters::accept(Arc::clone(slot.counters()), batch.len());
        let now = self.lease_guard.now();
        let rejection = format!(
            "{NOT_RUNNING}: {} on {}: {}; nothing changed; it is started again, retry later",
            state.label,
            state.info.node,
            state.failures.last.as_deref().unwrap_or("its start has not returned yet"),
        );

        for mut delivery in batch {
            delivery.count_with(counters.detach_request());
            // A state that is rejected permanently would never be merged, so let its sender retry.
            let may_retry = self.stop_signal.is_stopping() || delivery.message == self.merge_message;
            match (
                slot.admit(&self.lease_guard, &delivery, Instant::now() >= delivery.deadline, now),
                &state.log,
            ) {
                (Err(reason), _) => delivery.reply(Err(reason)),
                (Ok(()), _) if may_retry => delivery.reply(Err(CallError::NotReady)),
                (Ok(()), Some(log)) if delivery.is_session_request() => log.handle_session_request(delivery),
                // A retry of a call that was already carried out gets the stored reply.
                (Ok(()), Some(log)) => {
                    let begun = log.begin_request(now, Some(&mut delivery)).map(drop);
                    match begun {
                        Ok(()) => delivery.reply(Err(RejectReason::NotRunning.error(rejection.clone()))),
                        Err(outcome) => delivery.send_outcome(outcome),
                    }
                }
                (Ok(()), None) => delivery.reply(Err(RejectReason::NotRunning.error(rejection.clone()))),
            }
        }
    }
}
