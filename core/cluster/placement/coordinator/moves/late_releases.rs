//! Moves that were left out of a snapshot, because the primary did not release the partition in time.
//!
//! ```text
//!  late ─┬─ the release arrives ─▶ the snapshot that answers it makes the move
//!        └─ it doesn't ──────────▶ the leader plans again, after pauses that double
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use super::follow_up::RebalanceFollowUp;
use crate::SortedMap;
use crate::backoff::Backoff;
use crate::cluster::placement::coordinator::PLANNING_PAUSE;
use crate::cluster::placement::draft::{Draft, Handover};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::PartitionId;
use crate::time::MonotonicTime;

/// Pause between two attempts. Each attempt delays joins, so attempts become rarer.
const RETRY_PAUSE: Backoff = Backoff::new(PLANNING_PAUSE, Duration::from_secs(60));

/// The moves that were left out of the last draft.
#[derive(Debug, Default)]
pub(crate) struct LateReleases {
    moves: SortedMap<PartitionId, Handover>,
    pause: Duration,
    retry_at: Option<MonotonicTime>,
    /// True if the moves were planned for balance.
    balances: bool,
    /// True if the primaries may postpone the moves.
    are_optional: bool,
}

impl LateReleases {
    /// Records that the wait for a draft's releases is over, and that the releases in `late` are missing.
    pub(crate) fn record(
        &mut self,
        now: MonotonicTime,
        late: &[Handover],
        balances: bool,
        are_optional: bool,
    ) {
        if late.is_empty() {
            return;
        }
        let is_repeated = late.iter().any(|handover| self.contains(handover));
        // Unrelated drafts also retry the optional moves between two attempts. That doesn't lengthen the pause.
        let is_between_attempts = is_repeated && are_optional && self.retry_at.is_some();
        if !is_between_attempts {
            self.pause = if is_repeated { RETRY_PAUSE.next(self.pause) } else { RETRY_PAUSE.first };
            self.retry_at = Some(now + self.pause);
        }

        self.moves = late.iter().map(|handover| (handover.partition, handover.clone())).collect();
        self.balances = balances;
        self.are_optional = are_optional;
    }

    /// Returns whether optional moves have missed only their first attempt. Their partitions may just be slow to stop.
    pub(crate) fn awaits_second_attempt(&self) -> bool {
        self.are_optional && self.retry_at.is_some() && self.pause == RETRY_PAUSE.first
    }

    /// Returns whether this move was left out of the last draft.
    pub(crate) fn contains(&self, handover: &Handover) -> bool {
        self.moves.get(&handover.partition) == Some(handover)
    }

    /// Returns whether a release has been late so often that the pause no longer grows.
    pub(crate) fn is_lasting(&self) -> bool {
        self.pause >= RETRY_PAUSE.longest
    }

    /// Time of the next attempt.
    pub(crate) const fn due_at(&self) -> Option<MonotonicTime> {
        self.retry_at
    }

    /// Makes the next attempt due if all late partitions have a new epoch. Returns whether it did.
    pub(crate) fn end_pause_if_arrived(&mut self, now: MonotonicTime, snapshot: &Snapshot) -> bool {
        let have_arrived = self.retry_at.is_some()
            && self.moves.values().all(|late| snapshot.epoch_of(late.partition) != Some(late.epoch));
        if have_arrived {
            self.retry_at = Some(now);
        }
        have_arrived
    }

    pub(crate) fn repeat_if_due(&mut self, now: MonotonicTime, follow_up: &mut RebalanceFollowUp) {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            follow_up.repeat(now, self.balances);
        }
    }

    /// Adds the moves whose releases have arrived late. Without this, a primary that always takes too long would get
    /// its partition back each time.
    pub(crate) fn add_moves(&self, draft: &mut Draft, snapshot: &Snapshot, released: BTreeSet<PartitionId>) {
        for partition in released {
            let late = self.moves.get(&partition);
            if let Some(Handover { to: Some(to), epoch, .. }) = late
                && snapshot.epoch_of(partition) == Some(*epoch)
            {
                draft.prefer_primary(snapshot, partition, to);
            }
        }
    }
}
