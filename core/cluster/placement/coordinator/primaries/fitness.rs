//! Ranks the members as primaries of a users' partition, by the kinds that they don't have or can't start.

use std::collections::{BTreeMap, BTreeSet};

use crate::SortedMap;
use crate::cluster::deploys::programs::{PartitionKind, Programs};
use crate::cluster::membership::member::Member;
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::failed_starts::{FailedStartsReport, FailureStage, Reports, WorkerId};
use crate::ids::{Kind, NodeName};

/// Number of nodes on which a worker has to fail before its partition counts as the cause, and stays where it is.
const NODES_TRIED_MAX: usize = 3;

/// Rank of a member for one partition. The lowest is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handicap {
    runs_nothing: bool,
    /// The kinds that wouldn't run, measured as in [`Programs::deficit`].
    missing: usize,
    is_not_on_trial: bool,
    /// False for a primary whose workers run while one of another partition is down. They might not start again elsewhere.
    is_replaceable: bool,
}

/// A member that may become primary.
#[derive(Debug)]
pub(crate) struct Contender<'a> {
    pub(crate) member: &'a Member,
    pub(crate) runs_nothing: bool,
    /// See [`Programs::deficit`].
    pub(crate) deficit: usize,
    /// True if the members with a smaller deficit have at least half of the total weight.
    pub(crate) is_outweighed: bool,
    failing: SortedMap<&'a Kind, FailingKind>,
    trial: Option<u32>,
    /// True while some worker of the cluster runs nowhere.
    is_any_worker_down: bool,
}

/// A kind that didn't start on a member.
#[derive(Debug, Default)]
struct FailingKind {
    hosts: usize,
    /// The partitions in which the kind failed on that member.
    failed: BTreeSet<u32>,
    /// The failed partitions that should move away.
    leaving: BTreeSet<u32>,
    /// True if the node may be the cause, so that the kind would fail in other partitions too.
    is_suspect: bool,
}

impl Contender<'_> {
    /// The member's rank for a partition. Its present primary is judged only by the workers of that partition.
    pub(crate) fn handicap(&self, partition: u32, is_primary: bool) -> Handicap {
        let is_on_trial = self.trial == Some(partition);
        let fails = |kind: &&FailingKind| {
            if is_primary {
                kind.leaving.contains(&partition)
            } else {
                !is_on_trial && (kind.is_suspect || kind.failed.contains(&partition))
            }
        };
        let failing: usize = self.failing.values().filter(fails).map(|kind| kind.hosts).sum();
        let serves = is_primary && !self.failing.values().any(|kind| kind.failed.contains(&partition));
        Handicap {
            runs_nothing: self.runs_nothing,
            missing: self.deficit + failing,
            is_not_on_trial: !is_on_trial,
            is_replaceable: !(serves && self.is_any_worker_down),
        }
    }
}

/// Returns the members that may become primary. `None`: all of them run all kinds.
pub(crate) fn contenders<'a>(
    members: &'a [Member],
    reports: &'a Reports,
) -> Option<SortedMap<&'a NodeName, Contender<'a>>> {
    if reports.is_empty() && !Programs::differ(members) {
        return None;
    }

    let programs = Programs::of(members);
    let mut nodes_tried: SortedMap<&WorkerId, usize> = SortedMap::new();
    for worker in reports.values().flat_map(|report| report.workers.keys()) {
        *nodes_tried.entry(worker).or_default() += 1;
    }

    let mut weight_by_deficit: BTreeMap<usize, u64> = BTreeMap::new();
    for node in members.iter().map(|member| &member.info).filter(|node| !node.runs_nothing()) {
        *weight_by_deficit.entry(programs.deficit(node)).or_default() += u64::from(node.weight);
    }
    let total: u64 = weight_by_deficit.values().sum();

    let is_any_worker_down = reports.values().any(FailedStartsReport::has_worker_down);
    let contender = |member: &'a Member| {
        let report = reports.get(member.id());
        let deficit = programs.deficit(&member.info);
        let better: u64 = weight_by_deficit.range(..deficit).map(|(_, weight)| weight).sum();
        Contender {
            member,
            runs_nothing: member.info.runs_nothing(),
            deficit,
            is_outweighed: 2 * better >= total,
            failing: report.map(|report| failing_kinds(report, &programs, &nodes_tried)).unwrap_or_default(),
            trial: report.and_then(|report| report.trial),
            is_any_worker_down,
        }
    };

    let leading = members.iter().filter(|member| {
        member.status.may_lead() && member.info.weight > 0 && member.presence() != Presence::Silent
    });
    Some(leading.map(|member| (member.name(), contender(member))).collect())
}

fn failing_kinds<'a>(
    report: &'a FailedStartsReport,
    programs: &Programs<'a>,
    nodes_tried: &SortedMap<&WorkerId, usize>,
) -> SortedMap<&'a Kind, FailingKind> {
    let mut kinds: SortedMap<&Kind, FailingKind> = SortedMap::new();
    for (worker, stage) in &report.workers {
        let kind = kinds.entry(&worker.kind).or_default();
        kind.hosts = programs.hosts(PartitionKind::Worker(worker.kind.as_str()));
        kind.failed.insert(worker.partition);
        if nodes_tried[worker] < kind.hosts.min(NODES_TRIED_MAX) {
            kind.is_suspect = true;
            if *stage == FailureStage::Lasting {
                kind.leaving.insert(worker.partition);
            }
        }
    }
    kinds
}
