//! The past instances of one child. They decide when and where it starts next, and whether it has failed permanently.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::ids::NodeBoot;
use crate::names::children::specification::RestartLimit;
use crate::names::registry::claim::FencingToken;
use crate::supervision::Supervision;
use crate::time::MonotonicTime;

/// Maximum number of nodes that a child avoids.
const AVOIDED_MAX: usize = 64;

/// The failure of one instance.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) number: FencingToken,
    pub(super) node: NodeBoot,
    /// True if the instance never ran.
    pub(super) is_start: bool,
    /// True if tumen temporarily rejected a request that the child needed.
    pub(super) is_runtime_rejection: bool,
    pub(super) why: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Times of the failures within the window of the child's limit.
    times: VecDeque<MonotonicTime>,
    /// Number of failures since an instance ran long enough.
    consecutive: u32,
    /// Nodes on which these happened, the latest first.
    failed_on: VecDeque<NodeBoot>,
    /// The latest failure, until an instance runs.
    failure: Option<Failure>,
    /// Node that the child moves away from, until an instance runs.
    pub(super) moved_from: Option<NodeBoot>,
    started_at: Option<MonotonicTime>,
    /// Set while the first start is tried on one node after another: the time of its first failure.
    pub(super) first_start_failed_at: Option<MonotonicTime>,
    /// End of the pause before the next start.
    pub(super) paused_until: Option<MonotonicTime>,
    /// Nodes that reported that they cannot run the child.
    pub(super) unfit_nodes: BTreeSet<NodeBoot>,
}

impl History {
    pub(super) fn handle_started(&mut self, now: MonotonicTime, node: Option<&NodeBoot>) {
        self.failed_on.retain(|failed| Some(failed) != node);
        self.started_at = Some(now);
        self.failure = None;
        self.moved_from = None;
        self.first_start_failed_at = None;
        self.paused_until = None;
    }

    pub(super) fn handle_moved(&mut self, from: &NodeBoot) {
        self.moved_from = Some(from.clone());
    }

    /// Records a failure. A repeated report about the same instance counts once.
    pub(super) fn handle_failed(
        &mut self,
        now: MonotonicTime,
        failure: Failure,
        limit: Option<RestartLimit>,
    ) {
        if self.failure.as_ref().is_some_and(|known| known.number == failure.number) {
            return;
        }
        let stable_after = limit.map_or(Duration::MAX, |it| it.window).min(Supervision::STABLE_AFTER);
        if self.started_at.take().is_some_and(|at| now.since(at) >= stable_after) {
            self.consecutive = 0;
            self.failed_on.clear();
        }
        if let Some(limit) = limit {
            while self.times.front().is_some_and(|at| now.since(*at) >= limit.window) {
                self.times.pop_front();
            }
            self.times.push_back(now);
        }
        self.consecutive = self.consecutive.saturating_add(1);
        self.failed_on.retain(|node| *node != failure.node);
        self.failed_on.push_front(failure.node.clone());
        self.failed_on.truncate(AVOIDED_MAX);
        self.failure = Some(failure);
    }

    pub(super) fn exceeds(&self, limit: RestartLimit) -> bool {
        self.times.len() > limit.restarts_max as usize
    }

    pub(super) const fn consecutive(&self) -> u32 {
        self.consecutive
    }

    pub(super) const fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// The node on which the child restarts after its first crashes. A failed start may be the fault of the node.
    pub(super) fn stays_on(&self, local_restarts: u32) -> Option<&NodeBoot> {
        let may_stay = self.consecutive <= local_restarts && self.moved_from.is_none();
        self.failure().filter(|it| may_stay && !it.is_start).map(|it| &it.node)
    }

    /// Nodes that the next instance avoids, the worst first. A child that keeps failing therefore tries all nodes in turn.
    pub(super) fn avoided_nodes(&self) -> impl Iterator<Item = &NodeBoot> {
        // Once a start has failed, the node that the child came from is as good as any other.
        let moved_from = if self.failure.is_none() { self.moved_from.as_ref() } else { None };
        moved_from.into_iter().chain(&self.failed_on)
    }
}
