//! Durations of promotions on this node: from the snapshot that names it primary until the partition's workers serve.
//!
//! ```text
//!  snapshot names this boot ─▶ sealed ─▶ best log is here ─▶ open ─▶ workers have their state and start ─▶ serving
//!             └──────────────────────────────── measured duration ────────────────────────────────────────────┘
//! ```
//!
//! The duration excludes the time until the cluster noticed that a primary was gone. Only the leader could measure
//! that.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, NodeBoot};

use crate::histogram::{BUCKETS, Histogram, HistogramCounts};

/// Upper bounds of the histogram's buckets, in microseconds. One more bucket counts longer promotions.
pub static BUCKET_BOUNDS_US: [u64; BUCKETS] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000, 30_000_000,
];

/// Histogram of the promotions on this node since it started, planned moves included. Cheap to clone; all clones share
/// the counts.
#[derive(Clone, Debug)]
pub struct Promotions(Arc<Histogram>);

impl Default for Promotions {
    fn default() -> Self {
        Self(Arc::new(Histogram::new(&BUCKET_BOUNDS_US)))
    }
}

impl Promotions {
    /// Returns whether the primary of this epoch takes over from a previous one. A partition's first epoch has no
    /// predecessor.
    pub fn is_promotion(epoch: Epoch) -> bool {
        epoch > Epoch::ZERO.next()
    }

    /// Logs the partitions of which a snapshot makes this node primary, and the reason for each. `before` is the snapshot
    /// that it replaces.
    pub fn log_promotions(me: &NodeBoot, before: Option<&Snapshot>, after: &Snapshot) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }

        for (partition, assignment) in after.partitions() {
            let epoch = assignment.epoch;
            let previous = before.and_then(|before| before.assignment(partition));
            let is_new = previous.is_none_or(|previous| previous.epoch != epoch);
            if !is_new || !Self::is_promotion(epoch) || after.primary(assignment).map(Member::id) != Some(me)
            {
                continue;
            }

            let old =
                before.zip(previous).and_then(|(before, previous)| before.primary(previous)).map(Member::id);
            let reason = match old {
                // This node has just joined, or the partition had no primary.
                None => "no former primary is known",
                Some(old) => reason_for_promotion(old, after),
            };
            let old = old.map(tracing::field::display);
            tracing::debug!(
                %partition, %epoch, version = %after.version, former = old, reason,
                "replica promoted to primary"
            );
        }
    }

    /// Records that a partition is served here, `duration` after the snapshot that named this node.
    pub fn record(&self, duration: Duration) {
        self.0.record(duration);
    }

    /// Counts so far, by the buckets of [`BUCKET_BOUNDS_US`].
    pub fn read(&self) -> HistogramCounts {
        self.0.read()
    }
}

/// Returns why a partition has a new primary, based on the state of the previous primary.
fn reason_for_promotion(previous: &NodeBoot, after: &Snapshot) -> &'static str {
    match after.member(previous.node.as_str()) {
        None => "the former primary left",
        Some(member) if member.id() != previous => "the former primary restarted",
        Some(member) => match member.status {
            Status::Up if after.is_silent(member) => "the former primary is silent",
            Status::Up => "rebalance",
            Status::Leaving => "the former primary is being drained",
            Status::Away => "the former primary stopped",
            Status::Lost => "the former primary is lost",
        },
    }
}
