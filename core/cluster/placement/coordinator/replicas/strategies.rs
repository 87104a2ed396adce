//! Computes layouts with the strategies: for the first snapshot, for a rebalance and for a preview.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::previous_replicas::PreviousReplicas;
use super::replica_placement::{
    candidates, layout_of, wanted_replicas, with_drained_replicas, without_directories,
};
use crate::assignment::{self, Candidate, Layout, Problem, Strategy, certificate};
use crate::cluster::consensus::control::BootstrapRecord;
use crate::cluster::deploys::programs::Programs;
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::membership::silent_members::Presence;
use crate::cluster::placement::coordinator::ask_error::AskError;
use crate::cluster::placement::coordinator::members::departure_tracker::DepartureTracker;
use crate::cluster::placement::coordinator::primaries::Primaries;
use crate::cluster::placement::draft::{Draft, ReplicaList};
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Snapshot};
use crate::cluster::replication::replica_set::ReplicaId;
use crate::ids::{Epoch, GroupId, NodeBoot, NodeName, PartitionId, Revision};
use crate::sorting::SharedSort;

/// Change of one partition between two snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The nodes that have the partition's replicas before the move, with the primary first.
    pub from: Vec<NodeName>,
    /// The nodes that have the partition's replicas after the move, with the primary first.
    pub to: Vec<NodeName>,
}

/// How partitions would move if the members changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    /// Every user partition whose replicas or primary would change.
    pub moves: Vec<Move>,
    /// Cost of the change, and the least possible cost.
    pub certificate: certificate::Certificate,
}

/// The user's own strategies, in addition to the built-in ones.
pub(crate) struct Strategies {
    custom: Vec<Box<dyn Strategy>>,
    previous_replicas: PreviousReplicas,
}

/// Where the replicas of a group are. The fields are those of [`Problem`].
#[derive(Clone, Copy, Default)]
struct Present<'a> {
    previous: Option<&'a Layout>,
    in_sync: Option<&'a Layout>,
    ghosts: Option<&'a Layout>,
}

impl Strategies {
    pub(crate) fn new(custom: Vec<Box<dyn Strategy>>) -> Self {
        Self { custom, previous_replicas: PreviousReplicas::default() }
    }

    /// A snapshot was applied after `previous`.
    pub(crate) fn handle_snapshot(&mut self, previous: &Snapshot, next: &Snapshot) {
        self.previous_replicas.handle_snapshot(previous, next);
    }

    /// Adds the groups to a cluster's first snapshot.
    pub(crate) fn assign_first(
        &self,
        snapshot: &mut Snapshot,
        bootstrap: &BootstrapRecord,
        departures: &DepartureTracker,
        primaries: &Primaries,
    ) -> Result<(), AskError> {
        let members = &snapshot.members;
        for (id, spec) in &bootstrap.groups {
            let nodes = candidates(departures, *id, spec, members, None);
            let layout = self.compute_layout(nodes, spec, members, Present::default(), primaries)?;
            let assignments = rows_of(&layout).iter().map(|row| first_assignment(row, members)).collect();
            snapshot.groups.push(GroupPlan { id: *id, spec: spec.clone(), assignments });
        }
        if let Some(at) = snapshot.groups.iter().position(|group| group.id == GroupId::Users) {
            let mut rows = rows_of(&layout_of(snapshot, &snapshot.groups[at]));
            primaries.steer(&mut rows, snapshot, members);
            snapshot.groups[at].assignments = rows.iter().map(|row| first_assignment(row, members)).collect();
        }
        Ok(())
    }

