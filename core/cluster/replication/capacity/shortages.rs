//! Decides what the partitions do about nodes that are short of disk space or memory.
//!
//! ```text
//!  a replica's node is full ─ are the others a write quorum? ─┬─ no ──▶ writes that need room are refused
//!                                                             └─ yes ─▶ the replica is left out, as a lost one is
//! ```
//!
//! A replica that is left out keeps its data. It follows the log only while that makes it smaller, so deletions still
//! free space on its node. Nothing here affects safety: members change by the usual steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Level, NODE_FULL, Resource, ResourceReport};
use crate::cluster::health::Reason;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::cluster::replication::replica_set::Record;
use crate::ids::{GroupId, NodeName, PartitionId};

/// Number of checks in which all primaries together can use up a node's slack. It covers the delay of reports, and that a
/// written byte takes memory twice.
const CHECKS_FOR_SLACK: u64 = 6;
/// Number of bytes that a node may write in each check without any slack, so that deletions continue.
const ALLOWANCE_MIN: u64 = 32 << 10;
/// A replica that catches up on a full node may take the node's slack divided by this.
const SLACK_SHARES: u64 = 8;

/// The sizes of a node's tables in bytes, by the index of the partition.
pub type TableLens = BTreeMap<u32, u64>;

/// What one node knows about the free capacity of all members.
#[derive(Clone, Copy, Debug)]
pub struct Shortages<'a> {
    /// The newest snapshot.
    pub snapshot: &'a Snapshot,
    /// The counted replicas of the partitions that this node leads. The node's snapshot doesn't contain the steps since
    /// its version.
    pub records: &'a BTreeMap<PartitionId, Record>,
    /// The reports of the members that may serve.
    pub reports: &'a [(NodeName, ResourceReport)],
    /// The tables of the full ones.
    pub tables: &'a BTreeMap<NodeName, TableLens>,
    /// The nodes whose disk is stalled.
    pub stalled: &'a [NodeName],
    /// True if the full nodes have had the time to hand over their partitions.
    pub is_handover_overdue: bool,
}

/// What a node does about the [`Shortages`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remedies {
    /// The limits of its primaries.
    pub limits: WriteLimits,
    /// The replicas that should not count.
    pub left_out: BTreeMap<PartitionId, Vec<LeftOut>>,
    /// The nodes that should lead nothing that can continue without them.
    pub avoided: BTreeSet<NodeName>,
    /// The reasons for the health monitor.
    pub reasons: Vec<Reason>,
}

/// What the primaries of one node may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteLimits {
    /// The partitions whose writes are paced. Those that need a full node also have the text of the rejection.
    pub partitions: BTreeMap<PartitionId, Option<Arc<str>>>,
    /// Number of bytes that all of them together may write in each check.
    pub allowance: u64,
}

/// A replica on a full node, without which its partition continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    /// Its node.
    pub node: NodeName,
    /// True if it receives nothing. It follows the log while it still counts, or the primary's table is smaller than its own.
    pub is_paused: bool,
}

/// The reports of one node together.
struct ShortNode {
    /// Its index among the snapshot's members.
    index: u32,
    slack: u64,
    /// Set if it is full.
    rejection: Option<Arc<str>>,
}

/// Where a partition finds its write quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quorum {
    WithoutFullNodes,
    WithFullNodes,
    /// Too few members work, so it needs each replica that it can get.
    Missing,
}

