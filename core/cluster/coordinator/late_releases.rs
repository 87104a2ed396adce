//! Moves that were left out of a snapshot, because the primary did not release the partition in time.
//!
//! ```text
//!  late ─┬─ the release arrives ─▶ the snapshot that answers it makes the move
//!        └─ it doesn't ──────────▶ the leader plans again, after pauses that double
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Coordinator, PLANNING_PAUSE};
use crate::cluster::draft::{Draft, Handover};
use crate::cluster::snapshot::Snapshot;
use crate::ids::PartitionId;
use crate::time::Moment;

/// Longest pause between two attempts. Each attempt delays joins, so attempts become rarer.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The moves that were left out of the last draft.
#[derive(Debug, Default)]
pub(super) struct LateReleases {
    moves: BTreeMap<PartitionId, Handover>,
    pause: Duration,
    retry_at: Option<Moment>,
    /// True if they were made for the sake of balance.
    balances: bool,
}

impl LateReleases {
    /// The wait for a draft's releases has ended without those of `late`.
    pub(super) fn record(&mut self, now: Moment, late: &[Handover], balances: bool) {
        if late.is_empty() {
            return;
        }
        let is_repeated = late.iter().any(|handover| self.moves.get(&handover.partition) == Some(handover));
        self.pause = if is_repeated { (self.pause * 2).min(RETRY_PAUSE_MAX) } else { PLANNING_PAUSE };
        self.moves = late.iter().map(|handover| (handover.partition, handover.clone())).collect();
        (self.retry_at, self.balances) = (Some(now + self.pause), balances);
    }

    /// Time of the next attempt.
    pub(super) const fn due_at(&self) -> Option<Moment> {
        self.retry_at
    }
}

impl Coordinator {
    /// Plans again if an attempt is due.
    pub(super) fn retry_late_releases(&mut self, now: Moment) {
        if self.late_releases.retry_at.take_if(|at| *at <= now).is_some() {
            self.follow_up.repeat(now, self.late_releases.balances);
        }
    }

    /// Adds the moves whose releases have arrived since. Without this, a primary that always needs too long would get its
    /// partition back each time.
    pub(super) fn add_late_moves(&self, draft: &mut Draft, snapshot: &Snapshot) {
        for partition in self.released_partitions(snapshot) {
            let late = self.late_releases.moves.get(&partition);
            if let Some(Handover { to: Some(to), epoch, .. }) = late
                && snapshot.epoch_of(partition) == Some(*epoch)
            {
                draft.prefer_primary(snapshot, partition, to);
            }
        }
    }
}