    /// Returns the draft with the rows that the strategies compute for its members.
    pub(crate) fn balance(
        &self,
        snapshot: &Snapshot,
        mut draft: Draft,
        departures: &DepartureTracker,
        voters: &BTreeSet<NodeName>,
        primaries: &Primaries,
    ) -> Result<Draft, AskError> {
        let promotable = primaries.promotable_snapshot(snapshot, &draft.members);
        for (at, group) in promotable.groups.iter().enumerate() {
            let mut previous = layout_of(snapshot, group);
            let mut in_sync = group.spec.replicated.then(|| in_sync_of(snapshot, group));
            let mut ghosts = None;
            if group.id == GroupId::Users {
                ghosts = self.previous_replicas.of_returning(snapshot, &draft.members);
                let pinned = primaries.pinned(snapshot, &draft.members);
                previous = pinned.hide_in_rows(previous, group.spec.replication);
                in_sync = in_sync.map(|layout| pinned.hide_in_sync(layout));
            }

            draft.specs[at].replication =
                wanted_replicas(departures, group.id, &draft.specs[at], &draft.members);
            let spec = &draft.specs[at];
            let mut nodes = candidates(departures, group.id, spec, &draft.members, Some(&previous));
            let left_out = without_directories(departures, voters, snapshot, group, spec, &draft.members);
            nodes.iter_mut().filter(|node| left_out.contains(&&node.name)).for_each(|node| node.weight = 0);

            let present =
                Present { previous: Some(&previous), in_sync: in_sync.as_ref(), ghosts: ghosts.as_ref() };
            let layout = self.compute_layout(nodes, spec, &draft.members, present, primaries)?;
            let layout = with_drained_replicas(
                departures,
                layout,
                snapshot,
                &snapshot.groups[at],
                spec,
                &draft.members,
            );
            draft.rows[at] = rows_of(&layout);
        }

        primaries.apply_pins(&mut draft, snapshot);
        primaries.promote(&mut draft, snapshot, |_| true);
        if let Some(users) = snapshot.groups.iter().position(|group| group.id == GroupId::Users)
            && draft.specs[users] == snapshot.users().spec
        {
            primaries.move_displaced_first(&mut draft.rows[users], &promotable, &draft.members);
        }
        Ok(draft)
    }

    /// Computes the moves if `add` nodes of the default weight joined and those in `remove` left. Changes nothing.
    pub(crate) fn preview(
        &self,
        snapshot: &Snapshot,
        add: usize,
        remove: &[NodeName],
        me: &NodeInfo,
        departures: &DepartureTracker,
        primaries: &Primaries,
    ) -> Result<Preview, AskError> {
        if let Some(stranger) = remove.iter().find(|name| snapshot.member(name.as_str()).is_none()) {
            return Err(AskError::NoSuchNode(stranger.clone()));
        }

        let mut members: Vec<Member> = snapshot.members.clone();
        members.retain(|member| !remove.contains(member.name()));
        members.extend((1..).filter_map(|n| imagined_member(n, snapshot, me)).take(add));
        members.shared_sort_by(|a, b| a.name().cmp(b.name()));

        let users = snapshot.users();
        let previous = layout_of(snapshot, users);
        let pinned = primaries.pinned(snapshot, &members);
        let unpinned = pinned.hide_in_rows(previous.clone(), users.spec.replication);
        let nodes = candidates(departures, users.id, &users.spec, &members, Some(&previous));
        let present = Present { previous: Some(&unpinned), ..Present::default() };
        let layout = self.compute_layout(nodes.clone(), &users.spec, &members, present, primaries)?;
        let layout = with_drained_replicas(departures, layout, snapshot, users, &users.spec, &members);
        let mut rows = rows_of(&layout);
        pinned.apply(&mut rows, snapshot, &members);
        primaries.steer(&mut rows, snapshot, &members);
        primaries.move_displaced_first(&mut rows, snapshot, &members);
        let layout = Layout::from_names(&rows);

        let problem = Problem::new(&nodes, users.spec.partitions, users.spec.replication).after(&previous);
        let moves = (0..users.spec.partitions).filter_map(|index| {
            let from: Vec<NodeName> = previous.names(index).cloned().collect();
            let to: Vec<NodeName> = layout.names(index).cloned().collect();
            (from != to).then_some(Move { partition: PartitionId { group: GroupId::Users, index }, from, to })
        });
        Ok(Preview { moves: moves.collect(), certificate: assignment::certify(&problem, &layout) })
    }