impl Shortages<'_> {
    /// Decides for all partitions. `own_len` returns the size of this node's table. Directories of names are never limited,
    /// because children must be able to restart.
    pub fn remedies(&self, own_len: impl Fn(PartitionId) -> u64) -> Remedies {
        let short = self.short_nodes();
        let mut remedies = Remedies::default();

        let full = short.iter().filter(|(_, it)| it.rejection.is_some());
        remedies.avoided = full.map(|(node, _)| (*node).clone()).collect();

        let mut least_slack = u64::MAX;
        let mut refusing = BTreeSet::new();
        for (partition, assignment) in self.snapshot.partitions().filter(|(it, _)| it.group == GroupId::Users)
        {
            let record = self.records.get(&partition);
            for (&node, ShortNode { index, slack, rejection }) in &short {
                // A replica that moves away receives writes for as long as it counts.
                let is_counted = record.is_some_and(|record| record.life_on(node).is_some());
                let is_active = is_counted || assignment.copies.first() == Some(index);
                if !is_active && !assignment.copies.contains(index) {
                    continue;
                }

                let its_len =
                    || self.tables.get(node).and_then(|it| it.get(&partition.index)).copied().unwrap_or(0);
                let is_left_out = remedies.avoided.contains(node)
                    && match self.quorum_of(assignment, record, &remedies.avoided) {
                        Quorum::WithoutFullNodes => true,
                        // The partition no longer grows, so a replica that is only slightly behind may as well count
                        // again.
                        Quorum::WithFullNodes => {
                            record.is_some()
                                && !is_active
                                && own_len(partition) > its_len().saturating_add(slack / SLACK_SHARES)
                        }
                        Quorum::Missing => false,
                    };
                if is_left_out {
                    let is_paused = !is_active && own_len(partition) >= its_len();
                    let left_out = LeftOut { node: node.clone(), is_paused };
                    remedies.left_out.entry(partition).or_default().push(left_out);
                    if !is_active {
                        continue;
                    }
                }

                least_slack = least_slack.min(*slack);
                let limit = remedies.limits.partitions.entry(partition).or_default();
                // The reserve absorbs the writes during a handover, but not forever.
                if let Some(rejection) = rejection
                    && (!is_left_out || *slack == 0 && self.is_handover_overdue)
                {
                    limit.get_or_insert_with(|| Arc::clone(rejection));
                    refusing.insert(node);
                }
            }
        }

        let writers = self.snapshot.members.len().max(1) as u64;
        remedies.limits.allowance = (least_slack / CHECKS_FOR_SLACK / writers).max(ALLOWANCE_MIN);
        let reason = |(node, report): &(NodeName, ResourceReport)| {
            reason_of(node.clone(), report, remedies.avoided.contains(node) && !refusing.contains(node))
        };
        remedies.reasons = self.reports.iter().filter_map(reason).collect();
        remedies
    }

    fn short_nodes(&self) -> BTreeMap<&NodeName, ShortNode> {
        let mut all = BTreeMap::new();
        for (node, report) in self.reports {
            let Some(index) = self.snapshot.member_index(node.as_str()) else { continue };
            let short = all.entry(node).or_insert(ShortNode {
                index: index as u32,
                slack: u64::MAX,
                rejection: None,
            });
            short.slack = short.slack.min(report.slack);
            if report.level == Level::Full {
                short.rejection = Some(rejection_text(node, report.resource).into());
            }
        }
        all
    }

    fn quorum_of(
        &self,
        assignment: &Assignment,
        record: Option<&Record>,
        full: &BTreeSet<NodeName>,
    ) -> Quorum {
        let works = |node: &&NodeName| {
            !self.stalled.contains(node)
                && self.snapshot.member(node.as_str()).is_some_and(|it| it.status.may_serve())
        };
        let wanted = assignment.copies.iter().map(|at| self.snapshot.members[*at as usize].name());
        // For the partitions of other nodes, only the health check needs the result. It assumes that all wanted
        // replicas count.
        let counted: Vec<&NodeName> = match record {
            Some(record) => record.members.iter().map(|replica| &replica.node).collect(),
            None => wanted.collect(),
        };
        let needed = record.map_or(counted.len() / 2 + 1, Record::write_quorum);

        let working = counted.into_iter().filter(works);
        if working.clone().filter(|node| !full.contains(*node)).count() >= needed {
            Quorum::WithoutFullNodes
        } else if working.count() >= needed {
            Quorum::WithFullNodes
        } else {
            Quorum::Missing
        }
    }
}

impl LeftOut {
    /// Changes the lists of wanted and gone nodes that the partition's primary receives.
    pub fn apply(&self, record: &Record, wanted: &mut Vec<NodeName>, gone: &mut Vec<NodeName>) {
        gone.push(self.node.clone());
        // A member that isn't wanted would be retired, which lowers the write quorum. So it has to be dropped first.
        if !self.is_paused || record.life_on(&self.node).is_some() || !wanted.contains(&self.node) {
            return;
        }
        // For the same reason a member that was to move to the full node stays.
        let staying = record.members.iter().find(|replica| !wanted.contains(&replica.node));
        wanted.retain(|node| *node != self.node);
        wanted.extend(staying.map(|replica| replica.node.clone()));
    }
}

fn reason_of(node: NodeName, report: &ResourceReport, is_left_out: bool) -> Option<Reason> {
    let ResourceReport { resource, level, limit, room: capacity, .. } = *report;
    match level {
        Level::Enough => None,
        Level::Full if is_left_out => Some(Reason::FullAndLeftOut { node, resource, limit }),
        Level::Low | Level::Full => {
            Some(Reason::ShortOfRoom { node, resource, is_full: level == Level::Full, room: capacity, limit })
        }
    }
}

fn rejection_text(node: &NodeName, resource: Resource) -> String {
    format!(
        "{NODE_FULL}: {node} has a replica of this partition, and no {} left for further data; nothing changed; reads and \
         deletions continue; {}",
        resource.name(),
        resource.advice()
    )
}
