//! Derives the next snapshot from the present one: epochs follow primaries, and a lost primary is replaced by one of its
//! replicas.

use std::collections::BTreeSet;

use crate::SortedMap;
use crate::cluster::membership::member::Member;
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Snapshot};
use crate::cluster::replication::replica_set::{Record, ReplicaId};
use crate::ids::{Epoch, GroupId, NodeBoot, NodeName, PartitionId};

/// The nodes with a replica of one partition, the primary first.
pub type ReplicaList = Vec<NodeName>;

/// One partition whose primary changes between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The partition.
    pub partition: PartitionId,
    /// The boot that must stop serving before the new snapshot is committed.
    pub from: NodeBoot,
    /// The epoch under which it serves.
    pub epoch: Epoch,
    /// The next primary, if there is one.
    pub to: Option<NodeName>,
}

/// The rule that chooses a partition's next primary: the candidate with the lowest rank wins.
///
/// Ranks are compared field by field, and `false` is lower than `true`, so the order of the fields is their priority.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PromotionRank<'a> {
    /// The node's replica is not in sync, so the node would have to fetch data before it can serve.
    is_out_of_sync: bool,
    /// The node has stopped responding, and may be about to be declared lost.
    is_silent: bool,
    /// The node has not kept running since the previous snapshot.
    is_cold: bool,
    /// The node has weight 0, so it is meant to vote and not to serve partitions.
    is_witness: bool,
    /// The number of primaries that the node already has in this group. It spreads a lost node's partitions evenly.
    primaries: u32,
    /// Breaks ties, so that every leader makes the same choice.
    name: &'a NodeName,
}

/// Moves a name to the front, or inserts it there.
pub(crate) fn put_first(row: &mut ReplicaList, name: NodeName) {
    match row.iter().position(|there| *there == name) {
        Some(at) => row[..=at].rotate_right(1),
        None => row.insert(0, name),
    }
}

/// A snapshot in preparation: members, and for each group the replicas by node name.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// For each group of the previous snapshot, in the same order, one row per partition.
    pub rows: Vec<Vec<ReplicaList>>,
    /// Settings of each group of the previous snapshot, in the same order.
    pub specs: Vec<GroupSpec>,
    /// The groups whose partitions all get a new epoch, even if the primary stays.
    pub renewed_groups: BTreeSet<GroupId>,
}

impl Draft {
    /// Starts from the present snapshot, with other members. Replicas on nodes that are no longer members are dropped.
    pub fn new(snapshot: &Snapshot, members: Vec<Member>) -> Self {
        let names: BTreeSet<&NodeName> = members.iter().map(Member::name).collect();
        let row = |a: &Assignment| {
            let all = a.copies.iter().map(|at| snapshot.members[*at as usize].name());
            all.filter(|name| names.contains(name)).cloned().collect()
        };
        let rows = snapshot.groups.iter().map(|group| group.assignments.iter().map(row).collect()).collect();
        let specs = snapshot.groups.iter().map(|group| group.spec.clone()).collect();
        Self { members, rows, specs, renewed_groups: BTreeSet::new() }
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.members.binary_search_by(|m| m.name().as_str().cmp(name)).ok().map(|at| &self.members[at])
    }

    fn may_serve(&self, name: &NodeName) -> bool {
        self.member(name.as_str()).is_some_and(|member| member.status.may_serve())
    }

