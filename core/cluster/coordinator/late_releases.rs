//! Moves that were left out of a snapshot, because the primary did not release the partition in time.
//!
//! ```text
//!  late ─┬─ the release arrives ─▶ the snapshot that answers it makes the move
//!        └─ it doesn't ──────────▶ the leader plans again, after pauses that double
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::follow_up::RebalanceFollowUp;
use super::{Coordinator, PLANNING_PAUSE, PendingDraft};
use crate::backoff::Backoff;
use crate::cluster::draft::{Draft, Handover};
use crate::cluster::snapshot::Snapshot;
use crate::ids::PartitionId;
use crate::time::Moment;

/// If no further release arrives for this long, the remaining partitions are busy.
const RELEASES_GAP: Duration = Duration::from_millis(50);
/// Pause between two attempts. Each attempt delays joins, so attempts become rarer.
const RETRY_PAUSE: Backoff = Backoff::new(PLANNING_PAUSE, Duration::from_secs(60));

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
        self.pause = if is_repeated { RETRY_PAUSE.next(self.pause) } else { RETRY_PAUSE.first };
        self.moves = late.iter().map(|handover| (handover.partition, handover.clone())).collect();
        self.retry_at = Some(now + self.pause);
        self.balances = balances;
    }

    /// Time of the next attempt.
    pub(super) const fn due_at(&self) -> Option<Moment> {
        self.retry_at
    }

    /// Makes the next attempt due if all late partitions have a new epoch. Returns whether it did.
    fn end_pause_if_arrived(&mut self, now: Moment, snapshot: &Snapshot) -> bool {
        let have_arrived = self.retry_at.is_some()
            && self.moves.values().all(|late| snapshot.epoch_of(late.partition) != Some(late.epoch));
        if have_arrived {
            self.retry_at = Some(now);
        }
        have_arrived
    }

    fn repeat_if_due(&mut self, now: Moment, follow_up: &mut RebalanceFollowUp) {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            follow_up.repeat(now, self.balances);
        }
    }

    /// Adds the moves whose releases have arrived since. Without this, a primary that always needs too long would get its
    /// partition back each time.
    pub(super) fn add_moves(&self, draft: &mut Draft, snapshot: &Snapshot, released: BTreeSet<PartitionId>) {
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

impl Coordinator {
    /// Returns the part of a waiting draft that is possible now, once its releases have stopped arriving. No node serves a
    /// released partition, and the handler of a busy one may be calling it. `awaited` releases were missing at the last call.
    pub(super) fn interim_draft(
        &self,
        now: Moment,
        snapshot: &Snapshot,
        pending: &mut PendingDraft,
        awaited: usize,
    ) -> Option<Draft> {
        if pending.unreleased.len() < awaited {
            pending.interim_at = Some(now + RELEASES_GAP);
        }
        pending.interim_at.take_if(|at| *at <= now)?;
        // A new mode begins in all partitions or in none.
        if !pending.draft.renewed_groups.is_empty() || self.released_partitions(snapshot).is_empty() {
            return None;
        }
        self.promote(&mut pending.draft, snapshot, |_| true);
        let mut draft = pending.draft.clone();
        pending.unreleased.iter().for_each(|handover| draft.keep_partition(snapshot, handover.partition));
        self.still_serving(now, draft.handovers(snapshot)).is_empty().then_some(draft)
    }

    /// Plans again if an attempt is due.
    pub(super) fn retry_late_releases(&mut self, now: Moment) {
        if self.control.snapshot.as_ref().is_some_and(|it| self.late_releases.end_pause_if_arrived(now, it)) {
            // All have arrived, so the next join or departure need not wait.
            self.planning_paused_until = now;
        }
        self.late_releases.repeat_if_due(now, &mut self.follow_up);
    }
}
