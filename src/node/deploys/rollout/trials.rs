//! Shows that children start in a new release. Only one instance may run, so a trial is an optional move.
//!
//! ```text
//!  on another node ─ move ─▶ starting here ─▶ it keeps running ─▶ passed
//!          ▲─ it failed; a pause ─┴─ it fails on every node ─▶ no fault of the release
//! ```
//!
//! A release is tried once. A set, a kind or a singleton passes without a move if it runs on a node with this release, or if the
//! oldest node has this release. Once a kind has failed here and worked elsewhere, only an operator repeats its trial. No
//! trial moves a child that an operator has pinned.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::names::children::mover::Mover;
use tumen_actors::supervision::Reported;
use tumen_actors::supervision::own_starts::{Family, Starts};
use tumen_core::NodeBoot;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::{Child, ChildStatus, Claim, Name, Specification};
use tumen_core::supervision::{Restart, Supervision, Trouble};
use tumen_core::wire::stable_hash;

use super::own_failures;
use crate::node::children::name_client::KnownChild;
use crate::node::deploys::rollout_blockers::{Evidence, RolloutBlocker, STEADY_FOR, eldest, up_members};
use crate::node::handle::Node;

/// Pauses between the moves of one trial. Each move interrupts a child that works.
const MOVES: Supervision = Supervision::new().pauses(Duration::from_secs(20), Duration::from_secs(600));
/// Time after which a move is repeated that has not reached this node, because its child was busy or another move overtook it.
const ARRIVES_WITHIN: Duration = Duration::from_secs(5);
/// Number of moves that busy children may decline. The deploy would interrupt them too, and must not wait for ever.
const OFFERS_MAX: u32 = 24;
/// Number of further moves that may miss this node.
const MISSED_MOVES_MAX: u32 = 2;
/// Number of children among which a node picks one.
const CHOICES_MAX: usize = 64;

/// The trials that have not passed.
pub(super) struct Trials(Vec<Trial>);

struct Trial {
    subject: TrialTarget,
    /// Beginning of the time without an obstacle.
    steady_since: Instant,
    /// Number of moves that have reached this node.
    moves: u32,
    /// Number of moves since the last of those.
    misses: u32,
    moved_at: Instant,
    /// The child of the last move.
    moved: Option<Name>,
    /// Its number of restarts at that time.
    restarts_before: u32,
    reported: Option<Reported>,
    /// The child's number of starts when it was first seen not to run.
    down_since_start: Option<u32>,
}

enum TrialTarget {
    Singleton(Name),
    /// Any child of this set or kind.
    Family(Family),
}

impl Trials {
    pub(super) fn new(node: &Node) -> Self {
        let now = Instant::now();
        let own = node.declarations().own().work.values();
        let singletons = own.filter(|work| !work.is_set()).map(|work| work.name.clone());
        let kinds = node.names().child_kinds().into_iter().map(Family::Kind);
        let sets = node.shard_client().sets.names().into_iter().map(Family::Set);
        let subjects =
            singletons.map(TrialTarget::Singleton).chain(kinds.chain(sets).map(TrialTarget::Family));
        let trial = |subject| Trial {
            subject,
            steady_since: now,
            moves: 0,
            misses: 0,
            moved_at: now,
            moved: None,
            restarts_before: 0,
            reported: None,
            down_since_start: None,
        };
        Self(subjects.map(trial).collect())
    }

    /// Takes the next step of each trial, and returns what they wait for.
    pub(super) async fn check(&mut self, node: &Node) -> Vec<RolloutBlocker> {
        let Some(snapshot) = node.snapshot() else { return vec![RolloutBlocker::too_early()] };
        let begun = Instant::now();
        let mut obstacles = Vec::new();
        for trial in &mut self.0 {
            if let Some(obstacle) = trial.check(node, &snapshot).await {
                trial.steady_since = Instant::now();
                obstacles.push(obstacle);
            }
        }
        self.0.retain(|trial| trial.steady_since + STEADY_FOR > begun);
        obstacles
    }

    pub(super) const fn have_passed(&self) -> bool {
        self.0.is_empty()
    }
}

