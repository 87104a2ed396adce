//! Automatic rebalancing: the moves that no node or operator is waiting for. One node makes them for the whole cluster.
//!
//! ```text
//!  `UniformActive` ─▶ among the members that have stayed: sets, and with `rebalance_children_after` lasting children ─▶ again
//! ```

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::backoff::Backoff;
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::pace::MoveResults;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::planner::lasting::{Ages, confirmed_by};
use tumen_core::names::children::planner::{ChildFacts, Goal, Move, is_worthwhile};
use tumen_core::names::children::shards;
use tumen_core::names::{Name, directories};

use super::{Mover, TICK_EVERY, pin_unmovable_shards};
use crate::maintenance_timer;
use crate::names::children::directory_agent::member_facts;

/// Interval between checks of the sets.
const CHECK_SETS_EVERY: Duration = Duration::from_millis(500);
/// Interval between checks of all children, which read the whole table.
const CHECK_ALL_EVERY: Duration = Duration::from_secs(10);
/// Longest wait for the table to catch up. A directory that is down must not hold up the others.
const CURRENT_WITHIN: Duration = Duration::from_secs(2);
/// Backoff after a failure. A node on which children don't start would otherwise interrupt them constantly.
const RESTS: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// After this many consecutive plans, each further plan counts as a failure, because the children evidently don't stay
/// where they were moved.
const PLANS_MAX: u32 = 5;

impl Mover {
    /// Never returns.
    pub(super) async fn rebalance(&self, members: &[MemberFacts]) {
        let begun = Instant::now();
        while !self.is_table_current() && begun.elapsed() < CURRENT_WITHIN {
            sleep(TICK_EVERY).await;
        }

        let mut ages = self.rebalance_after.map(|_| Ages::new(&self.table.child_facts(|_| true)));
        let mut rests = Rests { plans: 0, failures: 0, ended_at: begun };
        let mut check_active_at = Some(begun);
        let mut check_all_at = begun;
        let mut stayed = Vec::new();
        let mut was_exact = false;
        loop {
            if check_active_at.is_some_and(|at| Instant::now() >= at) {
                let outcome = self.move_active_children(members).await;
                let is_unfinished = outcome.busy > 0 || outcome.down.is_some() || outcome.lossy.is_some();
                check_active_at = is_unfinished.then(|| Instant::now() + CHECK_ALL_EVERY);
            }

            let previous = std::mem::replace(&mut stayed, self.without_newcomers(members));
            let mut moves = self.plan_sets(&stayed).await;
            self.hold_back_untried(&mut moves);
            if let Some(calm) = self.rebalance_after
                && let Some(ages) = &mut ages
            {
                // Balance exactly once after each change of members. Other plans tolerate one surplus child, so that a
                // child that an operator moves displaces no other child.
                let is_exact = !was_exact && begun.elapsed() >= calm;
                if is_exact || stayed != previous || Instant::now() >= check_all_at {
                    check_all_at = Instant::now() + CHECK_ALL_EVERY;
                    was_exact |= is_exact;
                    moves.extend(self.plan_others(&stayed, ages, usize::from(!is_exact)).await);
                }
            }

            self.hold_back_unfit(&mut moves);
            if !moves.is_empty() {
                let outcome = self.carry_out(moves).await;
                if outcome.moved > 0 {
                    tracing::info!(children = outcome.moved, "children moved, to rebalance the nodes");
                }
                tracing::debug!(?outcome, "rebalance round finished");
                was_exact &= outcome.busy == 0;
                sleep(rests.after(&outcome)).await;
            }
            maintenance_timer::pause(CHECK_SETS_EVERY).await;
        }
    }

    fn is_table_current(&self) -> bool {
        let Some(snapshot) = self.link.snapshots.newest() else { return false };
        directories().all(|id| {
            snapshot.primary_of(id).is_some_and(|(_, epoch)| self.table.position(id).epoch >= epoch)
        })
    }

    async fn move_active_children(&self, members: &[MemberFacts]) -> MoveResults {
        let children = self.table.child_facts(|spec| *spec.strategy() == PlacementStrategy::UniformActive);
        let mut moves = self.plan_idle_first(children, &|all| self.plan(members, all, Goal::Placed)).await;
        moves.retain(|planned| !planned.is_forced && shards::parse(&planned.order.name).is_none());
        self.carry_out(moves).await
    }

