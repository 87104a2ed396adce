//! Health of each partition, according to its primary's report or else to the snapshot.

use serde::{Deserialize, Serialize};

use super::Seen;
use super::reason::{Lag, Reason, Status, Troubled};
use crate::SortedMap;
use crate::cluster::membership::local_view::LocalView;
use crate::cluster::membership::member::Status as Membership;
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, Mode, Snapshot};
use crate::cluster::replication::quorum_floor;
use crate::cluster::replication::replica_set::{CopyReport, CopyState, PartitionState, PrimaryReport};
use crate::ids::{Epoch, GroupId, PartitionId};

/// A primary's report about its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// State of the partition.
    pub state: PartitionState,
    /// Number of in-sync replicas on available nodes.
    pub here: u32,
    /// The lag of the slowest available replica, in log entries.
    pub behind: u64,
    /// Number of log entries that have not reached the write quorum yet.
    pub waiting: u64,
}

impl Told {
    /// Summarises a full report.
    pub fn of(report: &PrimaryReport) -> Self {
        let here = || report.copies.iter().filter(|replica| replica.state == CopyState::Here);
        let mut sequences: Vec<u64> = here().filter_map(|replica: &CopyReport| replica.sequence).collect();
        sequences.sort_unstable_by(|a, b| b.cmp(a));
        let last = sequences.first().copied().unwrap_or(0);
        // A partition that is not open yet has no entries of its own in progress.
        let open = matches!(report.state, PartitionState::Serving | PartitionState::Stalled);
        let lag = |of: Option<&u64>| of.map_or(0, |sequence| last - sequence);
        let quorum = report.write_quorum.checked_sub(1).and_then(|at| sequences.get(at));
        Self {
            epoch: report.record.epoch,
            state: report.state,
            here: u32::try_from(here().count()).unwrap_or(u32::MAX),
            behind: if open { lag(sequences.last()) } else { 0 },
            waiting: if open { lag(quorum) } else { 0 },
        }
    }

    /// Returns the report of a primary whose program can't read the partition. Older versions interpret this
    /// report as a partition that is opening. Newer versions recognise it by a waiting log entry, which an
    /// opening partition never has.
    #[must_use]
    pub const fn unserved(self) -> Self {
        Self { state: PartitionState::Opening, here: 0, waiting: 1, ..self }
    }

    const fn is_unserved(&self) -> bool {
        matches!(self.state, PartitionState::Opening) && self.waiting > 0
    }

    /// Returns whether other nodes would assume the same state without this report.
    pub fn is_as_planned(&self, snapshot: &Snapshot, partition: PartitionId, lag_limit: u64) -> bool {
        let expected = snapshot
            .assignment(partition)
            .map_or(0, |assignment| expected_replicas(snapshot.into(), assignment));
        self.state == PartitionState::Serving && self.here >= expected && self.behind < lag_limit / 4
    }
}

/// State of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// The partition is being served.
    Serving,
    /// The partition is moving to another primary.
    Releasing,
    /// The primary is waiting for other replicas before it starts serving.
    Opening,
    /// The partition is being served, but too few replicas are available to accept writes.
    Stalled,
    /// No node is left to be the partition's primary.
    Unserved,
    /// Too few replicas are left to determine what was written.
    Lost,
}

impl Standing {
    /// The state's name, as used in both text and machine-readable output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Releasing => "releasing",
            Self::Opening => "opening",
            Self::Stalled => "stalled",
            Self::Unserved => "unserved",
            Self::Lost => "lost",
        }
    }
}

/// Health of one partition, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionHealth {
    /// The partition.
    pub id: PartitionId,
    /// The partition's state.
    pub standing: Standing,
    /// The desired number of replicas.
    pub total: u32,
    /// Number of replicas that are assigned to available nodes.
    pub planned: u32,
    /// Number of in-sync replicas on available nodes.
    pub healthy: u32,
    /// The lag of the slowest available replica in log entries, as last reported by the primary.
    pub behind: u64,
    /// Number of log entries that have not reached the write quorum yet, as last reported by the primary.
    pub waiting: u64,
}

impl PartitionHealth {
    /// The partition's health status in this check.
    pub const fn status(&self) -> Status {
        match self.standing {
            Standing::Lost | Standing::Unserved | Standing::Stalled => Status::Critical,
            Standing::Opening => Status::Degraded,
            Standing::Serving | Standing::Releasing if self.healthy < self.total => Status::Degraded,
            Standing::Serving | Standing::Releasing => Status::Healthy,
        }
    }
}

/// Number of replicas that a partition has if its primary reports nothing else: those on present nodes.
fn expected_replicas(view: LocalView<'_>, assignment: &Assignment) -> u32 {
    let members = &view.snapshot().members;
    let there = assignment.copies.iter().filter(|at| view.is_present(&members[**at as usize]));
    u32::try_from(there.count()).unwrap_or(u32::MAX)
}

/// Wanted number of replicas of each partition in a group. Users configure it for their own partitions. The names'
/// partitions want several, but accept fewer in a smaller cluster, because no user can configure a lower number for them.
fn wanted_replicas(snapshot: &Snapshot, group: &GroupPlan) -> u32 {
    let holders = || {
        let holds =
            snapshot.members.iter().filter(|one| one.status != Membership::Leaving && one.info.weight > 0);
        u32::try_from(holds.count()).unwrap_or(u32::MAX).max(1)
    };
    match group.id {
        GroupId::Users => group.spec.replication,
        GroupId::Names => group.spec.replication.min(holders()),
    }
}

