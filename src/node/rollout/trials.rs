//! Shows that children start in a new release. Only one instance may run, so a trial is an ordinary move.
//!
//! ```text
//!  on the eldest node ─ move ─▶ starting ─▶ on another node ─ it keeps running ─▶ passed
//!          ▲─ it failed there; a pause ─┴─ it fails on every node ─▶ no fault of the release
//! ```
//!
//! A child on another old node passes too. The node that starts after that one has stopped checks it again.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::child::actor_name;
use tumen_core::cluster::member::Member;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::names::needs::Needs;
use tumen_core::names::placement::PlacementStrategy;
use tumen_core::names::restart_limit::RestartLimit;
use tumen_core::names::{Child, Name, Spec};
use tumen_core::supervision::{Restart, Supervision};
use tumen_core::{Kind, NodeBoot};

use super::{Obstacle, STEADY_FOR, eldest, up_members};
use crate::node::{ChildInfo, Node};

/// Pauses between the moves of one trial. Each move interrupts a child that works.
const MOVES: Supervision = Supervision::new().pauses(Duration::from_secs(20), Duration::from_secs(600));

/// The trials that have not passed.
pub(super) struct Trials(Vec<Trial>);

struct Trial {
    subject: Subject,
    /// Beginning of the time without an obstacle.
    steady_since: Instant,
    moves: u32,
    next_move_at: Instant,
    /// The child's number of starts when it was first seen not to run.
    down_since_start: Option<u32>,
}

enum Subject {
    Singleton(Name),
    /// Any child of this kind.
    Kind(Kind),
}

impl Trials {
    pub(super) fn new(node: &Node, singletons: Vec<Name>) -> Self {
        let now = Instant::now();
        let kinds = node.names().child_kinds().into_iter().map(Subject::Kind);
        let subjects = singletons.into_iter().map(Subject::Singleton).chain(kinds);
        let trial = |subject| Trial {
            subject,
            steady_since: now,
            moves: 0,
            next_move_at: now,
            down_since_start: None,
        };
        Self(subjects.map(trial).collect())
    }

    /// Takes the next step of each trial, and returns what they wait for.
    pub(super) async fn check(&mut self, node: &Node) -> Vec<Obstacle> {
        let Some(snapshot) = node.snapshot() else { return vec![Obstacle::too_early()] };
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
    async fn check(&mut self, node: &Node, snapshot: &Snapshot) -> Option<Obstacle> {
        let first = self.subject.find(node, None, |_| true)?;
        let needs = first.spec.needs();
        let hosts = hosts_of(node, snapshot, &first.spec);
        let eldest_host = eldest(hosts.iter().copied())?;
        if !hosts.iter().any(|host| host.id() == node.id()) {
            return None;
        }

        let is_new = |host: &NodeBoot| host != eldest_host || host == node.id();
        if self.subject.find(node, Some(&needs), |host| host.is_some_and(is_new)).is_some() {
            return None;
        }

        let Some(running) = self.subject.find(node, Some(&needs), |host| host.is_some()) else {
            // A child that fails to start tries all its hosts in turn.
            let since = *self.down_since_start.get_or_insert(first.restarts);
            let fails_on_eldest =
                eldest_host == node.id() || first.restarts.abs_diff(since) as usize > hosts.len();
            let weighted = up_members(snapshot).filter(|member| member.info.weight > 0);
            let is_old_kind = eldest(weighted).is_none_or(|eldest| eldest_host.boot <= eldest.boot);

            let text =
                node.name_client().why_not_running(&first.name).unwrap_or_else(|| Obstacle::too_early().text);
            return Some(Obstacle { text, is_of_release: !(is_old_kind && fails_on_eldest) });
        };
        self.down_since_start = None;
        Some(self.move_away(node, &running, eldest_host).await)
    }

    async fn move_away(&mut self, node: &Node, child: &ChildInfo, from: &NodeBoot) -> Obstacle {
        let actor = actor_name(&child.name, &child.spec);
        if Instant::now() >= self.next_move_at {
            self.moves += 1;
            self.next_move_at = Instant::now() + MOVES.pause(self.moves, 0);
            tracing::info!(%actor, from = %from.node, "moving a child, to try its start on a newer node");
            if let Err(error) = node.names().relocate(&child.name, node.config().call_deadline).await {
                tracing::warn!(%actor, %error, "child not moved, retrying");
            }
        }

        let error = node.runtime().lease_guard().overseer().past_of(&actor).last_error;
        let error = error.as_deref().unwrap_or("if that lasts, see the logs of the other nodes");
        let text =
            format!("{actor} runs on {}, and has not kept running on a newer node: {error}", from.node);
        Obstacle { text, is_of_release: true }
    }
}

impl Subject {
    /// Returns a child for whose node `is_wanted` holds. One that doesn't run has no node. Children with other `needs`
    /// have other hosts, and don't count.
    fn find(
        &self,
        node: &Node,
        needs: Option<&Needs>,
        is_wanted: impl Fn(Option<&NodeBoot>) -> bool,
    ) -> Option<ChildInfo> {
        let fits = |child: &Child| {
            can_be_tried(&child.spec)
                && needs.is_none_or(|needs| child.spec.needs() == *needs)
                && is_wanted(child.status.holder().map(|it| &it.node))
        };
        let table = node.names().table();
        let (name, claim) = match self {
            Self::Singleton(name) => {
                let name = node.names().aliases().get(name).unwrap_or_else(|| name.clone());
                (name.clone(), table.claim(&name).filter(|it| it.child().is_some_and(fits))?)
            }
            Self::Kind(kind) => {
                let is_meant = |child: &Child| child.spec.kind == *kind && fits(child);
                table.select(b"", 1, |_, entry| entry.child().is_some_and(is_meant)).pop()?
            }
        };
        ChildInfo::of(node.names(), name, claim)
    }
}

/// A failed trial must not end a child for good, and a placement of the user may keep it on its node.
fn can_be_tried(spec: &Spec) -> bool {
    spec.restart != Restart::Temporary
        && RestartLimit::of(spec).is_none()
        && !matches!(spec.strategy(), PlacementStrategy::Own(_))
}

/// Returns the members that suit a child. Those of weight 0 do so only if no other does.
fn hosts_of<'a>(node: &Node, snapshot: &'a Snapshot, spec: &Spec) -> Vec<&'a Member> {
    let names = node.names();
    let suitable =
        if spec.needs().is_empty() { names.hosts_of(&spec.kind) } else { names.fitting_hosts(spec) };
    let mut hosts: Vec<_> = up_members(snapshot).filter(|member| suitable.contains(member.name())).collect();
    if hosts.iter().any(|host| host.info.weight > 0) {
        hosts.retain(|host| host.info.weight > 0);
    }
    hosts
}
