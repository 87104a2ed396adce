//! A draft that waits until the present primaries have released the partitions that it moves.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::SortedMap;
use crate::cluster::consensus::lease::{Grantor, Release};
use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::coordinator::Action;
use crate::cluster::placement::coordinator::changes::losses::PendingLosses;
use crate::cluster::placement::coordinator::changes::setting_change::SettingChange;
use crate::cluster::placement::coordinator::primaries::Primaries;
use crate::cluster::placement::draft::{Draft, Handover};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{NodeBoot, PartitionId};
use crate::mark;
use crate::sorting::CollectOrdered;
use crate::time::MonotonicTime;

/// If no further release arrives for this long, the remaining partitions count as busy.
const RELEASES_GAP: Duration = Duration::from_millis(50);

/// Longest wait for optional releases while a node is shutting down, because that node has little time to hand over.
const OPTIONAL_IN_STOP_WITHIN: Duration = Duration::from_millis(250);

/// Why the leader requests a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// A node leaves or is impaired, a setting changes, or an operator has ordered the move.
    Needed,
    /// Only the balance depends on it.
    Optional,
}

/// A draft that waits for releases.
#[derive(Debug)]
pub(crate) struct PendingDraft {
    draft: Draft,
    /// Handovers whose previous primary has not released the partition yet.
    unreleased: Vec<Handover>,
    /// The partitions that move only for balance, and whose primaries support optional releases.
    optional: BTreeSet<PartitionId>,
    /// Time at which the partitions that are released by then move without the others.
    interim_at: Option<MonotonicTime>,
    requested_at: MonotonicTime,
    deadline: MonotonicTime,
}

impl PendingDraft {
    pub(crate) fn new(
        now: MonotonicTime,
        draft: Draft,
        snapshot: &Snapshot,
        grantor: &Grantor,
        primaries: &Primaries,
        within: Duration,
    ) -> Self {
        let unreleased = still_serving(now, grantor, draft.handovers(snapshot));
        let optional = primaries.optional_moves(&draft, snapshot);
        let optional = optional.into_iter().map(|it| it.partition).collect_set();
        Self { draft, unreleased, optional, interim_at: None, requested_at: now, deadline: now + within }
    }

    /// Returns one request for each primary and urgency that has partitions to release.
    pub(crate) fn request_releases(&self) -> Vec<Action> {
        let mut requests: SortedMap<(&NodeBoot, Urgency), Vec<Release>> = SortedMap::new();
        for Handover { partition, from, epoch, .. } in &self.unreleased {
            let urgency = if self.optional.contains(partition) { Urgency::Optional } else { Urgency::Needed };
            requests
                .entry((from, urgency))
                .or_default()
                .push(Release { partition: *partition, epoch: *epoch });
        }
        (requests.into_iter())
            .map(|((to, urgency), partitions)| Action::RequestRelease { to: to.clone(), partitions, urgency })
            .collect()
    }

    /// Stops waiting for the releases that have arrived.
    pub(crate) fn collect_releases(&mut self, now: MonotonicTime, grantor: &Grantor) {
        let awaited = self.unreleased.len();
        self.unreleased = still_serving(now, grantor, std::mem::take(&mut self.unreleased));
        if self.waits(now) && self.unreleased.len() < awaited {
            self.interim_at = Some(now + RELEASES_GAP);
        }
    }

    /// Returns whether the wait for releases continues.
    pub(crate) fn waits(&self, now: MonotonicTime) -> bool {
        !self.unreleased.is_empty() && now < self.deadline
    }

    /// A node is shutting down, so the draft shortens its wait for optional releases.
    pub(crate) fn hurry(&mut self) {
        if self.lacks_only_optional_releases() {
            self.deadline = self.deadline.min(self.requested_at + OPTIONAL_IN_STOP_WITHIN);
        }
    }

    /// Returns whether each missing release is optional.
    pub(crate) fn lacks_only_optional_releases(&self) -> bool {
        self.unreleased.iter().all(|it| self.optional.contains(&it.partition))
    }

    /// Returns a draft with only the moves that are released so far, once no further releases arrive. These moves can't
    /// wait for the rest: no node serves a released partition, and a handler in a busy partition may be calling it.
    pub(crate) fn interim_draft(
        &mut self,
        now: MonotonicTime,
        snapshot: &Snapshot,
        grantor: &Grantor,
        losses: &PendingLosses,
        primaries: &Primaries,
    ) -> Option<Draft> {
        self.interim_at.take_if(|at| *at <= now)?;
        // A new mode begins in all partitions or in none.
        if !self.draft.renewed_groups.is_empty() || released_partitions(snapshot, grantor, losses).is_empty()
        {
            return None;
        }
        mark!("coordinator: released partitions move before the busy ones");
        primaries.promote(&mut self.draft, snapshot, |_| true);
        let mut draft = self.draft.clone();
        self.unreleased.iter().for_each(|handover| draft.keep_partition(snapshot, handover.partition));
        still_serving(now, grantor, draft.handovers(snapshot)).is_empty().then_some(draft)
    }