impl Trial {
    async fn check(&mut self, node: &Node, snapshot: &Snapshot) -> Option<RolloutBlocker> {
        let _former_report = self.reported.take();
        // A small set soon takes its shard back.
        if let TrialTarget::Family(set @ Family::Set(_)) = &self.subject
            && matches!(
                node.runtime().lease_guard().actor_tracker().own_starts().of(set),
                Some(Starts::Succeeded)
            )
        {
            return None;
        }

        let pins = node.names().mover().pins();
        let may_move = |name: &[u8], child: &Child| {
            let is_pinned = child.status.holder().is_some_and(|it| pins.holds_child(name, &it.node));
            can_be_tried(&child.spec) && !is_pinned
        };
        let first = self.subject.find(node, may_move)?;
        // The new form of a job starts only after the last node with the previous form has left.
        if !node.names().can_run(&first.spec.kind, &first.name) {
            return None;
        }
        let hosts = hosts_of(node, snapshot, &first.spec);
        let eldest_host = eldest(hosts.iter().copied())?;
        if !hosts.iter().any(|host| host.id() == node.id()) {
            return None;
        }

        let is_costly = hosts.iter().any(|host| host.info.unbalanced_kinds().contains(&first.spec.kind));
        let Some(alike) = with_same_release(node, &hosts).await else {
            return Some(RolloutBlocker::too_early());
        };
        let is_established = alike.contains(&eldest_host);

        // Children with other needs have other hosts.
        let needs = first.spec.needs();
        let fits = |child: &Child| can_be_tried(&child.spec) && child.spec.needs() == needs;
        let fits_and_may_move = |name: &[u8], child: &Child| fits(child) && may_move(name, child);
        let has_tried = |host: &NodeBoot| is_established || alike.contains(&host);
        let is_tried = |_: &[u8], child: &Child| {
            fits(child) && child.status.holder().is_some_and(|it| has_tried(&it.node))
        };
        // A node that has started after this one may be trying the child itself.
        let keeps_child = |host: &NodeBoot| is_costly || host.boot > node.id().boot;
        let is_new = |host: &NodeBoot| has_tried(host) || (host != eldest_host && keeps_child(host));
        let runs_on_new =
            |_: &[u8], child: &Child| fits(child) && child.status.holder().is_some_and(|it| is_new(&it.node));

        let mut own = None;
        if !is_costly && eldest_host != node.id() {
            own = self.pick_own(node, self.subject.find(node, is_tried).is_some(), fits_and_may_move);
        }
        if own.is_none() && self.subject.find(node, runs_on_new).is_some() {
            return None;
        }

        let running = || {
            self.subject
                .find(node, |name, child| fits_and_may_move(name, child) && child.status.holder().is_some())
        };
        let child = own.or_else(running).unwrap_or(first);
        let Some(holder) = child.stage.holder() else {
            // A child that fails to start tries all its hosts in turn.
            let since = *self.down_since_start.get_or_insert(child.restarts);
            let fails_on_eldest =
                eldest_host == node.id() || child.restarts.abs_diff(since) as usize > hosts.len();
            let weighted = up_members(snapshot).filter(|member| member.info.weight > 0);
            let is_old_kind = eldest(weighted).is_none_or(|eldest| eldest_host.boot <= eldest.boot);

            let (text, evidence) = describe_downtime(node, &child);
            let is_of_release = !(is_old_kind && fails_on_eldest);
            return Some(RolloutBlocker { text, is_of_release, evidence });
        };
        self.down_since_start = None;
        Some(self.move_here(node, &child, &holder.node).await)
    }

