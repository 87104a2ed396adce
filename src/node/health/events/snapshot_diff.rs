//! Events that result from the difference between two snapshots: members, the new snapshot itself, and moves. This module
//! also reports the nodes that a disconnected node has lost, because it receives no snapshots.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use tumen_core::cluster::membership::local_view::Connectivity;
use tumen_core::cluster::membership::member::{Member, Status};
use tumen_core::cluster::placement::snapshot::{Assignment, Snapshot};
use tumen_core::{NodeBoot, NodeName, PartitionId};

use crate::node::health::cluster_event::{
    EventKind, MoveReason, NodeDownReason, PartitionRef, RebalanceTrigger, Rejoined,
};
use crate::node::workers::partition::Partition;

/// Maximum number of absent nodes whose replicas are remembered.
const REMEMBERED_MAX: usize = 1_024;
/// Maximum number of partitions in the lists of an event.
const NAMED_MAX: usize = 256;

/// The absent nodes with the replicas that they held.
#[derive(Debug, Default)]
pub(super) struct AbsentNodes {
    nodes: BTreeMap<NodeName, AbsentNode>,
    /// Nodes that this node lost while it was isolated. No snapshot has reported them yet.
    unreachable: BTreeSet<NodeBoot>,
}

#[derive(Debug)]
struct AbsentNode {
    since: Instant,
    primaries: Vec<PartitionRef>,
    replicas: Vec<PartitionRef>,
}

impl AbsentNodes {
    /// Records that a node is absent, with its replicas in the last snapshot that contained it.
    fn add(&mut self, now: Instant, name: &NodeName, before: &Snapshot) {
        let held = Partition::on(before, name.as_str()).unwrap_or_default();
        let (primaries, replicas): (Vec<Partition>, Vec<Partition>) =
            held.into_iter().partition(|one| one.primary_node.as_ref() == Some(name));
        let references = |all: Vec<Partition>| {
            all.into_iter().map(|Partition { id, name, .. }| PartitionRef { id, name }).collect()
        };
        let node =
            AbsentNode { since: now, primaries: references(primaries), replicas: references(replicas) };
        self.nodes.insert(name.clone(), node);
        if self.nodes.len() > REMEMBERED_MAX
            && let Some(oldest) =
                self.nodes.iter().min_by_key(|(_, node)| node.since).map(|(name, _)| name.clone())
        {
            self.nodes.remove(&oldest);
        }
    }

    /// Removes a node that returned. Returns how long it was away and what it held, if this node knows.
    fn take(&mut self, now: Instant, name: &NodeName) -> Option<Rejoined> {
        let AbsentNode { since, mut primaries, mut replicas } = self.nodes.remove(name)?;
        let away = now.duration_since(since);
        let primaries_held = primaries.len() as u64;
        let replicas_held = replicas.len() as u64;
        primaries.truncate(NAMED_MAX);
        replicas.truncate(NAMED_MAX);
        Some(Rejoined { away, primaries_held, replicas_held, primaries, replicas })
    }

    /// Reports changes of the nodes that this node can reach. While the node is isolated, no snapshot reports lost
    /// members. This method therefore reports each of them as down once, and as up when the same boot is reachable
    /// again. A member that returned with a new boot is reported by the snapshot that admits it.
    pub(super) fn handle_connectivity(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        connectivity: &Connectivity,
    ) -> Vec<EventKind> {
        let mut events = Vec::new();
        for id in self.unreachable.extract_if(.., |id| connectivity.reached.contains(id)).collect::<Vec<_>>()
        {
            events.push(node_up(&id, self.take(now, &id.node)));
        }
        let lost = serving(snapshot).filter(|id| connectivity.cut_off && !connectivity.reached.contains(id));
        for id in lost {
            if self.unreachable.insert(id.clone()) {
                self.add(now, &id.node, snapshot);
                events.push(node_down(id, NodeDownReason::Unreachable));
            }
        }
        events
    }
}

fn node_up(id: &NodeBoot, rejoined: Option<Rejoined>) -> EventKind {
    EventKind::NodeUp { node: id.clone(), rejoined }
}

fn node_down(id: &NodeBoot, reason: NodeDownReason) -> EventKind {
    EventKind::NodeDown { node: id.clone(), reason }
}

/// Moves that a snapshot causes, with their trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Moves {
    /// Number of replicas and primaries that move.
    pub(super) count: u64,
    /// Cause of the moves.
    pub(super) trigger: RebalanceTrigger,
    /// Nodes that caused the moves.
    pub(super) nodes: Vec<NodeName>,
}