    /// Puts a member that may lead first in every row that has one, and finds a member for every row that has none.
    ///
    /// A row keeps its primary if that node may lead and is warm, which means that it has kept running since the
    /// previous snapshot according to `kept_running`. In other rows, the replica whose node has the fewest primaries is
    /// promoted, warm nodes first. A row without any replica that may lead gets the member with the fewest primaries.
    ///
    /// In a group with replicated workers only an in-sync replica is promoted as long as one exists. If the first replica of
    /// a row is not in sync yet, the present primary stays until it is, in addition to the planned replicas if necessary.
    /// A silent member hands over as a departing one does. In other groups it keeps its rows.
    pub fn promote(&mut self, previous: &Snapshot, kept_running: impl Fn(&Member) -> bool) {
        let Self { members, rows, .. } = self;
        let eligible: Vec<&Member> = members.iter().filter(|m| m.status.may_lead()).collect();
        let find =
            |name: &NodeName| members.binary_search_by(|m| m.name().cmp(name)).ok().map(|at| &members[at]);
        let silent: Vec<&NodeName> =
            members.iter().filter(|m| m.presence() == Presence::Silent).map(Member::name).collect();

        for (group, rows) in previous.groups.iter().zip(rows) {
            let leads = |name: &NodeName| {
                let hands_over = group.spec.replicated && silent.contains(&name);
                find(name).filter(|member| member.status.may_lead() && !hands_over)
            };
            let may_promote = |old: &Assignment, name: &NodeName| {
                !group.spec.replicated || old.members.is_empty() || old.is_in_sync(name)
            };
            let stays = |old: &Assignment, name: &NodeName| {
                leads(name).is_some_and(&kept_running) && may_promote(old, name)
            };
            let present_primary =
                |old: &Assignment| previous.primary(old).map(|member| member.name().clone());

            if group.spec.replicated {
                for (row, old) in rows.iter_mut().zip(&group.assignments) {
                    let first = row.first().is_some_and(|name| stays(old, name));
                    if let Some(primary) = present_primary(old).filter(|name| !first && stays(old, name)) {
                        put_first(row, primary);
                    }
                }
            }

            let mut load: SortedMap<&NodeName, u32> = eligible.iter().map(|m| (m.name(), 0)).collect();
            for (row, old) in rows.iter().zip(&group.assignments) {
                let primary = row.first().filter(|name| stays(old, name));
                if let Some(count) = primary.and_then(|name| load.get_mut(name)) {
                    *count += 1;
                }
            }

            for (row, old) in rows.iter_mut().zip(&group.assignments) {
                if row.first().is_some_and(|name| stays(old, name)) {
                    continue;
                }

                let counted = if group.spec.replicated { &old.members[..] } else { &[] };
                let others = counted.iter().map(|replica| &replica.node);
                let best = (row.iter().chain(others).filter_map(leads))
                    .min_by_key(|m| PromotionRank {
                        is_out_of_sync: !may_promote(old, m.name()),
                        is_silent: silent.contains(&m.name()),
                        is_cold: !kept_running(m),
                        is_witness: m.info.weight == 0,
                        primaries: load[m.name()],
                        name: m.name(),
                    })
                    .map(|member| member.name().clone());
                let in_sync = best.clone().filter(|name| may_promote(old, name));

                // A departing primary stays until another replica is in sync, because no other node has its data.
                let departing_primary = || {
                    let serves = |name: &NodeName| find(name).is_some_and(|member| member.status.may_serve());
                    present_primary(old)
                        .filter(|name| group.spec.replicated && serves(name) && may_promote(old, name))
                };
                // No node with a replica is left. A witness (weight 0) never stores data, not even in this case.
                let without_replica = || {
                    let others = eligible.iter().filter(|m| m.info.weight > 0 && !row.contains(m.name()));
                    others
                        .min_by_key(|m| (silent.contains(&m.name()), load[m.name()], m.name()))
                        .map(|member| member.name().clone())
                };

                let Some(first) = in_sync.or_else(departing_primary).or(best).or_else(without_replica) else {
                    continue;
                };
                put_first(row, first);
                if let Some(count) = row.first().and_then(|primary| load.get_mut(primary)) {
                    *count += 1;
                }
            }
        }
    }

    /// Puts the node of one of these replicas first in a partition's row, if one of them may lead and none is first.
    pub fn prefer_replicas(&mut self, partition: PartitionId, previous: &Snapshot, replicas: &[ReplicaId]) {
        let Some(at) = previous.groups.iter().position(|group| group.id == partition.group) else { return };
        let Some(first) = self.rows[at].get(partition.index as usize).map(|row| row.first().cloned()) else {
            return;
        };
        if replicas.iter().any(|replica| first.as_ref() == Some(&replica.node)) {
            return;
        }
        let leads = |replica: &&ReplicaId| {
            self.member(replica.node.as_str()).is_some_and(|member| member.status.may_lead())
        };
        if let Some(node) = replicas.iter().find(leads).map(|replica| replica.node.clone()) {
            put_first(&mut self.rows[at][partition.index as usize], node);
        }
    }

    /// Puts a node first in a partition's row if it may lead. [`Self::promote`] then checks its replica.
    pub fn prefer_primary(&mut self, previous: &Snapshot, partition: PartitionId, node: &NodeName) {
        let may_lead = self.member(node.as_str()).is_some_and(|member| member.status.may_lead());
        let group = previous.groups.iter().position(|group| group.id == partition.group);
        if may_lead
            && let Some(at) = group
            && let Some(row) = self.rows[at].get_mut(partition.index as usize)
        {
            if !row.contains(node) && !row.is_empty() {
                // The node takes the place of the previous primary.
                row.remove(0);
            }
            put_first(row, node.clone());
        }
    }