    /// Returns the child that has to start on this node, if its family has several and none has started here.
    fn pick_own(
        &self,
        node: &Node,
        is_tried: bool,
        fits: impl Fn(&[u8], &Child) -> bool,
    ) -> Option<KnownChild> {
        let TrialTarget::Family(family) = &self.subject else { return None };
        let can_arrive = self.misses <= OFFERS_MAX + MISSED_MOVES_MAX;
        match node.runtime().lease_guard().actor_tracker().own_starts().of(family) {
            Some(Starts::Succeeded) => return None,
            // A child that starts nowhere proves nothing about this node.
            Some(Starts::Failed { child, .. }) if is_tried && self.moved.is_none() => {
                node.names().lookup(&child)?;
            }
            None if is_tried || !can_arrive => return None,
            Some(Starts::Failed { .. }) | None => {}
        }

        // In an outage, each further move would end a child that works.
        let moved = self.moved.as_ref().and_then(|name| node.name_client().child_info(name));
        if moved.as_ref().is_some_and(|child| child.stage.holder().is_none()) {
            return moved;
        }

        // The start of a child that a rebalance brings here is the trial. The next node of a stopping child isn't known yet.
        let may_arrive = |_: &[u8], child: &Child| match &child.status {
            ChildStatus::Starting { node: host } => host == node.id(),
            ChildStatus::Stopping { moves, .. } => *moves,
            ChildStatus::Waiting | ChildStatus::Running { .. } => false,
        };
        if let Some(arriving) = self.subject.find(node, may_arrive) {
            return Some(arriving);
        }

        let running = running_in(node, family, CHOICES_MAX, fits);
        if running.len() < 2 {
            return None;
        }

        // A rebalance may begin at the same moment. If both pick the same shard, only that shard moves.
        let turn = u64::from(self.misses + self.moves);
        if turn == 0
            && matches!(family, Family::Set(_))
            && let Some(due) = node.names().mover().shards_due_here().iter().find(|it| running.contains(it))
        {
            return node.name_client().child_info(due);
        }

        // Nodes that start together should pick different ones, and a busy child is followed by another.
        let choice = stable_hash(node.name().as_str().as_bytes()).wrapping_add(turn) % running.len() as u64;
        node.name_client().child_info(&running[choice as usize])
    }

    async fn move_here(&mut self, node: &Node, child: &KnownChild, from: &NodeBoot) -> RolloutBlocker {
        let actor = actor_name(&child.name, &child.spec);
        let family = Family::of(&child.spec.kind, &child.name);
        let own_starts = node.runtime().lease_guard().actor_tracker().own_starts().of(&family);

        // Another singleton of the kind may have started here, so the child itself must have restarted.
        let moved = self.moved.as_ref().and_then(|name| node.name_client().child_info(name));
        let has_arrived = own_starts.is_some() && moved.is_some_and(|it| it.restarts != self.restarts_before);
        let is_quick = !has_arrived && self.misses <= OFFERS_MAX + MISSED_MOVES_MAX;
        let delay = if is_quick { ARRIVES_WITHIN } else { MOVES.pause(self.moves + 1, 0) };
        let has_failed = node.names().table().start_log().has_failed_only_on(&child.spec.kind, node.id());
        if !has_failed && (self.moved.is_none() || self.moved_at.elapsed() >= delay) {
            self.moves += u32::from(!is_quick);
            self.misses = if has_arrived { 0 } else { self.misses + 1 };
            self.moved_at = Instant::now();
            self.moved = Some(child.name.clone());
            self.restarts_before = child.restarts;

            tracing::info!(%actor, from = %from.node, "moving a child, to try its start on a newer node");
            let begin = if self.misses > OFFERS_MAX { Mover::move_to } else { Mover::offer_move_to };
            if !begin(node.names().mover(), &child.name, node.id().clone())
                && let Err(error) = node.names().relocate(&child.name, node.config().call_deadline).await
            {
                tracing::warn!(%actor, %error, "child not moved, retrying");
            }
        }

        self.reported = own_failures::report(node, &child.spec.kind);
        let error = last_error_here(node, child);
        let evidence = if error.is_some() { Evidence::Error } else { Evidence::Nothing };
        let error = error
            .as_deref()
            .unwrap_or("it moves once it is idle; if that lasts, see the logs of the other nodes");
        let text =
            format!("{actor} runs on {}, and has not kept running on a newer node: {error}", from.node);
        RolloutBlocker { text, is_of_release: true, evidence }
    }
}

