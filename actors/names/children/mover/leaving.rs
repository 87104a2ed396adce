//! Moves the children of this node while it stops or is drained. Only a stop has a deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tumen_core::backoff::Backoff;
use tumen_core::ids::{Kind, NodeBoot};
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::pace::{MoveResults, Pace, StopTime};
use tumen_core::names::children::planner::{Goal, Move};

use super::Mover;
use crate::maintenance_timer;
use crate::names::registry::peer_requests::{PeerReply, PeerRequest, StopStage};

/// Delays between plans. Planning is repeated because a directory may assign a child to this node before it learns of
/// the departure.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Interval at which a stopping node checks whether the other nodes are stopping too.
const ASK_EVERY: Duration = Duration::from_millis(200);

impl Mover {
    /// Called when this node begins to stop. Its children must have exited by `until`.
    pub(crate) fn stop_by(&self, until: Instant) {
        let begun = self.clock.now();
        let until = begun + until.saturating_duration_since(Instant::now());
        *self.stop_time.lock() = Some(StopTime { begun, until });
    }

    /// Never returns.
    pub(super) async fn leave(&self, members: &[MemberFacts]) {
        tokio::select! {
            biased;
            () = self.move_own_children(members) => {}
            () = self.wait_until_all_stop(members) => {}
        }

        // No node will start the children, so there is nothing to wait for.
        self.stop_by(Instant::now());
        self.move_own_children(members).await;
    }

    async fn move_own_children(&self, members: &[MemberFacts]) {
        let mut unfit = Vec::new();
        let mut delay = RETRY_BACKOFF.first;
        loop {
            let moves = self.plan_own(members, &unfit);
            if !moves.is_empty() {
                unfit.extend(self.hand_over(moves).await.unfit);
            } else if unfit.is_empty() {
                maintenance_timer::sleep(delay).await;
                delay = RETRY_BACKOFF.next(delay);
            } else {
                // The remaining children have no better node.
                unfit.clear();
            }
        }
    }

    fn plan_own(&self, members: &[MemberFacts], unfit: &[(NodeBoot, Kind)]) -> Vec<Move> {
        if !self.children.has_children_for_others() {
            return Vec::new();
        }
        let mut members = members.to_vec();
        for member in &mut members {
            member.kinds.retain(|kind| !unfit.contains(&(member.node.clone(), kind.clone())));
        }

        let goal = if self.rebalance_after.is_some() { Goal::Even } else { Goal::Placed };
        let mut moves = self.plan(&members, &self.table.child_facts(|_| true), goal);
        moves.retain(|planned| {
            planned.from == self.link.me && !self.children.is_withheld(&planned.order.name)
        });
        moves
    }

    /// Returns when the children have their next nodes, or need another plan.
    async fn hand_over(&self, moves: Vec<Move>) -> MoveResults {
        tracing::debug!(children = moves.len(), "moving this node's children");
        let mut pace = Pace::new(self.clock.now(), moves);
        let mut reported = 0;
        while pace.has_orders() && pace.outcome().unfit.is_empty() {
            let stop = *self.stop_time.lock();
            self.tick(&mut pace, stop).await;

            let outcome = pace.outcome();
            if outcome.hurried > reported && stop.is_some_and(|stop| stop.until > stop.begun) {
                reported = outcome.hurried;
                tracing::warn!(
                    children = outcome.hurried, needed = ?Duration::from_secs(outcome.needed.as_secs() + 1),
                    "stop_deadline is too short for the pace at which children start, the rest move concurrently"
                );
            }
        }

        for (node, kind) in &pace.outcome().unfit {
            tracing::warn!(%kind, on = %node.node, "moved children do not start, trying other nodes first");
        }
        pace.outcome().clone()
    }

    /// Waits until this node and all other hosts are stopping. They have to be polled, because the last nodes of a
    /// cluster that stops as a whole announce no departure.
    async fn wait_until_all_stop(&self, members: &[MemberFacts]) {
        while self.stop_time.lock().is_none() {
            maintenance_timer::pause(ASK_EVERY).await;
        }
        for member in members.iter().filter(|it| it.accepts_children && !it.kinds.is_empty()) {
            while !self.is_stopping(&member.node).await {
                sleep(ASK_EVERY).await;
            }
        }
    }

    async fn is_stopping(&self, node: &NodeBoot) -> bool {
        let reply = timeout(ASK_EVERY, self.peers.send(&node.node, &PeerRequest::StopStage)).await;
        matches!(reply, Ok(Some(PeerReply::StopStage(StopStage::Stopping | StopStage::HooksEnded))))
    }
}
