//! The preview of `tumen rebalance`, moves to a named node, and the load for `tumen doctor`.

use serde_json::{Value, json};
use tumen::admin::LoadBalance;

use crate::commands::client::{CliError, Client};
use crate::commands::output::{show, table};

const PINS_PATH: &str = "/balance/pins";

pub(crate) fn preview(client: &Client, json: bool) -> Result<(), CliError> {
    show(&client.get("/balance/preview")?, json, preview_text)
}

/// Moves a `child` or a `partition` to a node.
pub(crate) fn pin(client: &Client, json: bool, sort: &str, name: &str, node: &str) -> Result<(), CliError> {
    show(&client.post(PINS_PATH, &json!({ sort: name, "node": node }))?, json, |_: &Value| {
        format!(
            "{} moves to {node}, and stays until that node stops or you run `tumen rebalance --unpin`",
            name.escape_debug()
        )
    })
}

pub(crate) fn unpin_all(client: &Client) -> Result<(), CliError> {
    client.delete(PINS_PATH)
}

/// A node without a cluster reports no load.
pub(crate) fn read(client: &Client) -> Result<LoadBalance, CliError> {
    match client.get("/balance/load") {
        Ok(response) => Ok(response.value),
        Err(CliError::Rejected(_)) => Ok(LoadBalance::default()),
        Err(err) => Err(err),
    }
}

/// One sentence for each key that is too hot.
pub(crate) fn hot_keys(balance: &LoadBalance) -> impl Iterator<Item = String> {
    let total: f64 = balance.nodes.values().sum();
    balance.hot_keys.iter().map(move |key| {
        let percent = 100.0 * key.load / total;
        format!(
            "The {} on {} is too hot for any node: it has {percent:.0} % of the cluster's load.",
            key.subject, key.node
        )
    })
}

fn preview_text(balance: &LoadBalance) -> String {
    let loads = balance.nodes.iter().map(|(node, load)| {
        let pinned = balance.pinned_primaries.values().filter(|it| *it == node).count();
        [node.clone(), format!("{load:.2}"), pinned.to_string()]
    });
    let mut parts = vec![table(["NODE", "LOAD", "PINNED PRIMARIES"], loads)];

    if !balance.moves.is_empty() {
        let rows =
            balance.moves.iter().map(|it| [&it.subject, &it.from, &it.to, &it.reason].map(String::clone));
        parts.push(table(["WOULD MOVE", "FROM", "TO", "REASON"], rows));
    }
    if balance.more > 0 {
        parts.push(format!("{} further moves are not shown.", balance.more));
    }
    parts.extend(hot_keys(balance));

    let by_load = if !balance.is_pressed {
        "All nodes have room, so nothing moves by load."
    } else if balance.moves.iter().all(|it| it.load.is_none()) {
        "A node is short of room, but no move by load would gain enough."
    } else if balance.is_enabled {
        "The cluster makes the moves by load itself if the load lasts."
    } else {
        "The moves by load need --rebalance-by-load on all nodes."
    };
    let has_counted = balance.moves.iter().any(|it| it.load.is_none());
    let by_count = if has_counted { " `tumen rebalance` makes the moves by count." } else { "" };
    parts.push(format!("Nothing was changed. {by_load}{by_count}"));
    parts.join("\n\n")
}
