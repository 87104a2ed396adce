//! Decides whether this node has room for more replicated data: for a new replica, for log entries, and for the files of
//! tables.
//!
//! A task measures disk and memory periodically, and passes the result to [`CapacityGuard::handle_usage`]. All decisions
//! use that last measurement, so none of them does I/O.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::Notify;
use tumen_core::cluster::replication::capacity::{Budget, Level, Resource};
use tumen_core::ids::GroupId;
use tumen_core::partitions::replication::wire::Request;
use tumen_core::storage::MemoryBudget;

use crate::overload::capacity::{Usage, WriteGate};

/// Bounds of the write buffer of a table that this node receives from another replica, in bytes.
const BUFFER_LEN_MIN: u64 = 256 << 10;
const BUFFER_LEN_MAX: u64 = 16 << 20;

/// The free capacity of this node's disk and memory.
pub(crate) struct CapacityGuard {
    budget: MemoryBudget,
    usage: ArcSwap<Usage>,
    /// Notified when a measurement shows too little capacity.
    shortage: Notify,
    write_gate: WriteGate,
}

impl CapacityGuard {
    pub(super) fn new(budget: MemoryBudget) -> Self {
        Self { budget, usage: ArcSwap::default(), shortage: Notify::new(), write_gate: WriteGate::default() }
    }

    pub(super) const fn budget(&self) -> MemoryBudget {
        self.budget
    }

    pub(super) fn usage(&self) -> Arc<Usage> {
        self.usage.load_full()
    }

    pub(crate) const fn write_gate(&self) -> &WriteGate {
        &self.write_gate
    }

    /// Records a measurement.
    pub(super) fn handle_usage(&self, usage: Usage) {
        let is_short = usage.budgets.iter().any(|it| it.are_logs_too_long || it.level > Level::Enough);
        // The task that wakes must find this measurement.
        self.usage.store(Arc::new(usage));
        if is_short {
            self.shortage.notify_one();
        }
    }

    pub(super) async fn wait_for_shortage(&self) {
        self.shortage.notified().await;
    }

    /// Returns whether the node is full, and so accepts no replica that it doesn't have yet.
    pub(super) fn is_full(&self) -> bool {
        self.usage.load().budgets.iter().any(|budget| budget.level == Level::Full)
    }

    /// Returns whether this replica must reject a request's entries for now, because checkpoints are behind or the node is
    /// full. Entries of the name directories are always accepted.
    pub(super) fn lacks_capacity_for(&self, request: &Request<Bytes>) -> bool {
        let Request::Append { fence, entries, in_sync_store_id, .. } = request else { return false };
        // A primary slows down only for the replicas that count for its quorums. Any other replica must protect itself.
        let would_overflow = || in_sync_store_id.is_none() && !self.has_capacity_for_copy();
        !entries.is_empty()
            && fence.partition.group == GroupId::Users
            && (self.write_gate.is_critical() || would_overflow())
    }

    /// The sizes at which a table that is only in memory moves to files, in bytes. A smaller table isn't worth files, and a
    /// larger one wouldn't fit on the disk.
    pub(super) fn lens_for_first_files(&self, replica_count: usize) -> RangeInclusive<u64> {
        self.budget.small_table_len(replica_count)..=self.capacity_for_files()
    }

    /// Returns whether the transfer of a table may continue. It may continue on a node that rejects writes,
    /// because the new table can replace a larger one. It leaves only 1/32 of the limit, and at most 32 MiB.
    pub(super) fn has_capacity_for_copy(&self) -> bool {
        self.usage
            .load()
            .budgets
            .iter()
            .all(|budget| budget.capacity_for_files() > budget.limit.min(1 << 30) / 32)
    }

    /// Number of bytes that new files may take without endangering the journal.
    pub(super) fn capacity_for_files(&self) -> u64 {
        let usage = self.usage.load();
        let on_disk = usage.budgets.iter().find(|budget| budget.resource == Resource::Disk);
        on_disk.map_or(u64::MAX, Budget::capacity_for_files)
    }

    /// Returns whether the disk is almost full, or full.
    pub(super) fn is_disk_short(&self) -> bool {
        self.usage()
            .budgets
            .iter()
            .any(|budget| budget.resource == Resource::Disk && budget.level > Level::Enough)
    }

    /// Memory in bytes at which the rows from another replica are written to files.
    pub(super) fn arriving_buffer_len(&self) -> usize {
        (self.budget.unsaved() / 8).clamp(BUFFER_LEN_MIN, BUFFER_LEN_MAX) as usize
    }
}
