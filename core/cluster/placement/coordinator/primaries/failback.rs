//! Failback: a node that has returned gets its share of the primaries again. A node that keeps failing has to wait for
//! a pause first.
//!
//! ```text
//!  lost ─▶ returns ─ first failure ──────────────────────────────▶ stable ─ stays up ─▶ its failures are forgotten
//!    ▲        └───── further ones ─▶ paused, twice as long each time ─▶┘
//!    └──────────────────────────────────┴──────────────────────────────┘
//! ```
//!
//! A paused node is a member like any other: it has a lease, and its replicas count. It becomes primary if no other replica
//! can. Every voter counts the failures in the snapshots that it applies, so the next leader continues a pause.

use std::time::Duration;

use crate::SortedMap;
use crate::cluster::health::PausedFailback;
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::coordinator::Now;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;
use crate::time::MonotonicTime;

/// Number of times that the pause doubles.
const DOUBLINGS_MAX: u32 = 5;
/// Time without a failure after which a node's failures are forgotten. If the node's pause is longer, the pause is used
/// instead.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Time after which the failures of a node that has not returned are forgotten.
const ABSENT_MAX: Duration = Duration::from_secs(600);

/// The recent failures of each node.
#[derive(Debug, Default)]
pub(crate) struct Failbacks {
    nodes: SortedMap<NodeName, Failures>,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    /// The pause after the most recent failure.
    pause: Duration,
    phase: Phase,
    phase_ends_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Absent,
    Paused,
    Stable,
}

impl Failures {
    fn enter(&mut self, now: MonotonicTime, phase: Phase) {
        let length = match phase {
            Phase::Absent => ABSENT_MAX,
            Phase::Paused => self.pause,
            Phase::Stable => self.pause.max(FORGOTTEN_AFTER),
        };
        self.phase = phase;
        self.phase_ends_at = now + length;
    }

    /// The snapshot that admits a node is made while the node is still absent.
    fn has_to_wait(&self) -> bool {
        !self.pause.is_zero() && self.phase != Phase::Stable
    }
}

impl Failbacks {
    /// Counts the members that are newly lost or silent, and begins the pauses of those that have returned.
    pub(crate) fn handle_snapshot(
        &mut self,
        now: Now,
        previous: &Snapshot,
        next: &Snapshot,
        first_pause: Duration,
    ) {
        // A voter that catches up applies old snapshots.
        let is_recent =
            Duration::from_millis(now.unix.0.saturating_sub(next.computed_at.0)) < FORGOTTEN_AFTER;
        // Without replicated state a silent member keeps its partitions, and a pause would take them away.
        let has_failed = |it: &Member| {
            it.status == Status::Lost || (next.users().spec.replicated && it.presence() == Presence::Silent)
        };
        let serves = |it: &Member| it.status.may_serve() && !has_failed(it);

        for member in &next.members {
            let served = || previous.member(member.name().as_str()).is_some_and(serves);
            if has_failed(member) && is_recent && served() {
                let before = self.nodes.get(member.name()).map_or(0, |failures| failures.count);
                let factor = before.checked_sub(1).map_or(0, |doublings| 1 << doublings.min(DOUBLINGS_MAX));
                let count = before.saturating_add(1);
                let delay = first_pause * factor;
                let failures = Failures {
                    count,
                    pause: delay,
                    phase: Phase::Absent,
                    phase_ends_at: now.moment + ABSENT_MAX,
                };
                self.nodes.insert(member.name().clone(), failures);
            } else if let Some(failures) = self.nodes.get_mut(member.name())
                && failures.phase == Phase::Absent
                && serves(member)
            {
                failures
                    .enter(now.moment, if failures.has_to_wait() { Phase::Paused } else { Phase::Stable });
            }
        }
    }

    /// Advances the nodes whose current phase has expired. Returns true if a pause has expired.
    pub(crate) fn advance(&mut self, now: MonotonicTime) -> bool {
        let mut has_pause_ended = false;
        self.nodes.retain(|_, failures| {
            if failures.phase == Phase::Paused && failures.phase_ends_at <= now {
                failures.enter(failures.phase_ends_at, Phase::Stable);
                has_pause_ended = true;
            }
            now < failures.phase_ends_at
        });
        has_pause_ended
    }

    /// Cancels all pauses, on an operator's request.
    pub(crate) fn end_pauses(&mut self, now: MonotonicTime) {
        for failures in self.nodes.values_mut().filter(|failures| failures.phase == Phase::Paused) {
            failures.enter(now, Phase::Stable);
        }
    }

    /// Times at which the pauses end.
    pub(crate) fn due_at(&self) -> impl Iterator<Item = MonotonicTime> {
        self.paused().map(|(_, failures)| failures.phase_ends_at)
    }

    /// Selects the members that should not become primary. None is selected if no other member could lead.
    pub(crate) fn waiting_filter(&self, members: &[Member]) -> impl Fn(&Member) -> bool + use<'_> {
        let waits = move |member: &Member| self.nodes.get(member.name()).is_some_and(Failures::has_to_wait);
        let any_other = members.iter().any(|it| {
            it.status.may_lead() && it.info.weight > 0 && it.presence() != Presence::Silent && !waits(it)
        });
        move |member: &Member| any_other && waits(member)
    }

    fn paused(&self) -> impl Iterator<Item = (&NodeName, &Failures)> {
        self.nodes.iter().filter(|(_, failures)| failures.phase == Phase::Paused)
    }

    pub(crate) fn describe_pauses(&self, now: MonotonicTime, snapshot: &Snapshot) -> Vec<PausedFailback> {
        let waits = self.waiting_filter(&snapshot.members);
        let is_waiting = |node: &NodeName| {
            snapshot.member(node.as_str()).is_some_and(|it| it.status.may_lead() && waits(it))
        };
        let describe = |(node, failures): (&NodeName, &Failures)| PausedFailback {
            node: node.clone(),
            failures: failures.count,
            seconds_left: failures.phase_ends_at.since(now).as_secs() + 1,
        };
        self.paused().filter(|(node, _)| is_waiting(node)).map(describe).collect()
    }
}