    /// Returns the shards that the next rebalance would move to this node if all were idle, in the order of their moves.
    pub fn shards_due_here(&self) -> Vec<Name> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let members = hosts_among(member_facts(&snapshot));
        let mut moves = self.plan_shards(&members, &self.shards_on(&members));
        moves.retain(|planned| planned.order.to.as_ref() == Some(&self.link.me));
        moves.into_iter().map(|planned| planned.order.name).collect()
    }

    async fn plan_sets(&self, members: &[MemberFacts]) -> Vec<Move> {
        self.plan_idle_first(self.shards_on(members), &|shards| self.plan_shards(members, shards)).await
    }

    fn shards_on(&self, members: &[MemberFacts]) -> Vec<ChildFacts> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        hosted_by(members, pin_unmovable_shards(&snapshot, self.table.shard_facts()))
    }

    fn plan_shards(&self, members: &[MemberFacts], shards: &[ChildFacts]) -> Vec<Move> {
        let mut moves = self.plan(members, shards, Goal::Placed);
        if is_node_leaving(&moves) {
            return Vec::new();
        }
        moves.retain(|planned| !planned.is_forced);
        moves
    }

    /// Plans the moves of the children that are not shards.
    async fn plan_others(&self, members: &[MemberFacts], ages: &mut Ages, tolerated: usize) -> Vec<Move> {
        let now = self.clock.now();
        let children = self.table.child_facts(|_| true);
        ages.handle_check(now, &children);

        self.plan_idle_first(hosted_by(members, children), &|children| {
            let moves = self.plan_even(members, children, tolerated);
            if moves.is_empty() || children.iter().all(|child| ages.lasts(now, child)) {
                return moves;
            }
            let lasting: Vec<_> = children.iter().filter(|child| ages.lasts(now, child)).cloned().collect();
            confirmed_by(self.plan_even(members, &lasting, tolerated), &moves)
        })
        .await
    }

    fn plan_even(&self, members: &[MemberFacts], children: &[ChildFacts], tolerated: usize) -> Vec<Move> {
        let mut moves = self.plan(members, children, Goal::Even);
        if is_node_leaving(&moves) {
            return Vec::new();
        }
        moves.retain(|planned| !planned.is_forced && shards::parse(&planned.order.name).is_none());
        if is_worthwhile(&moves, children, tolerated) { moves } else { Vec::new() }
    }
}

/// Leaves out the caller nodes, which come and go without a deploy.
pub(super) fn hosts_among(mut members: Vec<MemberFacts>) -> Vec<MemberFacts> {
    members.retain(|member| !member.kinds.is_empty());
    members
}

/// Leaves out the children of other nodes. `members` are sorted by name.
fn hosted_by(members: &[MemberFacts], mut children: Vec<ChildFacts>) -> Vec<ChildFacts> {
    children.retain(|child| {
        child
            .node
            .as_ref()
            .is_none_or(|host| members.binary_search_by(|it| it.node.node.cmp(&host.node)).is_ok())
    });
    children
}

/// A user's placement may keep its child on a drained node for good, so such a child doesn't count.
fn is_node_leaving(moves: &[Move]) -> bool {
    moves.iter().any(|planned| planned.is_forced && planned.order.to.is_some())
}

/// The recent plans that had moves.
struct Rests {
    plans: u32,
    failures: u32,
    /// When the last backoff ended.
    ended_at: Instant,
}

impl Rests {
    /// Returns the backoff to apply after a plan.
    fn after(&mut self, outcome: &MoveResults) -> Duration {
        if self.ended_at.elapsed() >= RESTS.longest {
            self.plans = 0;
            self.failures = 0;
        }
        self.plans += u32::from(outcome.moved > 0 && outcome.busy == 0);

        let mut rest = Duration::ZERO;
        if outcome.failed > 0 || (outcome.moved > 0 && self.plans > PLANS_MAX) {
            self.failures += 1;
            rest = RESTS.after(self.failures);
        }
        self.ended_at = Instant::now() + rest;
        rest
    }
}