/// Returns the health of each partition of the snapshot.
pub(super) fn partition_health(seen: &Seen<'_>) -> Vec<PartitionHealth> {
    let Some(view) = seen.view() else { return Vec::new() };
    let snapshot = view.snapshot();
    let wanted: SortedMap<_, u32> =
        snapshot.groups.iter().map(|group| (group.id, wanted_replicas(snapshot, group))).collect();
    let health = |(id, assignment): (PartitionId, &Assignment)| {
        let total = wanted.get(&id.group).copied().unwrap_or_default();
        let told = seen.told.get(&id).filter(|told| told.epoch == assignment.epoch);
        let planned = expected_replicas(view, assignment).min(total);
        let there = match told {
            // A primary counts replicas as present if their nodes are members of its snapshot.
            Some(told) if view.is_isolated() => told.here.min(planned),
            Some(told) => told.here,
            None => planned,
        };

        let standing = match told.map(|told| told.state) {
            _ if view.is_lost(id, assignment) => Standing::Lost,
            _ if view.primary(assignment).is_none() => Standing::Unserved,
            Some(PartitionState::Lost) => Standing::Lost,
            _ if told.is_some_and(Told::is_unserved) => Standing::Unserved,
            Some(PartitionState::Opening) => Standing::Opening,
            Some(PartitionState::Stalled) => Standing::Stalled,
            Some(PartitionState::Releasing) => Standing::Releasing,
            Some(PartitionState::Serving) | None => Standing::Serving,
        };

        PartitionHealth {
            id,
            standing,
            total,
            planned,
            // A replica that is being added alongside the wanted replicas must not raise the count above the wanted
            // number.
            healthy: there.min(total),
            behind: told.map_or(0, |told| told.behind),
            waiting: told.filter(|told| !told.is_unserved()).map_or(0, |told| told.waiting),
        }
    };

    snapshot.partitions().map(health).collect()
}

/// Finds the problems of the partitions. `is_raised` returns whether a reason with this code counts already.
pub(super) fn partition_problems(
    partitions: &[PartitionHealth],
    lag_limit: u64,
    is_raised: impl Fn(&'static str) -> bool,
) -> Vec<Reason> {
    let in_state = |standing| affected(partitions, move |one| one.standing == standing);
    let mut found: Vec<Reason> = [
        in_state(Standing::Lost).map(Reason::PartitionsLost),
        in_state(Standing::Unserved).map(Reason::PartitionsUnserved),
        in_state(Standing::Stalled).map(Reason::PartitionsStalled),
        in_state(Standing::Opening).map(Reason::PartitionsOpening),
    ]
    .into_iter()
    .flatten()
    .collect();

    let wanted = partitions.iter().map(|one| u64::from(one.total)).sum();
    let missing = |one: &PartitionHealth| one.total - one.planned;
    let joining = |one: &PartitionHealth| one.planned.saturating_sub(one.healthy);
    if let Some((unhealthy, copies)) = lacking(partitions, missing) {
        found.push(Reason::CopiesMissing { troubled: unhealthy, copies, wanted });
    }
    if let Some((unhealthy, copies)) = lacking(partitions, joining) {
        found.push(Reason::CopiesJoining { troubled: unhealthy, copies, wanted });
    }

    // A lag that counts already continues to count until it is below half of the threshold.
    let half = |limit: u64, raised: bool| if raised { limit / 2 } else { limit };
    let behind = half(lag_limit / 2, is_raised("copies_behind"));
    found.extend(lag(partitions, |one| one.behind, behind, lag_limit).map(Reason::CopiesBehind));
    let waiting = half(lag_limit, is_raised("writes_refused"));
    found.extend(lag(partitions, |one| one.waiting, waiting, lag_limit).map(Reason::WritesRefused));
    found
}

/// Finds the users' partitions that write to one replica, although their mode promises more.
pub(super) fn single_replicas(snapshot: &Snapshot, partitions: &[PartitionHealth]) -> Option<Reason> {
    if !snapshot.users().spec.replicated || quorum_floor::strictest_mode(snapshot) == Mode::Async {
        return None;
    }
    let is_single = |one: &PartitionHealth| {
        one.id.group == GroupId::Users
            && one.standing == Standing::Serving
            && one.healthy == 1
            && one.total > 1
    };
    affected(partitions, is_single).map(Reason::SingleReplica)
}

fn affected(partitions: &[PartitionHealth], is_so: impl Fn(&PartitionHealth) -> bool) -> Option<Troubled> {
    let mut matching = partitions.iter().filter(|one| is_so(one));
    let first = matching.next()?.id;
    Some(Troubled { partitions: 1 + matching.count() as u64, first })
}

/// Returns the partitions that are missing replicas by one measure, and the number of missing replicas.
fn lacking(partitions: &[PartitionHealth], of: impl Fn(&PartitionHealth) -> u32) -> Option<(Troubled, u64)> {
    let unhealthy = affected(partitions, |one| of(one) > 0)?;
    Some((unhealthy, partitions.iter().map(|one| u64::from(of(one))).sum()))
}

/// Returns the partitions with at least this lag, and the largest lag.
fn lag(
    partitions: &[PartitionHealth],
    of: impl Fn(&PartitionHealth) -> u64,
    from: u64,
    limit: u64,
) -> Option<Lag> {
    let from = from.max(1);
    let worst = partitions.iter().filter(|one| of(one) >= from).max_by_key(|one| of(one))?;
    let count = partitions.iter().filter(|one| of(one) >= from).count() as u64;
    Some(Lag { troubled: Troubled { partitions: count, first: worst.id }, entries: of(worst), limit })
}
