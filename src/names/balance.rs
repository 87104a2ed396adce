//! Spreads the running children over the nodes again, at a bounded rate.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};
use tumen_actors::task;
use tumen_core::names::Name;

use crate::error::{Error, Result};
use crate::node::{Admin, Node};

/// Number of children that move at a time.
const STEP_MOVES_MAX: usize = 25;
/// Least duration of one step.
const STEP_EVERY: Duration = Duration::from_millis(250);
/// Time in which a moved child has to run again.
const RUNS_WITHIN: Duration = Duration::from_secs(35);
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// How the running children are spread over the nodes. Also the response to `GET` and `POST /balance/children`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildBalance {
    /// Their number on each node.
    pub nodes: BTreeMap<String, usize>,
    /// Number of children that a rebalance would still move.
    pub to_move: usize,
    /// Number of children that this request has moved.
    pub moved: usize,
}

impl ChildBalance {
    /// The number of moves after which a rebalance that begins now gives up. A child may land on another node than planned.
    pub const fn moves_max(&self) -> usize {
        self.to_move.saturating_mul(3)
    }
}

impl Node {
    pub(crate) fn balance_of_children(&self) -> ChildBalance {
        let balance = self.names().balance();
        let nodes = balance.counts.iter().map(|(node, count)| (node.to_string(), *count)).collect();
        ChildBalance { nodes, to_move: balance.moves.len(), moved: 0 }
    }

    /// Moves the next children, and waits until they run.
    pub(crate) async fn take_rebalance_step(&self) -> Result<ChildBalance> {
        let next_step = Instant::now() + STEP_EVERY;
        let mut names = self.names().balance().moves;
        names.truncate(STEP_MOVES_MAX);
        if names.is_empty() {
            return Ok(self.balance_of_children());
        }

        let moves = task::join_all(names.iter().map(|name| move_and_wait(self, name)));
        moves.await.into_iter().collect::<Result<()>>()?;
        sleep_until(next_step).await;
        Ok(ChildBalance { moved: names.len(), ..self.balance_of_children() })
    }
}

async fn move_and_wait(node: &Node, name: &Name) -> Result<()> {
    node.names().relocate(name, node.config().call_deadline).await?;

    let deadline = Instant::now() + RUNS_WITHIN;
    while node.names().table().claim(name).is_some_and(|claim| claim.holder().is_none()) {
        if Instant::now() >= deadline {
            return Err(Error::failed(format!(
                "the child {name} does not run {RUNS_WITHIN:?} after its move, so no further ones move; see `tumen doctor`"
            )));
        }
        sleep(CHECK_EVERY).await;
    }
    Ok(())
}

impl Admin<'_> {
    /// Returns how the running children are spread over the nodes. This is a local read.
    pub fn child_balance(self) -> ChildBalance {
        self.node.balance_of_children()
    }

    /// Moves children from fuller nodes to emptier ones, 25 at a time and at most 100 a second, and waits until they run.
    /// Temporary children stay, and so do those with a placement of your own.
    ///
    /// # Errors
    /// A directory does not answer, or a moved child does not run again. Earlier moves stay.
    pub async fn rebalance_children(self) -> Result<ChildBalance> {
        let mut balance = self.child_balance();
        let moves_max = balance.moves_max();
        while balance.to_move > 0 && balance.moved < moves_max {
            let moved = balance.moved;
            balance = self.node.take_rebalance_step().await?;
            balance.moved += moved;
        }
        Ok(balance)
    }
}
