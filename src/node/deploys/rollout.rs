//! Stops the rollout of a release whose actors can't start, while a node of the old release still runs them.
//!
//! ```text
//!  the first probe ─▶ workers and children start here, singletons on a newer node ─▶ passed, until this process ends
//! ```
//!
//! While any node has the old release, the oldest node has: the one that started first.

mod first_partition;
mod own_failures;
mod trials;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::first_partition::awaited_partition;
pub(crate) use self::own_failures::report_own_failures;
use self::trials::Trials;
use super::rollout_blockers::{RolloutBlocker, STEADY_FOR, failing_worker, untried_workers};
use crate::node::handle::Node;

const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Checks the actors from the first probe on, until they have passed.
pub(crate) async fn follow(node: Node) {
    let rollout = &node.readiness().rollout;
    rollout.probed.notified().await;

    let mut trials = Trials::new(&node);
    let probed_at = Instant::now();
    let mut steady_since = probed_at;
    loop {
        let mut worker = failing_worker(node.runtime());
        if worker.is_none() {
            worker = awaited_partition(&node, probed_at).await.or_else(|| untried_workers(node.runtime()));
        }
        if worker.is_some() || node.not_ready().is_some() {
            steady_since = Instant::now();
        }

        let obstacles = trials.check(&node).await.into_iter().chain(worker);
        if let Some(worst) = RolloutBlocker::worst_of(obstacles) {
            *rollout.obstacle.lock() = Some(worst);
        } else if trials.have_passed() && steady_since.elapsed() >= STEADY_FOR {
            *rollout.obstacle.lock() = None;
            return;
        } else if let Some(previous) = rollout.obstacle.lock().as_mut() {
            // The end of an outage must not take the node out of the load balancer.
            previous.text = RolloutBlocker::too_early().text;
        }
        sleep(CHECK_EVERY).await;
    }
}
