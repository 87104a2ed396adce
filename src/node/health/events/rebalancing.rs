//! Rebalances as this node sees them. A rebalance begins with a snapshot that moves something, and is over when all
//! moves are complete.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::Version;
use tumen_core::cluster::health::{Assessment, Standing};

use super::snapshot_diff::Moves;
use crate::node::health::cluster_event::{EventKind, RebalanceTrigger};

/// Time after which a complete rebalance counts as finished even if the primaries are not balanced. A snapshot that balances
/// them either follows soon, or never if rebalancing is manual.
const EVEN_WITHIN: Duration = Duration::from_secs(10);

/// The rebalance in progress, if there is one.
#[derive(Debug, Default)]
pub(super) struct RebalanceTracker(Option<RunningRebalance>);

#[derive(Debug)]
struct RunningRebalance {
    since: Instant,
    trigger: RebalanceTrigger,
    moves: u64,
    version: Version,
    complete_since: Option<Instant>,
}

impl RebalanceTracker {
    /// Processes the moves of a new snapshot. If a rebalance is in progress, they become a part of it.
    pub(super) fn handle_snapshot(
        &mut self,
        now: Instant,
        version: Version,
        moves: Moves,
    ) -> Option<EventKind> {
        if let Some(rebalance) = &mut self.0 {
            rebalance.moves += moves.count;
            rebalance.version = version;
            rebalance.complete_since = None;
            return None;
        }
        if moves.count == 0 {
            return None;
        }
        let Moves { count, trigger, nodes } = moves;
        self.0 = Some(RunningRebalance { since: now, trigger, moves: count, version, complete_since: None });
        Some(EventKind::RebalanceStarted { trigger, nodes, moves: count, version })
    }

    /// Discards the present rebalance after the node has joined another cluster.
    pub(super) fn reset(&mut self) {
        self.0 = None;
    }

    /// Processes the result of a health check.
    pub(super) fn handle_health(&mut self, now: Instant, assessment: &Assessment) -> Option<EventKind> {
        let rebalance = self.0.as_mut()?;
        if assessment.version < rebalance.version {
            return None;
        }
        let is_serving = |standing| matches!(standing, Standing::Serving);
        if !assessment.partitions.iter().all(|one| is_serving(one.standing) && one.healthy >= one.planned) {
            rebalance.complete_since = None;
            return None;
        }
        let since = *rebalance.complete_since.get_or_insert(now);
        let is_balanced = assessment.balance.iter().all(|(_, one)| !one.judged || one.primary_moves == 0);
        if !is_balanced && now.duration_since(since) < EVEN_WITHIN {
            return None;
        }
        let RunningRebalance { since, trigger, moves, version, .. } = self.0.take()?;
        let took = now.duration_since(since);
        Some(EventKind::RebalanceCompleted { trigger, moves, version, took })
    }
}
