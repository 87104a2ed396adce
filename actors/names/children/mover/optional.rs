//! Keeps optional moves, which nothing forces, from doing harm.
//!
//! ```text
//!  members that have stayed ─▶ idle children first ─▶ no unfit node ─▶ no kind with a child that runs nowhere ─▶ offers to the children
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Kind, NodeBoot};
use tumen_core::names::children::commands::{MemberFacts, allowed_hosts};
use tumen_core::names::children::pace::MoveResults;
use tumen_core::names::children::planner::{ChildFacts, Move, MoveOrder};
use tumen_core::names::{ChildStatus, Name};
use tumen_core::sorting::{CollectOrdered, SharedSort};

use super::{Mover, TICK_EVERY, takes_orders};
use crate::clock::random_u64;
use crate::names::children::directory_agent::member_facts;
use crate::names::children::supervision_link::{ORDERS_MAX, SupervisionMessage};
use crate::names::registry::peer_requests::{PeerReply, PeerRequest};
use crate::task;

/// Time for a node to list its busy children, or its lost handovers.
const LISTS_WITHIN: Duration = Duration::from_secs(1);
/// Time for which moves wait for a child that restarts.
const RESTARTS_WITHIN: Duration = Duration::from_secs(3);

/// Plans the moves of these children.
pub(super) type Plan<'a> = &'a (dyn Fn(&[ChildFacts]) -> Vec<Move> + Sync);

/// What a mover keeps through changes of members.
#[derive(Default)]
pub(crate) struct Memory {
    /// Time since which this node has seen each member accept children.
    accepts_since: SortedMap<NodeBoot, Instant>,
    /// The last child that did not run again after an optional move.
    down: Option<Name>,
    /// For each job, the members that are known to declare its present form.
    job_hosts: SortedMap<Kind, Vec<NodeBoot>>,
}

impl Memory {
    pub(super) fn handle_members(&mut self, members: &[MemberFacts]) {
        let previous = std::mem::take(&mut self.accepts_since);
        for member in members.iter().filter(|member| member.accepts_children) {
            let since = previous.get(&member.node).copied().unwrap_or_else(Instant::now);
            self.accepts_since.insert(member.node.clone(), since);
        }
    }

    fn may_arrive(&self, planned: &Move) -> bool {
        let hosts = self.job_hosts.get(&planned.kind);
        hosts.zip(planned.order.to.as_ref()).is_none_or(|(hosts, to)| hosts.contains(to))
    }

    pub(super) fn handle_outcome(&mut self, outcome: &MoveResults) {
        if outcome.down.is_some() {
            self.down.clone_from(&outcome.down);
        }
    }
}

impl Mover {
    /// Leaves out the members that have joined within `rebalance_children_after`. They may not stay.
    pub(super) fn without_newcomers(&self, members: &[MemberFacts]) -> Vec<MemberFacts> {
        let memory = self.memory.lock();
        let calm = self.rebalance_after.unwrap_or_default();
        let is_new = |node: &NodeBoot| memory.accepts_since.get(node).is_some_and(|at| at.elapsed() < calm);
        members.iter().filter(|member| !is_new(&member.node)).cloned().collect()
    }

    /// Plans with the busy children as the last choice. Only a plan with moves costs requests.
    pub(super) async fn plan_idle_first(&self, mut children: Vec<ChildFacts>, plan: Plan<'_>) -> Vec<Move> {
        let mut moves = plan(&children);
        if moves.is_empty() {
            return moves;
        }
        let busy = self.busy_children().await;
        if !busy.is_empty() {
            children.iter_mut().for_each(|child| child.is_busy = busy.contains(&child.name));
            moves = plan(&children);
        }

        // Shuffle the busy children. Otherwise the same few children that never finish could block all others.
        moves.shared_sort_by_cached_key(|planned| busy.contains(&planned.order.name).then(random_u64));
        moves
    }

    /// Returns the children that have long work in progress, from the nodes that respond.
    pub async fn busy_children(&self) -> BTreeSet<Name> {
        let mut busy = BTreeSet::new();
        for reply in self.ask_hosts(|| PeerRequest::BusyChildren).await {
            if let PeerReply::BusyChildren(names) = reply {
                busy.extend(names);
            }
        }
        busy
    }

    /// Returns the kinds of which some node has recently lost a handover.
    pub(super) async fn lossy_kinds(&self) -> Vec<String> {
        let mut lossy = Vec::new();
        for reply in self.ask_hosts(|| PeerRequest::LostHandovers).await {
            if let PeerReply::LostHandovers(kinds) = reply {
                lossy.extend(kinds);
            }
        }
        lossy
    }

