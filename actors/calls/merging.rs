//! When two clusters merge, a kind of worker may have a state in each. The two states are merged into one in the
//! surviving cluster. This file has the message that requests a merge, and the counters for the results.
//!
//! ```text
//!  replica here ─ left its cluster ─▶ Replication::export_states ─▶ Router::transfer_states ─▶ next cluster's primary
//!                                                                     ▲ not yet: tried again  │ changes_to_merge
//!                                                                     └───────────────────────┤ apply_change
//!                                             its log ─▶ every replica there holds the union ◀┘
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tumen_core::partitions::request::MessageId;

/// Name of the message that tells a worker to merge a state. No worker may register a handler for this name, and the
/// node never forwards such a message from outside.
pub const NAME: &str = "tumen.merge";

/// The message's type id.
pub fn message_id() -> MessageId {
    MessageId::of(NAME)
}

/// Counts of merged states on this node since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MergeCounts {
    /// States that this node sent and that a primary merged.
    pub transferred: u64,
    /// States that this node sent and that can never be merged. Each is logged as an error.
    pub rejected: u64,
    /// States that primaries on this node received and merged.
    pub merged: u64,
    /// Number of changes that these merges made.
    pub changes: u64,
    /// States that primaries on this node received and dropped, because they are unreadable or the worker's own code
    /// panicked. Each is logged as an error.
    pub dropped: u64,
}

/// Counters behind [`MergeCounts`]. Cheap to clone; all clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct MergeCounters(Arc<AtomicCounts>);

#[derive(Debug, Default)]
struct AtomicCounts {
    transferred: AtomicU64,
    rejected: AtomicU64,
    merged: AtomicU64,
    changes: AtomicU64,
    dropped: AtomicU64,
}

impl MergeCounters {
    pub(crate) fn record_transfer(&self, is_merged: bool) {
        let count = if is_merged { &self.0.transferred } else { &self.0.rejected };
        count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_merged(&self, changes: u64) {
        self.0.merged.fetch_add(1, Ordering::Relaxed);
        self.0.changes.fetch_add(changes, Ordering::Relaxed);
    }

    pub(crate) fn record_dropped(&self) {
        self.0.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts so far.
    pub fn read(&self) -> MergeCounts {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let AtomicCounts { transferred, rejected, merged, changes, dropped } = &*self.0;
        MergeCounts {
            transferred: read(transferred),
            rejected: read(rejected),
            merged: read(merged),
            changes: read(changes),
            dropped: read(dropped),
        }
    }
}
