//! Sends the orders that the trees need, for the children in the directories that this node leads.
//!
//! ```text
//!  a record or claim changed ─▶ plan ─▶ catch up with the directories that it read ─▶ plan again ─▶ send what both have
//! ```
//!
//! This node's table may see a child before it sees the child's owner. Acting on such a stale plan would stop the
//! child.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tumen_core::ids::PartitionId;
use tumen_core::names::children::tree::{Action, Plan, TreeCommand};
use tumen_core::names::directories;

use super::{Trees, enrolment};
use crate::maintenance_timer;
use crate::task;

/// Time in which changes are collected for one plan.
const COLLECT_FOR: Duration = Duration::from_millis(5);
/// Interval between plans while a tree is unsettled. Orders may fail, and this node may become a primary.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// Timeout for catching up, and the time during which a round starts new orders. An unresponsive directory delays other
/// trees by this much.
const STEP_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for the response to an order.
const ORDER_WITHIN: Duration = Duration::from_secs(5);
/// Number of orders that are sent at a time.
const CONCURRENT_ORDERS_MAX: usize = 128;

impl Trees {
    /// Runs for as long as the node.
    pub(crate) async fn reconcile(&self) {
        let mut unsettled = self.table.subscribe_unsettled();
        loop {
            // The table keeps the sender.
            if self.table.forest(|forest| forest.is_settled()) {
                let _ = unsettled.changed().await;
            } else {
                maintenance_timer::timeout(RETRY_EVERY, unsettled.changed()).await;
            }
            tokio::time::sleep(COLLECT_FOR).await;
            self.run_round().await;
        }
    }

    async fn run_round(&self) {
        let left_count = self.directories.reclaims.left_count();
        let first = self.plan();
        if first.is_empty() {
            return;
        }

        let mut reads: BTreeSet<PartitionId> = first.iter().flat_map(|plan| &plan.reads).copied().collect();
        // Any directory may have a child that needs the note. If a directory doesn't respond, the only consequence is
        // that its child keeps its state.
        if first.iter().flat_map(|plan| &plan.orders).any(|order| order.action == Action::Forget) {
            reads.extend(directories());
        }
        let current = self.catch_up(reads).await;
        let planned: BTreeSet<TreeCommand> = first.into_iter().flat_map(|plan| plan.orders).collect();
        let mut orders = Vec::new();
        for plan in self.plan().into_iter().filter(|plan| plan.reads.is_subset(&current)) {
            match self.enrolment_for(&plan) {
                Some(enrolment) => orders.push(enrolment),
                None => orders.extend(plan.orders.into_iter().filter(|order| planned.contains(order))),
            }
        }

        let until = Instant::now() + STEP_WITHIN;
        let sent = stream::iter(orders).for_each_concurrent(CONCURRENT_ORDERS_MAX, |order| async move {
            // The next round plans the rest again.
            if Instant::now() >= until {
                return;
            }
            let name = order.name.clone();
            tracing::debug!(%name, action = ?order.action, "child of a tree receives an order");
            if let Err(error) = self.send(order, Instant::now() + ORDER_WITHIN).await {
                tracing::debug!(%name, %error, "order for a child of a tree failed, retrying");
            }
        });

        tokio::select! {
            biased;
            // The next cluster uses the same numbers for other records.
            () = self.directories.reclaims.wait_until_left(left_count) => {}
            () = sent => {}
        }
    }

    fn plan(&self) -> Vec<Plan> {
        // In a half-restored directory, the records don't have their claims yet.
        if self.table.awaits_copy() {
            return Vec::new();
        }

        let led = self.link.agents.iter().map(|agent| *agent.key()).collect();
        let mut plans = self.table.forest(|forest| forest.plan(&led));
        // An owner may be missing only until it is restored, or claimed again.
        let is_restoring = self.restore_pause.blocks_timers();
        let reclaims = &self.directories.reclaims;
        plans.retain(|plan| {
            plan.missing_owner.as_ref().is_none_or(|it| !is_restoring && !reclaims.is_pending(it))
        });
        plans
    }

    /// Catches up with these directories, and returns those that have responded.
    async fn catch_up(&self, directories: BTreeSet<PartitionId>) -> BTreeSet<PartitionId> {
        let deadline = Instant::now() + STEP_WITHIN;
        let responses = directories.into_iter().map(|directory| async move {
            self.directories.catch_up(directory, deadline).await.ok().map(|()| directory)
        });
        task::join_all(responses).await.into_iter().flatten().collect()
    }

    /// A restored owner that has started no child yet has no record. It needs one to keep its restored children.
    fn enrolment_for(&self, plan: &Plan) -> Option<TreeCommand> {
        let ends_restored =
            plan.is_restored && plan.orders.iter().any(|order| matches!(order.action, Action::Stop(_)));
        if !ends_restored {
            return None;
        }
        let owner = plan.missing_owner.as_ref()?;
        Some(enrolment(owner, &self.table.claim(owner).filter(|claim| claim.child().is_some())?))
    }
}
