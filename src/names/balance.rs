//! Spreads the running children over the nodes again, at the pace at which they start.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tumen_core::ids::{Kind, NodeBoot};

use crate::error::{Error, Result};
use crate::node::{Admin, Node};

/// How the running children are spread over the nodes. Also the response to `GET` and `POST /balance/children`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildBalance {
    /// The number of running children on each node.
    pub nodes: BTreeMap<String, usize>,
    /// Number of children that a rebalance would still move.
    pub to_move: usize,
    /// Number of children that this request has moved.
    pub moved: usize,
    /// A child that isn't running anywhere at the moment. No child of the same kind moves until this child is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

impl ChildBalance {
    /// The number of moves after which a rebalance that starts now gives up. This limit exists because a child may land
    /// on a different node than planned.
    pub const fn moves_max(&self) -> usize {
        self.to_move.saturating_mul(3)
    }
}

impl Node {
    pub(crate) fn balance_of_children(&self) -> ChildBalance {
        let balance = self.names().mover().balance();
        let nodes = balance.counts.iter().map(|(node, count)| (node.to_string(), *count)).collect();
        ChildBalance {
            nodes,
            to_move: balance.moves.len(),
            moved: 0,
            waits_for: balance.waits_for.map(|name| name.to_string()),
        }
    }

    /// Returns a node to which the next step would move a kind whose last start has failed there.
    fn unfit_target(&self) -> Option<(NodeBoot, Kind)> {
        let moves = self.names().mover().balance().moves;
        let start_log = self.names().table().start_log();
        let mut targets = moves.into_iter().filter_map(|planned| Some((planned.order.to?, planned.kind)));
        targets.find(|(node, kind)| start_log.has_failed_only_on(kind, node))
    }

    /// Moves the next children, and waits until they run.
    pub(crate) async fn take_rebalance_step(&self) -> Result<ChildBalance> {
        let outcome = self.names().mover().take_rebalance_step().await;
        // The next step would stop a working child for the same node again.
        let unfit =
            outcome.unfit.first().cloned().or_else(|| self.unfit_target().filter(|_| outcome.failed > 0));

        let reason = if let Some(name) = outcome.down {
            format!("the child {name} does not run")
        } else if let Some((node, kind)) = unfit {
            format!("children of the kind {kind} do not start on {}", node.node)
        } else if let Some(kind) = outcome.lossy
            && outcome.moved == 0
        {
            format!("a child of the kind {kind} has lost its handover within the last 10 minutes")
        } else {
            return Ok(ChildBalance { moved: outcome.moved, ..self.balance_of_children() });
        };
        Err(Error::failed(format!(
            "{reason}, so no further ones move; earlier moves stay; see `tumen doctor`"
        )))
    }
}

/// # Balance of children
impl Admin<'_> {
    /// Returns how the running children are spread over the nodes. This is a local read.
    pub fn child_balance(self) -> ChildBalance {
        self.node.balance_of_children()
    }

    /// Moves children from nodes with more children to nodes with fewer, as fast as they can start there, and waits
    /// until they are running. It doesn't move temporary children, children with a custom placement, or kinds that are
    /// `never_rebalanced`. It also doesn't move a child that is busy with long-running work, but such a child still
    /// counts in [`ChildBalance::to_move`].
    ///
    /// # How children move
    /// - **A rebalance first moves the children that have no long-running work.**
    /// - **A busy child keeps serving**, and moves between two handlers. The calls in its mailbox go to the next instance.
    /// - **A child stays while it has work in progress.** That means a pending later reply, an open stream, a scheduled
    ///   run, or casts from a node that is gone. Tasks are asked to stop, as in any move. To let short work finish, the
    ///   child may delay its next message by 0.2 s, at most once in 10 s.
    /// - **One child of each kind moves first**, and the others follow once that child is running again. While that child
    ///   isn't running anywhere, no further optional move takes place. For example, if your database is down and children
    ///   can't start, a rebalance takes down only one child.
    /// - **A rebalance skips a kind** while any child of that kind fails to start, and for 10 minutes after a child of
    ///   that kind has lost its handover data. If the affected child was not the first of its round of moves, other nodes
    ///   still finish the round. `tumen rebalance` then fails with the reason.
    ///
    /// Even in an optional move, calls have to wait for the `start` of the next instance, and for a second start if the
    /// first one fails. So mark a kind as `never_rebalanced` if its start takes longer than half of your calls' timeout.
    ///
    /// With the setting `rebalance_children_after`, the cluster rebalances automatically among the nodes that have been
    /// members for at least that long. The cluster checks every 10 s, and moves children if a node differs from its share
    /// by more than 5 %. It moves only children that have existed for a minute, or since before the last membership
    /// change, and only if those children are unevenly spread too. A short job is therefore never restarted by an
    /// automatic rebalance, unless the nodes change.
    ///
    /// If moved children fail to start on a node, the cluster stops sending them there. After three consecutive failures,
    /// the cluster cancels the remaining moves of that kind to that node. A node that is stopping or being drained sends
    /// these children to other nodes instead, if there are any.
    ///
    /// # Errors
    /// A child of a kind that should move is not running, has failed to start on its next node, or has lost its handover
    /// data. Earlier moves are not undone.
    pub async fn rebalance_children(self) -> Result<ChildBalance> {
        let mut balance = self.child_balance();
        let moves_max = balance.moves_max();
        while balance.to_move > 0 && balance.moved < moves_max {
            let moved = balance.moved;
            balance = self.node.take_rebalance_step().await?;
            balance.moved += moved;
            if balance.moved == moved {
                break;
            }
        }
        Ok(balance)
    }
}
