//! Tries a single optional move first. The other optional moves follow once that partition's workers have started on
//! their new node.
//!
//! ```text
//!  a draft has optional moves ─▶ only the first stays in it ─┬─ its workers start ─▶ the next draft has all moves
//!                                                            ├─ it is busy ────────▶ twice as many are tried
//!                                                            └─ they fail ─────────▶ `fitness` keeps the others in place
//! ```
//!
//! A worker's start may depend on a database that running workers don't need, so a rebalance could take down workers
//! that run well. Only a primary may start a worker, so only a move can show whether starts succeed.

use std::time::Duration;

use super::follow_up::RebalanceFollowUp;
use super::late_releases::LateReleases;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::coordinator::PLANNING_PAUSE;
use crate::cluster::placement::draft::{Draft, Handover};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::Version;
use crate::mark;
use crate::time::MonotonicTime;

/// Time after which another partition is tried, because the first one may be lost. It exceeds the pause after a late
/// release.
const STARTS_WITHIN: Duration = Duration::from_secs(120);

/// State of the optional moves.
#[derive(Debug, Default)]
pub(crate) enum FirstMove {
    #[default]
    None,
    /// Further moves wait until the workers of a partition have started.
    Goes {
        moves: Vec<Handover>,
        /// The snapshot before these moves.
        after: Version,
        since: MonotonicTime,
        holds_others: bool,
    },
    /// The first partition's workers have started, so the other moves may follow.
    HasStarted,
}

impl FirstMove {
    /// Removes from a draft the optional moves that may not begin yet.
    pub(crate) fn hold_back(
        &mut self,
        now: MonotonicTime,
        draft: &mut Draft,
        mut optional: Vec<Handover>,
        snapshot: &Snapshot,
        late_releases: &LateReleases,
    ) {
        optional.retain(|it| {
            let next = it.to.as_ref().and_then(|name| draft.member(name.as_str()));
            next.is_some_and(|next| next.info.shows(Mark::StartsCanFail))
        });

        let has_moved = |it: &Handover| snapshot.epoch_of(it.partition) != Some(it.epoch);
        let mut begun = now;
        let first_len = match self {
            Self::Goes { moves, holds_others, .. } if moves.iter().any(has_moved) => {
                *holds_others |= !optional.is_empty();
                0
            }
            Self::Goes { moves, since, .. } => {
                if now >= *since + PLANNING_PAUSE && moves.iter().all(|it| late_releases.contains(it)) {
                    2 * moves.len()
                } else {
                    begun = *since;
                    moves.len()
                }
            }
            Self::None => 1,
            Self::HasStarted => {
                *self = Self::None;
                return;
            }
        };

        let others = optional.split_off(first_len.min(optional.len()));
        for other in &others {
            mark!("coordinator: an optional move waits for the first one");
            draft.keep_primary(snapshot, other.partition);
        }
        if first_len == 0 {
            return;
        }

        *self = if optional.is_empty() {
            Self::None
        } else {
            Self::Goes {
                moves: optional,
                after: snapshot.version,
                since: begun,
                holds_others: !others.is_empty(),
            }
        };
    }

    /// All workers of a partition are running. They were started under the snapshot with this version.
    pub(crate) fn handle_started(
        &mut self,
        now: MonotonicTime,
        version: Version,
        follow_up: &mut RebalanceFollowUp,
    ) {
        if matches!(self, Self::Goes { after, .. } if *after < version) {
            self.end(now, Self::HasStarted, follow_up);
        }
    }

    /// Lets another partition go first if the first move has had no result in time.
    pub(crate) fn advance(&mut self, now: MonotonicTime, follow_up: &mut RebalanceFollowUp) {
        if self.due_at().is_some_and(|at| at <= now) {
            self.end(now, Self::None, follow_up);
        }
    }

    fn end(&mut self, now: MonotonicTime, next: Self, follow_up: &mut RebalanceFollowUp) {
        if self.holds_others() {
            *self = next;
            follow_up.repeat(now, false);
        } else {
            // This successful start proves nothing for a later rebalance.
            *self = Self::None;
        }
    }

    /// Returns whether moves were postponed, and are still to be made.
    pub(crate) const fn holds_others(&self) -> bool {
        matches!(self, Self::Goes { holds_others: true, .. } | Self::HasStarted)
    }

    /// Returns whether the postponed moves are about to follow, because the first partition is not known to be busy.
    pub(crate) fn is_progressing(&self, snapshot: &Snapshot, late_releases: &LateReleases) -> bool {
        let is_busy =
            |it: &Handover| late_releases.contains(it) && snapshot.epoch_of(it.partition) == Some(it.epoch);
        self.holds_others() && !matches!(self, Self::Goes { moves, .. } if moves.iter().all(is_busy))
    }

    pub(crate) fn due_at(&self) -> Option<MonotonicTime> {
        match self {
            Self::Goes { since, .. } => Some(*since + STARTS_WITHIN),
            Self::None | Self::HasStarted => None,
        }
    }
}