impl TrialTarget {
    fn find(&self, node: &Node, is_wanted: impl Fn(&[u8], &Child) -> bool) -> Option<KnownChild> {
        let (name, claim) = match self {
            Self::Singleton(name) => {
                let name = node.names().aliases().get(name).unwrap_or_else(|| name.clone());
                let claim = node
                    .names()
                    .table()
                    .claim(&name)
                    .filter(|it| it.child().is_some_and(|child| is_wanted(name.as_bytes(), child)))?;
                (name, claim)
            }
            Self::Family(family) => select(node, family, 1, &is_wanted).pop()?,
        };
        KnownChild::of(node.names(), name, claim)
    }
}

/// Says why a child isn't running.
fn describe_downtime(node: &Node, child: &KnownChild) -> (String, Evidence) {
    let Some(state) = node.name_client().reason_not_running(&child.name) else {
        return (RolloutBlocker::too_early().text, Evidence::Nothing);
    };
    let problem = node.name_client().problem_of(&child.name).map(|(problem, _)| problem);
    if problem == Some(Trouble::FailsToStart) {
        return (state, Evidence::Error);
    }

    // Health has no error while a trial is repeated, but this node remembers the previous one.
    if let Some(error) = last_error_here(node, child) {
        return (format!("{state}; the last error on {} was: {error}", node.name()), Evidence::Error);
    }
    (state, if problem.is_some() { Evidence::Symptom } else { Evidence::Nothing })
}

/// Returns the last error of a family that has never started on this node, or else the child's own last error here.
fn last_error_here(node: &Node, child: &KnownChild) -> Option<String> {
    let actor_tracker = node.runtime().lease_guard().actor_tracker();
    match actor_tracker.own_starts().of(&Family::of(&child.spec.kind, &child.name)) {
        Some(Starts::Failed { reason, .. }) => Some(reason),
        _ => actor_tracker.past_of(&actor_name(&child.name, &child.spec)).last_error,
    }
}

/// Returns the hosts with this node's release. `None`: one of them doesn't answer.
pub(super) async fn with_same_release<'a>(node: &Node, hosts: &[&'a Member]) -> Option<Vec<&'a NodeBoot>> {
    let mut alike = Vec::new();
    for host in hosts {
        if node.declarations().has_same_release(host.id()).await? {
            alike.push(host.id());
        }
    }
    Some(alike)
}

/// Returns up to `limit` running children of a family.
pub(super) fn running_in(
    node: &Node,
    family: &Family,
    limit: usize,
    is_wanted: impl Fn(&[u8], &Child) -> bool,
) -> Vec<Name> {
    let running =
        select(node, family, limit, &|name, child| child.status.holder().is_some() && is_wanted(name, child));
    running.into_iter().map(|(name, _)| name).collect()
}

/// Leaves out the builder's singletons, which have trials of their own.
fn select(
    node: &Node,
    family: &Family,
    limit: usize,
    is_wanted: &dyn Fn(&[u8], &Child) -> bool,
) -> Vec<(Name, Claim)> {
    let prefix: &[u8] = if let Family::Set(set) = family { set.as_bytes() } else { &[] };
    let declarations = node.declarations();
    node.names().table().select(prefix, limit, |name, entry| {
        let Some(child) = entry.child() else { return false };
        Family::of(&child.spec.kind, name) == *family
            && is_wanted(name.as_bytes(), child)
            && !declarations.own().work.contains_key(name)
    })
}

/// A failed trial must not end a child for good, and a placement of the user may keep it on its node.
fn can_be_tried(spec: &Specification) -> bool {
    spec.restart != Restart::Temporary && !matches!(spec.strategy(), PlacementStrategy::Own(_))
}

/// Returns the members that suit a child. Those of weight 0 do so only if no other does.
fn hosts_of<'a>(node: &Node, snapshot: &'a Snapshot, spec: &Specification) -> Vec<&'a Member> {
    let names = node.names();
    let suitable =
        if spec.needs().is_empty() { names.hosts_of(&spec.kind) } else { names.fitting_hosts(spec) };
    let mut hosts: Vec<_> = up_members(snapshot).filter(|member| suitable.contains(member.name())).collect();
    if hosts.iter().any(|host| host.info.weight > 0) {
        hosts.retain(|host| host.info.weight > 0);
    }
    hosts
}
