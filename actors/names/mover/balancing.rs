//! The moves that no node and no operator waits for. One node makes them for the whole cluster.
//!
//! ```text
//!  members changed ─▶ `UniformActive` ─▶ `rebalance_children_after`, if set ─▶ sets, and if set all children ─▶ again
//! ```

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::backoff::Backoff;
use tumen_core::cluster::feature::Feature;
use tumen_core::names::commands::MemberFacts;
use tumen_core::names::pace::Outcome;
use tumen_core::names::placement::PlacementStrategy;
use tumen_core::names::planner::{Goal, Move, is_worthwhile};
use tumen_core::names::{directories, shards};

use super::{Mover, TICK_EVERY, pin_older_sets};
use crate::upkeep;

/// Interval between checks of the sets.
const CHECK_SETS_EVERY: Duration = Duration::from_millis(500);
/// Interval between checks of all children, which read the whole table.
const CHECK_ALL_EVERY: Duration = Duration::from_secs(10);
/// Longest wait for the table to catch up. A directory that is down must not hold up the others.
const CURRENT_WITHIN: Duration = Duration::from_secs(2);
/// Times without moves after a failure. A node on which children don't start would otherwise interrupt them all the time.
const RESTS: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// Number of plans in a row after which each counts as a failure: the children don't stay where they have started.
const PLANS_MAX: u32 = 5;

impl Mover {
    /// Never returns.
    pub(super) async fn keep_even(&self, members: &[MemberFacts]) {
        let begun = Instant::now();
        while !self.is_table_current() && begun.elapsed() < CURRENT_WITHIN {
            sleep(TICK_EVERY).await;
        }
        if self.move_active_children(members).await.refused.is_some() {
            self.move_active_children(members).await;
        }
        if let Some(calm) = self.rebalance_after {
            sleep(calm).await;
        }

        let mut rests = Rests { plans: 0, failures: 0, ended_at: begun };
        let mut check_all_at = begun;
        let mut tolerated = 0;
        loop {
            let mut moves = self.plan_sets(members);
            if self.rebalance_after.is_some() && Instant::now() >= check_all_at {
                check_all_at = Instant::now() + CHECK_ALL_EVERY;
                if let Some(others) = self.plan_others(members, tolerated) {
                    moves.extend(others);
                    // From now on, a child that an operator moves displaces no other.
                    tolerated = 1;
                }
            }

            if !moves.is_empty() {
                tracing::info!(children = moves.len(), "moving children, to rebalance the nodes");
                let outcome = self.carry_out(moves).await;
                tracing::debug!(?outcome, "children moved");
                sleep(rests.after(&outcome)).await;
            }
            upkeep::pause(CHECK_SETS_EVERY).await;
        }
    }

    fn is_table_current(&self) -> bool {
        let Some(snapshot) = self.link.snapshots.newest() else { return false };
        directories().all(|id| {
            snapshot.primary_of(id).is_some_and(|(_, epoch)| self.table.position(id).epoch >= epoch)
        })
    }

    async fn move_active_children(&self, members: &[MemberFacts]) -> Outcome {
        let children = self.table.child_facts(|spec| *spec.strategy() == PlacementStrategy::UniformActive);
        let mut moves = self.plan(members, &children, Goal::Placed);
        moves.retain(|planned| !planned.is_forced && shards::parse(&planned.order.name).is_none());
        self.carry_out(moves).await
    }

    fn plan_sets(&self, members: &[MemberFacts]) -> Vec<Move> {
        let Some(snapshot) = self.link.snapshots.newest() else { return Vec::new() };
        let shards = pin_older_sets(&snapshot, self.table.shard_facts());
        let moves = self.plan(members, &shards, Goal::Placed);
        if is_node_leaving(&moves) { Vec::new() } else { moves }
    }

    /// Plans the children that are no shards. `None`: a deploy is still under way.
    fn plan_others(&self, members: &[MemberFacts], tolerated: usize) -> Option<Vec<Move>> {
        if !self
            .link
            .snapshots
            .newest()?
            .servers()
            .all(|it| !it.status.may_serve() || it.info.has(Feature::Mover))
        {
            return None;
        }
        let children = self.table.child_facts(|_| true);
        let mut moves = self.plan(members, &children, Goal::Even);
        if is_node_leaving(&moves) {
            return None;
        }
        moves.retain(|planned| !planned.is_forced && shards::parse(&planned.order.name).is_none());
        Some(if is_worthwhile(&moves, &children, tolerated) { moves } else { Vec::new() })
    }
}

/// A user's placement may keep its child on a drained node for good, so such a child doesn't count.
fn is_node_leaving(moves: &[Move]) -> bool {
    moves.iter().any(|planned| planned.is_forced && planned.order.to.is_some())
}

/// The recent plans that had moves.
struct Rests {
    plans: u32,
    failures: u32,
    /// End of the last rest.
    ended_at: Instant,
}

impl Rests {
    /// Returns the rest that follows a plan.
    fn after(&mut self, outcome: &Outcome) -> Duration {
        if self.ended_at.elapsed() >= RESTS.longest {
            self.plans = 0;
            self.failures = 0;
        }
        self.plans += 1;

        let mut rest = Duration::ZERO;
        if outcome.failed > 0 || self.plans > PLANS_MAX {
            self.failures += 1;
            rest = RESTS.after(self.failures);
        }
        self.ended_at = Instant::now() + rest;
        rest
    }
}