    async fn ask_hosts(&self, request: fn() -> PeerRequest) -> Vec<PeerReply> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let mut requests = Vec::new();
        for host in snapshot.servers() {
            if host.status.may_serve() {
                requests.push(timeout(LISTS_WITHIN, self.peers.ask(host.id(), request())));
            }
        }
        task::join_all(requests).await.into_iter().flatten().flatten().collect()
    }

    /// Sets the members that can run a job's children. During a deploy, others announce the job's kind with another form, and a
    /// move to them would only interrupt a child.
    pub fn set_job_hosts(&self, hosts: SortedMap<Kind, Vec<NodeBoot>>) {
        self.memory.lock().job_hosts = hosts;
    }

    /// Removes the moves to nodes on which their kinds have last failed to start.
    pub(super) fn hold_back_unfit(&self, moves: &mut Vec<Move>) {
        let start_log = self.table.start_log();
        moves.retain(|planned| {
            planned.order.to.as_ref().is_none_or(|to| !start_log.has_failed_only_on(&planned.kind, to))
        });
    }

    /// A node on which no shard of a job works gets one as a trial, and the others only once that one works.
    pub(super) fn hold_back_untried(&self, moves: &mut Vec<Move>) {
        let jobs: Vec<Kind> = self.memory.lock().job_hosts.keys().cloned().collect();
        if !moves.iter().any(|planned| jobs.contains(&planned.kind)) {
            return;
        }

        // For each job and node that has a shard of it: whether any of these shards works.
        let mut works: BTreeMap<(Kind, NodeBoot), bool> = BTreeMap::new();
        for ChildFacts { name, spec, node, .. } in self.table.shard_facts() {
            let Some(node) = node else { continue };
            let is_running = matches!(self.table.child_status(&name), Some((_, ChildStatus::Running { .. })));
            *works.entry((spec.kind.clone(), node)).or_default() |= is_running;
        }

        let start_log = self.table.start_log();
        moves.retain(|planned| {
            let Some(to) = planned.order.to.as_ref().filter(|_| jobs.contains(&planned.kind)) else {
                return true;
            };
            match works.entry((planned.kind.clone(), to.clone())) {
                Entry::Occupied(works) => *works.get(),
                Entry::Vacant(untried) => {
                    untried.insert(false);
                    !start_log.is_suspect(&planned.kind, to)
                }
            }
        });
    }

    /// Removes the moves of each kind that has recently lost a handover. Returns such a kind.
    pub(super) async fn hold_back_lossy(&self, moves: &mut Vec<Move>) -> Option<Kind> {
        if moves.is_empty() {
            return None;
        }
        let lossy = self.lossy_kinds().await;
        let is_lossy = |planned: &Move| lossy.iter().any(|kind| kind == planned.kind.as_str());
        let kind = moves.iter().find(|planned| is_lossy(planned))?.kind.clone();
        moves.retain(|planned| !is_lossy(planned));
        Some(kind)
    }

    /// Removes the moves to nodes that [can't run a job](Self::set_job_hosts). If a child is not running anywhere, also
    /// removes the moves of its kind, or all moves if this mover has caused the outage. Returns that child.
    pub(super) async fn hold_back(&self, moves: &mut Vec<Move>) -> Option<Name> {
        moves.retain(|planned| self.memory.lock().may_arrive(planned));

        let begun = Instant::now();
        let mut down = self.children_down(moves);
        while !down.is_empty() && begun.elapsed() < RESTARTS_WITHIN {
            sleep(TICK_EVERY * 5).await;
            down.retain(|(name, _)| self.is_down(name));
        }

        let mut memory = self.memory.lock();
        memory.down.take_if(|name| !self.is_down(name));
        if memory.down.is_some() && !moves.is_empty() {
            moves.clear();
            return memory.down.clone();
        }
        let kinds = down.iter().map(|(_, kind)| kind).collect_set();
        moves.retain(|planned| !kinds.contains(&planned.kind));
        down.first().map(|(name, _)| name.clone())
    }

    /// Returns the children of these moves' kinds that run nowhere, although a node would take them.
    pub(super) fn children_down(&self, moves: &[Move]) -> Vec<(Name, Kind)> {
        if moves.is_empty() {
            return Vec::new();
        }
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let members = member_facts(&snapshot);
        let kinds = moves.iter().map(|planned| &planned.kind).collect_set();

        let mut down = Vec::new();
        for (name, claim) in self.table.restarting_children() {
            let Some(child) = claim.child() else { continue };
            if kinds.contains(&child.spec.kind) && !allowed_hosts(&members, &child.spec).is_empty() {
                down.push((name, child.spec.kind.clone()));
            }
        }
        down
    }

    /// Offers their moves to the children that have not stopped yet. Returns the other orders.
    pub(super) fn offer(&self, orders: Vec<MoveOrder>) -> Vec<MoveOrder> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let mut by_host: SortedMap<NodeBoot, Vec<MoveOrder>> = SortedMap::new();
        let mut others = Vec::new();
        for order in orders {
            match self.host_for_offer(&snapshot, &order.name) {
                Some(host) => by_host.entry(host).or_default().push(order),
                None => others.push(order),
            }
        }

        for (host, orders) in by_host {
            for orders in orders.chunks(ORDERS_MAX).map(<[_]>::to_vec) {
                self.link.send(&host, SupervisionMessage::Offers { cluster: snapshot.cluster, orders });
            }
        }
        others
    }

    fn host_for_offer(&self, snapshot: &Snapshot, name: &Name) -> Option<NodeBoot> {
        let (_, status) = self.table.child_status(name)?;
        if matches!(status, ChildStatus::Stopping { .. }) || !takes_orders(snapshot, name) {
            return None;
        }
        let host = status.node()?;
        snapshot.member(host.node.as_str()).map(|_| host.clone())
    }

    fn is_down(&self, name: &Name) -> bool {
        self.table.child_status(name).is_some_and(|(_, status)| status.holder().is_none())
    }
}