    /// Returns the groups of the resulting snapshot, with epochs that follow the primaries.
    ///
    /// `released` holds the partitions whose primary released its present epoch. They get a new epoch even if the primary
    /// stays. Otherwise no node would ever serve them again.
    pub fn groups(&self, previous: &Snapshot, released: &BTreeSet<PartitionId>) -> Vec<GroupPlan> {
        let index: SortedMap<&NodeName, u32> = self.members.iter().map(Member::name).zip(0..).collect();
        let next_group = |group: &GroupPlan, rows: &Vec<ReplicaList>, spec: &GroupSpec| GroupPlan {
            id: group.id,
            spec: spec.clone(),
            assignments: (0..)
                .zip(group.assignments.iter().zip(rows))
                .map(|(partition, (old, row))| {
                    let partition = PartitionId { group: group.id, index: partition };
                    let copies: Vec<u32> = row.iter().filter_map(|name| index.get(name).copied()).collect();
                    let first = copies.first().map(|at| &self.members[*at as usize]);
                    let next_primary = first.filter(|member| member.status.may_serve()).map(Member::id);
                    let previous_primary = previous.primary(old).map(Member::id);

                    let primary_changed =
                        next_primary != previous_primary || self.renewed_groups.contains(&group.id);
                    let gets_new_epoch =
                        next_primary.is_some() && (primary_changed || released.contains(&partition));
                    let Record { epoch, revision, members, high } =
                        if gets_new_epoch { old.record().with_next_epoch() } else { old.record() };
                    Assignment { epoch, revision, copies, members, high }
                })
                .collect(),
        };

        let groups = previous.groups.iter().zip(&self.rows).zip(&self.specs);
        groups.map(|((group, rows), spec)| next_group(group, rows, spec)).collect()
    }

    /// Returns whether this draft equals the current snapshot, replica by replica.
    pub fn matches(&self, snapshot: &Snapshot) -> bool {
        let specs = snapshot.groups.iter().map(|group| &group.spec);
        if !self.renewed_groups.is_empty() || !specs.eq(&self.specs) {
            return false;
        }
        let same = |(group, rows): (&GroupPlan, &Vec<ReplicaList>)| {
            group.assignments.len() == rows.len()
                && group.assignments.iter().zip(rows).all(|(assignment, row)| {
                    let names = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name());
                    names.eq(row)
                })
        };
        self.members == snapshot.members && snapshot.groups.iter().zip(&self.rows).all(same)
    }

    /// Returns the partitions that this draft takes from the boot that serves them now, or gives to it under another epoch.
    pub fn handovers(&self, previous: &Snapshot) -> Vec<Handover> {
        let rows = self.rows.iter().flatten();
        let changed = previous.partitions().zip(rows).filter_map(|((partition, old), row)| {
            let from = previous.primary(old)?.id();
            let to = row.first().filter(|name| self.may_serve(name));
            let stays = to.and_then(|name| self.member(name.as_str())).is_some_and(|m| m.id() == from);
            let keeps = stays && !self.renewed_groups.contains(&partition.group);
            (!keeps).then(|| Handover { partition, from: from.clone(), epoch: old.epoch, to: to.cloned() })
        });
        changed.collect()
    }

    /// Leaves a partition with its present primary. The planned replicas of stored data stay in its row.
    pub fn keep_primary(&mut self, previous: &Snapshot, partition: PartitionId) {
        let Some((primary, _)) = previous.primary_of(partition) else { return };
        let Some(at) = previous.groups.iter().position(|group| group.id == partition.group) else { return };
        if previous.groups[at].spec.replicated {
            put_first(&mut self.rows[at][partition.index as usize], primary.node.clone());
        } else {
            self.prefer_primary(previous, partition, &primary.node);
        }
    }

    /// Leaves one partition as it was, if its previous primary is still a member that may serve.
    pub fn keep_partition(&mut self, previous: &Snapshot, partition: PartitionId) {
        let at = previous.groups.iter().position(|group| group.id == partition.group);
        let Some((group, old)) = at.zip(previous.assignment(partition)) else { return };
        let names = old.copies.iter().map(|at| previous.members[*at as usize].name());
        let kept: ReplicaList = names.filter(|name| self.member(name.as_str()).is_some()).cloned().collect();
        if kept.first().is_some_and(|primary| self.may_serve(primary)) {
            self.rows[group][partition.index as usize] = kept;
        }
    }
}
