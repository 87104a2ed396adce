//! Counts a primary's uncommitted entries against the node's budget for queues. They pile up while other replicas stall, also
//! after their callers have given up.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::overload::queue_budget::{PAGE, QueueBudget};

/// An entry is in memory this many times: in the log, decoded for the state, and in the buffers for the disk and the peers.
const COPIES: usize = 3;

/// The bytes of one primary's uncommitted entries.
pub(super) struct UncommittedBytes {
    budget: Arc<QueueBudget>,
    /// Runs of entries, each with its last sequence and its bytes. Only the last run can have less than a page.
    runs: VecDeque<(u64, usize)>,
    total: usize,
}

impl UncommittedBytes {
    pub(super) const fn new(budget: Arc<QueueBudget>) -> Self {
        Self { budget, runs: VecDeque::new(), total: 0 }
    }

    /// Returns whether the node has capacity for another entry.
    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        self.budget.admits_entry(self.total)
    }

    #[inline]
    pub(super) fn handle_appended(&mut self, sequence: u64, len: usize) {
        let size = COPIES * len;
        match self.runs.back_mut() {
            Some((last, bytes)) if *bytes < PAGE => {
                *last = sequence;
                *bytes += size;
            }
            _ => self.runs.push_back((sequence, size)),
        }
        self.set_total(self.total + size);
    }

    #[inline]
    pub(super) fn handle_committed(&mut self, commit_index: u64) {
        while let Some((_, bytes)) = self.runs.pop_front_if(|(last, _)| *last <= commit_index) {
            self.set_total(self.total - bytes);
        }
    }

    fn set_total(&mut self, total: usize) {
        self.budget.record(self.total, total);
        self.total = total;
    }
}

impl Drop for UncommittedBytes {
    fn drop(&mut self) {
        self.set_total(0);
    }
}