/// Returns the events for a new snapshot, in order, and the moves that it causes.
pub(super) fn differences(
    before: Option<&Snapshot>,
    after: &Snapshot,
    absent: &mut AbsentNodes,
    now: Instant,
) -> (Vec<EventKind>, Moves) {
    let mut events = Vec::new();
    let mut moves = Moves { count: 0, trigger: RebalanceTrigger::Balance, nodes: Vec::new() };
    let mut arrived = Vec::new();
    let mut departed = Vec::new();

    for member in before.iter().flat_map(|before| &before.members) {
        if let Some(event) = member_down(member, after) {
            // Each node is reported as down only once.
            let is_reported = absent.unreachable.remove(member.id());
            if member.status.may_serve() {
                departed.push(member.name().clone());
            }
            if member.status.may_serve() && !is_reported {
                before.into_iter().for_each(|before| absent.add(now, member.name(), before));
            }
            if !is_reported {
                events.push(event);
            }
        }
    }

    for id in serving(after).filter(|id| !before.is_some_and(|before| serves(before, id))) {
        arrived.push(id.node.clone());
        events.push(node_up(id, absent.take(now, &id.node)));
    }
    events.push(snapshot_event(after));

    // The first snapshot describes the present state and moves nothing.
    let Some(before) = before else { return (events, moves) };
    for (id, is) in after.partitions().filter(|(id, _)| id.group == tumen_core::GroupId::Users) {
        let Some(was) = before.assignment(id) else { continue };
        let (event, count) = partition_event(before, after, id, was, is);
        moves.count += count;
        events.extend(event);
    }

    let leaving = |member: &&Member| {
        let was = before.member(member.name().as_str());
        member.status == Status::Leaving && was.is_some_and(|was| was.status == Status::Up)
    };
    let drained: Vec<NodeName> =
        after.members.iter().filter(leaving).map(|member| member.name().clone()).collect();
    let triggers = [
        (RebalanceTrigger::NodeDown, departed),
        (RebalanceTrigger::Drain, drained),
        (RebalanceTrigger::NodeUp, arrived),
    ];
    if let Some((trigger, nodes)) = triggers.into_iter().find(|(_, nodes)| !nodes.is_empty()) {
        moves.trigger = trigger;
        moves.nodes = nodes;
    }
    (events, moves)
}

pub(super) fn snapshot_event(snapshot: &Snapshot) -> EventKind {
    EventKind::Snapshot { version: snapshot.version, term: snapshot.term, leader: snapshot.leader.clone() }
}

fn serving(snapshot: &Snapshot) -> impl Iterator<Item = &NodeBoot> {
    snapshot.members.iter().filter(|member| member.status.may_serve()).map(Member::id)
}

fn serves(snapshot: &Snapshot, id: &NodeBoot) -> bool {
    snapshot.member(id.node.as_str()).is_some_and(|member| member.id() == id && member.status.may_serve())
}

/// Returns an event if a member has stopped serving, or if a member that did not serve was removed.
fn member_down(was: &Member, after: &Snapshot) -> Option<EventKind> {
    let is = after.member(was.name().as_str());
    if !was.status.may_serve() {
        return is.is_none().then(|| EventKind::NodeRemoved { node: was.id().clone() });
    }
    let reason = match is {
        Some(is) if is.id() != was.id() => NodeDownReason::Restarted,
        Some(is) if is.status == Status::Lost => NodeDownReason::Lost,
        Some(is) if is.status == Status::Away => NodeDownReason::Away,
        Some(_) => return None,
        None => NodeDownReason::Left,
    };
    Some(node_down(was.id(), reason))
}

/// Returns an event if a partition has a different primary or different replicas, and the number of moves.
fn partition_event(
    before: &Snapshot,
    after: &Snapshot,
    id: PartitionId,
    was: &Assignment,
    is: &Assignment,
) -> (Option<EventKind>, u64) {
    let names = |snapshot: &Snapshot, of: &Assignment| -> Vec<NodeName> {
        of.copies.iter().map(|at| snapshot.members[*at as usize].name().clone()).collect()
    };
    let had = names(before, was);
    let has = names(after, is);
    let added: Vec<_> = has.iter().filter(|name| !had.contains(name)).cloned().collect();
    let removed: Vec<_> = had.iter().filter(|name| !has.contains(name)).cloned().collect();

    // Nodes that may serve and already held a replica provide the data for the others.
    let holds_data = |name: &&NodeName| after.member(name.as_str()).is_some_and(|one| one.status.may_serve());
    let copies_from = had.iter().filter(holds_data).cloned().collect();
    let partition = PartitionRef::of(after, id);
    let primary = |snapshot: &Snapshot, of: &Assignment| snapshot.primary(of).map(|one| one.name().clone());
    let from = primary(before, was);
    let to = primary(after, is);
    let version = after.version;
    let count = added.len() as u64;

    // The same node may become primary in a new epoch. That is a different worker.
    if from != to || was.epoch != is.epoch {
        let reason = move_reason(before, after, was, to.is_some());
        let epoch = is.epoch;
        let event = EventKind::PartitionMoved { partition, from, to, epoch, version, copies_from, reason };
        return (Some(event), count + 1);
    }

    if added.is_empty() && removed.is_empty() {
        return (None, 0);
    }
    (Some(EventKind::PartitionCopies { partition, added, removed, copies_from, version }), count)
}

/// Returns the reason for a new primary, derived from the state of the previous one.
fn move_reason(before: &Snapshot, after: &Snapshot, was: &Assignment, served: bool) -> MoveReason {
    let Some(old) = before.primary(was) else {
        return if served { MoveReason::ServedAgain } else { MoveReason::Unserved };
    };
    match after.member(old.name().as_str()) {
        None => MoveReason::NodeLeft,
        Some(is) if is.id() != old.id() => MoveReason::NodeRestarted,
        Some(is) => match is.status {
            Status::Lost => MoveReason::NodeLost,
            Status::Away => MoveReason::NodeAway,
            Status::Leaving => MoveReason::Drain,
            Status::Up if after.is_silent(is) => MoveReason::NodeLost,
            Status::Up => MoveReason::Balance,
        },
    }
}
