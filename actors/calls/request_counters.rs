//! Request counters for each partition on this node, updated as requests complete.
//!
//! ```text
//!  batch ─ accepted ─▶ open ─┬─ answered immediately ─▶ counted by the batch, all together
//!                            └─ waits for the log ─▶ counted by the delivery, when it is answered
//! ```
//!
//! [`tumen_core::partitions::request_stats`] defines the counts. Workers count without locks, and once for many messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dashmap::DashMap;
use parking_lot::Mutex;
use tumen_core::ids::{Epoch, PartitionId};
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::request_stats::{Account, Counts, RequestOutcome, RequestStats};
use tumen_core::sorting::SharedSort;

/// Request counts of all partitions that this node has served since it started. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RequestCounters {
    by_partition: Arc<DashMap<PartitionId, Arc<PartitionCounters>>>,
}

/// Request counts of one partition.
#[derive(Debug, Default)]
pub struct PartitionCounters {
    sent: AtomicU64,
    ended: [AtomicU64; RequestOutcome::COUNT],
    unknown: AtomicU64,
    account: Mutex<Account>,
}

impl RequestCounters {
    /// The counts of a partition, created if there are none.
    pub fn of_partition(&self, partition: PartitionId) -> Arc<PartitionCounters> {
        Arc::clone(&self.by_partition.entry(partition).or_default())
    }

    /// Copies the counts of all partitions.
    pub fn stats(&self) -> RequestStats {
        let mut stats = RequestStats::default();
        for counters in self.by_partition.iter() {
            *stats.account_mut(*counters.key()) = counters.account();
        }
        stats
    }

    /// Request counts of each partition so far, sorted by partition.
    pub fn counts(&self) -> Vec<(PartitionId, Counts)> {
        let mut counts: Vec<_> =
            self.by_partition.iter().map(|counters| (*counters.key(), counters.counts())).collect();
        counts.shared_sort_by_key(|(partition, _)| *partition);
        counts
    }
}

impl PartitionCounters {
    /// Counts the outcome of a request that was accepted earlier.
    pub fn record_ended(&self, outcome: RequestOutcome) {
        // `Release`: a reader that sees the end also sees that the request was accepted. Otherwise it could count more
        // endings than requests and report a violation.
        self.ended[outcome.index()].fetch_add(1, Ordering::Release);
    }

    /// Counts an accepted request whose holder was dropped, so that its outcome is unknown.
    pub fn record_lost(&self) {
        self.unknown.fetch_add(1, Ordering::Relaxed);
        self.record_ended(RequestOutcome::Expired);
    }

    /// Number of requests so far, and their outcomes.
    pub fn counts(&self) -> Counts {
        let ended = self.ended.each_ref().map(|count| count.load(Ordering::Acquire));
        Counts::counted(self.sent.load(Ordering::Relaxed), ended, self.unknown.load(Ordering::Relaxed))
    }

    /// Records that the partition starts to move away from this node.
    pub fn handle_handover_begun(&self, from: Epoch) {
        self.with_account(|account| account.handle_handover_begun(from));
    }

    /// Records that the partition has moved away.
    pub fn handle_handover_ended(&self) {
        self.with_account(|account| account.handle_handover_ended(None));
    }

    fn account(&self) -> Account {
        self.with_account(|account| account.clone())
    }

    fn with_account<T>(&self, act: impl FnOnce(&mut Account) -> T) -> T {
        let mut account = self.account.lock();
        account.observe(self.counts());
        act(&mut account)
    }
}

/// Counts the messages that a worker took as one batch. When this is dropped, a message whose handler has started
/// counts as lost, and the other open messages count as never handled.
#[derive(Debug)]
pub struct BatchCounters {
    counters: Arc<PartitionCounters>,
    open: u64,
    /// Number of messages that were added after the start.
    added: u64,
    ended: [u64; RequestOutcome::COUNT],
    is_handling: bool,
}

impl BatchCounters {
    /// Starts a batch of `count` messages.
    pub fn accept(counters: Arc<PartitionCounters>, count: usize) -> Self {
        counters.sent.fetch_add(count as u64, Ordering::Relaxed);
        Self { counters, open: count as u64, added: 0, ended: [0; RequestOutcome::COUNT], is_handling: false }
    }

    /// Adds one message to the batch.
    pub(crate) fn accept_one(&mut self) {
        self.added += 1;
        self.open += 1;
    }

    /// Adds `count` casts that have already succeeded.
    #[inline]
    pub(crate) const fn record_answered_in_run(&mut self, count: u32) {
        self.added += count as u64;
        self.ended[RequestOutcome::Answered.index()] += count as u64;
    }

    /// Records that the handler of a message has started.
    pub const fn record_started(&mut self) {
        self.is_handling = true;
    }

    /// Records the outcome of a message.
    pub const fn record_ended(&mut self, outcome: RequestOutcome) {
        self.is_handling = false;
        self.open = self.open.saturating_sub(1);
        self.ended[outcome.index()] += 1;
    }

    /// Removes one message from the batch. The caller must record the message's outcome in the returned counters.
    pub fn detach_request(&mut self) -> Arc<PartitionCounters> {
        self.open = self.open.saturating_sub(1);
        Arc::clone(&self.counters)
    }
}

impl Drop for BatchCounters {
    fn drop(&mut self) {
        if self.added > 0 {
            self.counters.sent.fetch_add(self.added, Ordering::Relaxed);
        }
        if self.open > 0 && self.is_handling {
            self.open -= 1;
            self.counters.record_lost();
        }
        self.ended[RequestOutcome::of_failure(&CallError::NotReady).index()] += self.open;
        for (total, count) in self.counters.ended.iter().zip(self.ended).filter(|(_, count)| *count > 0) {
            total.fetch_add(count, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_of_a_batch_ends_once() {
        let counters = RequestCounters::default();
        let partition = PartitionId::user(3);
        let mut batch = BatchCounters::accept(counters.of_partition(partition), 5);
        batch.record_started();
        batch.record_ended(RequestOutcome::Answered);
        let detached = batch.detach_request();
        let total = counters.stats().total();
        assert_eq!((total.sent(), total.open()), (5, 5), "counted when the batch ends");
        batch.record_started();
        drop(batch);
        let total = counters.stats().total();
        assert_eq!((total.answered(), total.expired(), total.unknown()), (1, 1, 1));
        assert_eq!((total.rejected_total(), total.open()), (2, 1), "two were not looked at");
        detached.record_ended(RequestOutcome::Expired);
        assert!(counters.stats().is_closed());

        let partition_counters = counters.of_partition(partition);
        partition_counters.handle_handover_begun(Epoch(2));
        let mut batch = BatchCounters::accept(Arc::clone(&partition_counters), 1);
        batch.record_ended(RequestOutcome::Answered);
        drop(batch);
        partition_counters.handle_handover_ended();
        let stats = counters.stats();
        let account = stats.account(partition).unwrap();
        assert!(account.handovers_total() == 1 && account.is_balanced(), "{account:?}");
    }
}
