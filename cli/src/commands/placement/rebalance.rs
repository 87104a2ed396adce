//! `tumen rebalance` and `tumen plan`: moves that even out the nodes, and their preview.

use std::io;

use serde::Serialize;
use tumen::__cli::shapes::{ClusterHealth, Plan, Rebalanced};

use super::child_balance;
use crate::commands::client::{CliError, Client, encoded};
use crate::commands::output::{print_line, table};

pub(crate) fn rebalance(client: &Client, json: bool) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct Outcome {
        #[serde(flatten)]
        partitions: Rebalanced,
        children: tumen::names::ChildBalance,
    }

    let partitions: Rebalanced = client.post("/partitions/rebalance", &serde_json::json!({}))?.value;
    let children = child_balance::rebalance(client)?;
    if json {
        return Ok(print_line(
            serde_json::to_string(&Outcome { partitions, children }).map_err(io::Error::from)?,
        )?);
    }

    let staying = staying_primaries(client, &partitions);
    if partitions.changed || (children.moved == 0 && staying.is_none()) {
        print_line(rebalance_text(&partitions))?;
    }
    if let Some(count) = staying {
        print_line(format!(
            "not balanced yet: {count} primaries have to move. Partitions stay while they are busy or a worker fails to start; \
             see `tumen actors`"
        ))?;
    }
    if children.moved > 0 {
        print_line(child_balance::moved_text(&children))?;
    }
    Ok(())
}

/// Returns the number of primaries that a rebalance has left in place, if there are any.
fn staying_primaries(client: &Client, done: &Rebalanced) -> Option<u64> {
    let ClusterHealth { version, balance, .. } = client.get("/health/cluster").ok()?.value;
    let is_outdated = done.changed && version < done.version;
    (!is_outdated && balance.judged && balance.primary_moves > 0).then_some(balance.primary_moves)
}

fn rebalance_text(done: &Rebalanced) -> String {
    let Rebalanced { version, moved, lower_bound, changed } = done;
    if *changed {
        format!(
            "version {version}: {moved} replicas move; an equally balanced distribution needs at least {lower_bound} moves"
        )
    } else {
        format!("nothing was changed: version {version} is balanced")
    }
}

pub(crate) fn plan_path(add: Option<u32>, remove: Option<&str>) -> String {
    let add = add.map(|add| format!("add={add}"));
    let remove = remove.map(|node| format!("remove={}", encoded(node)));
    let query: Vec<_> = add.into_iter().chain(remove).collect();
    if query.is_empty() { "/plan".into() } else { format!("/plan?{}", query.join("&")) }
}

pub(crate) fn plan_text(plan: &Plan) -> String {
    let Plan { moves, moved, lower_bound } = plan;
    if moves.is_empty() {
        return "no replicas would move".into();
    }
    let rows = moves.iter().map(|one| [one.partition.clone(), one.from.join(", "), one.to.join(", ")]);
    let table = table(["PARTITION", "FROM", "TO"], rows);
    format!(
        "{table}\n{moved} replicas would move; an equally balanced distribution needs at least {lower_bound} moves"
    )
}