    /// Returns the layout that the group's strategy computes for these members, after checking it. `nodes` has one
    /// candidate for each member.
    fn compute_layout(
        &self,
        mut nodes: Vec<Candidate>,
        spec: &GroupSpec,
        members: &[Member],
        Present { previous, in_sync, ghosts }: Present<'_>,
        primaries: &Primaries,
    ) -> Result<Layout, AskError> {
        let waits = primaries.failbacks().waiting_filter(members);
        if spec.replication == 1 && !spec.replicated {
            // The only node of a partition is its primary.
            nodes
                .iter_mut()
                .zip(members)
                .filter(|(_, member)| waits(member))
                .for_each(|(node, _)| node.weight = 0);
        }

        let leads_nothing = |m: &&Member| {
            !m.status.may_lead() || waits(m) || (spec.replicated && m.presence() == Presence::Silent)
        };
        let copies_only: Vec<NodeName> =
            members.iter().filter(leads_nothing).map(|m| m.name().clone()).collect();
        let mut problem = Problem::new(&nodes, spec.partitions, spec.replication);
        problem.previous = previous;
        problem.ghosts = ghosts;
        problem.copies_only = &copies_only;
        problem.in_sync = in_sync;
        problem.warm_only = in_sync.is_some();

        let failed = |err: String| AskError::Strategy { strategy: spec.strategy.clone(), why: err };
        let assigned = match self.custom.iter().find(|strategy| strategy.name() == spec.strategy) {
            Some(custom) => custom.assign(&problem),
            None => assignment::strategies::by_name(&spec.strategy)
                .map_err(|e| failed(e.to_string()))?
                .assign(&problem),
        };
        let layout = assigned.map_err(|e| failed(e.to_string()))?;
        assignment::check(&problem, &layout).map_err(|e| failed(e.to_string()))?;
        Ok(layout)
    }
}

fn imagined_member(number: u32, snapshot: &Snapshot, me: &NodeInfo) -> Option<Member> {
    let name = NodeName::new(&format!("new-{number}")).ok()?;
    if snapshot.member(name.as_str()).is_some() {
        return None;
    }
    let id = NodeBoot::new(name, crate::ids::Boot::ZERO);
    let weight = crate::cluster::membership::member::WEIGHT_DEFAULT;
    let programs = Programs::of(&snapshot.members);
    let fittest = snapshot.servers().map(|member| &member.info).min_by_key(|node| programs.deficit(node));
    Some(Member {
        info: NodeInfo { id, weight, zone: None, ..fittest.unwrap_or(me).clone() },
        status: Status::Up,
    })
}

/// Returns the certificate of one group's change between two snapshots, which states its cost.
pub fn certify_change(
    previous: Option<&Snapshot>,
    next: &Snapshot,
    group: GroupId,
) -> Option<certificate::Certificate> {
    let next_group = next.group(group)?;
    let weight = |m: &Member| if group == GroupId::Users && next.leaves_out(m) { 0 } else { m.info.weight };
    let nodes: Vec<Candidate> = (next.members.iter())
        .map(|m| Candidate { name: m.name().clone(), zone: m.info.zone.clone(), weight: weight(m) })
        .collect();
    let copies_only: Vec<NodeName> =
        next.members.iter().filter(|m| !m.status.may_lead()).map(|m| m.name().clone()).collect();
    let before = previous.and_then(|snapshot| Some(layout_of(snapshot, snapshot.group(group)?)));
    let mut problem = Problem::new(&nodes, next_group.spec.partitions, next_group.spec.replication);
    problem.previous = before.as_ref();
    problem.copies_only = &copies_only;
    Some(assignment::certify(&problem, &layout_of(next, next_group)))
}

/// Returns the members that hold all state of each partition. A partition that never opened has no state, so all members
/// qualify.
fn in_sync_of(snapshot: &Snapshot, group: &GroupPlan) -> Layout {
    let mut layout = Layout::new(snapshot.members.iter().map(|member| member.name().clone()).collect());
    layout.reserve(group.assignments.len(), group.spec.replication as usize);
    let all_members: Vec<u32> = (0..snapshot.members.len() as u32).collect();
    for assignment in &group.assignments {
        let index = |replica: &ReplicaId| Some(snapshot.member_index(replica.node.as_str())? as u32);
        match assignment.members.is_empty() {
            true => layout.push_row(&all_members),
            false => layout.push_row(&assignment.members.iter().filter_map(index).collect::<Vec<u32>>()),
        }
    }
    layout
}

fn rows_of(layout: &Layout) -> Vec<ReplicaList> {
    let names = layout.nodes();
    layout.rows().map(|row| row.iter().map(|at| names[*at as usize].clone()).collect()).collect()
}

fn first_assignment(row: &[NodeName], members: &[Member]) -> Assignment {
    let index = |name: &NodeName| members.binary_search_by(|m| m.name().cmp(name)).ok().map(|at| at as u32);
    let copies: Vec<u32> = row.iter().filter_map(index).collect();
    let epoch = if copies.is_empty() { Epoch::ZERO } else { Epoch::ZERO.next() };
    Assignment { epoch, revision: Revision::ZERO, copies, members: Vec::new(), high: 0 }
}
