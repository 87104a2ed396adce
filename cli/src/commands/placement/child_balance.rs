//! The part of `tumen rebalance` and `tumen doctor` that concerns children.

use tumen::names::ChildBalance;

use crate::commands::backup::create::bar;
use crate::commands::client::{CliError, Client};

const PATH: &str = "/balance/children";
/// `doctor` reports children if this many should move, and they are more than a tenth of all.
const REPORTED_FROM: usize = 5;

/// Moves children until they are balanced, or only busy ones are left.
pub(crate) fn rebalance(client: &Client) -> Result<ChildBalance, CliError> {
    let mut balance = read(client)?;
    let moves_max = balance.moves_max();
    let moving = bar(balance.to_move as u64, "moving {bar:30} {pos}/{len} children");

    while balance.to_move > 0 && balance.moved < moves_max {
        let moved = balance.moved;
        balance = client.post_bytes(PATH, b"").map_err(CliError::after_partial_change)?.value;
        moving.inc(balance.moved as u64);
        balance.moved += moved;
        if balance.moved == moved {
            break;
        }
    }
    moving.finish_and_clear();
    Ok(balance)
}

/// Describes the result of a rebalance.
pub(crate) fn moved_text(balance: &ChildBalance) -> String {
    let text = format!("{} children moved: {}", balance.moved, counts_text(balance));
    match balance.to_move {
        0 => text,
        left => format!("{text}; {left} more should move but may be busy, so run the command again later"),
    }
}

/// Describes the children if they are clearly unbalanced, and returns the advice for that.
pub(crate) fn imbalance(client: &Client) -> Result<Option<(String, &'static str)>, CliError> {
    let balance = read(client)?;
    let all: usize = balance.nodes.values().sum();
    if balance.to_move < REPORTED_FROM || balance.to_move <= all / 10 {
        return Ok(None);
    }

    let what = format!("The children are unbalanced: {}.", counts_text(&balance));
    Ok(Some(match balance.waits_for {
        Some(name) => (
            format!(
                "{what} The child {name:?} is not running on any node, so other children of its kind stay \
                 where they are."
            ),
            "Find out with `tumen actors` why it doesn't start, and fix that first.",
        ),
        None => (
            what,
            "Once all nodes are back, run `tumen rebalance`. With --rebalance-children-after the cluster \
             rebalances automatically.",
        ),
    }))
}

fn read(client: &Client) -> Result<ChildBalance, CliError> {
    Ok(client.get(PATH)?.value)
}

fn counts_text(balance: &ChildBalance) -> String {
    let counts: Vec<String> =
        balance.nodes.iter().map(|(node, count)| format!("{count} on {node}")).collect();
    counts.join(", ")
}