    /// Stops waiting, and leaves the unreleased partitions in place. Returns their handovers.
    pub(crate) fn end_wait(
        &mut self,
        snapshot: &Snapshot,
        primaries: &Primaries,
        setting_change: &mut SettingChange,
    ) -> Vec<Handover> {
        // The in-sync replicas may have changed during the wait, so the chosen primary may no longer be in sync. If the
        // partition is already released, its previous primary then continues under a new epoch.
        primaries.promote(&mut self.draft, snapshot, |_| true);
        let late = std::mem::take(&mut self.unreleased);
        setting_change.abandon_unreleased(&mut self.draft, snapshot, &late);
        for Handover { partition, .. } in &late {
            if self.optional.contains(partition) && self.lacks_replicas(snapshot, *partition) {
                // The partition may never be released, so the repair of its replicas doesn't wait for the move.
                self.draft.keep_primary(snapshot, *partition);
            } else {
                self.draft.keep_partition(snapshot, *partition);
            }
        }
        late
    }

    /// Returns whether one of the users' partitions has too few replicas on nodes that keep them.
    fn lacks_replicas(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        let Some(assignment) = snapshot.assignment(partition) else { return false };
        let keeps_replica = |at: &u32| {
            let member = self.draft.member(snapshot.members[*at as usize].name().as_str());
            member.is_some_and(|it| it.status == Status::Up && it.info.weight > 0)
        };
        assignment.copies.len() < snapshot.users().spec.replication as usize
            || !assignment.copies.iter().all(keeps_replica)
    }

    /// Begins another wait for the partitions that can't stay in place. Returns whether there are any.
    pub(crate) fn wait_again(
        &mut self,
        now: MonotonicTime,
        snapshot: &Snapshot,
        grantor: &Grantor,
        within: Duration,
    ) -> bool {
        self.unreleased = still_serving(now, grantor, self.draft.handovers(snapshot));
        self.deadline = now + within;
        !self.unreleased.is_empty()
    }

    /// Returns whether a release is missing.
    #[cfg(feature = "self-checks")]
    pub(crate) const fn lacks_releases(&self) -> bool {
        !self.unreleased.is_empty()
    }

    /// Returns whether the draft changes nothing in the snapshot.
    pub(crate) fn matches(&self, snapshot: &Snapshot) -> bool {
        self.draft.matches(snapshot)
    }

    /// Times at which the draft advances without a further release.
    pub(crate) fn due_at(&self) -> impl Iterator<Item = MonotonicTime> {
        self.interim_at.into_iter().chain([self.deadline])
    }

    pub(crate) fn finish(self, now: MonotonicTime) -> Draft {
        let waited = now.since(self.requested_at);
        debug_assert!(waited <= Duration::from_secs(3600), "a plan waits for releases, not for ever");
        self.draft
    }
}

/// Keeps only the handovers whose previous primary may still be serving.
pub(crate) fn still_serving(
    now: MonotonicTime,
    grantor: &Grantor,
    handovers: Vec<Handover>,
) -> Vec<Handover> {
    let free = |h: &Handover| grantor.allows_new_epoch(now, &h.from, h.partition, h.epoch);
    handovers.into_iter().filter(|handover| !free(handover)).collect()
}

/// Returns the partitions that their primaries have released, and that need a new epoch.
pub(crate) fn released_partitions(
    snapshot: &Snapshot,
    grantor: &Grantor,
    losses: &PendingLosses,
) -> BTreeSet<PartitionId> {
    let releases: BTreeSet<(&NodeBoot, Release)> = grantor.unanswered_releases().collect();
    if releases.is_empty() {
        return BTreeSet::new();
    }

    (snapshot.partitions())
        .filter(|(partition, assignment)| {
            let primary = snapshot.primary(assignment).map(Member::id);
            let epoch = assignment.epoch;
            primary.is_some_and(|id| releases.contains(&(id, Release { partition: *partition, epoch })))
                && !losses.contains(*partition, epoch)
        })
        .map(|(partition, _)| partition)
        .collect()
}
