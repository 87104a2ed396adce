//! `tumen partitions --moves` and `--verify`: running state transfers, and the comparison of all replicas.

use std::process::ExitCode;

use tumen::__cli::shapes::{CatchingUp, Compared, ComparedCopy, Copying, FullSync, Moves, NodeCatchUp};

use crate::commands::client::{CliError, Client};
use crate::commands::entities::indexes;
use crate::commands::output::{print_line, show, table};

/// Prints the transfers, and the progress of each node that receives some.
pub(crate) fn list(client: &Client, json: bool) -> Result<(), CliError> {
    let response = client.get::<Moves>("/moves")?;
    let progress: CatchingUp = serde_json::from_str(&response.raw).unwrap_or_default();
    show(&response, json, |moves| {
        let lines = progress.catching_up.iter().map(catch_up_text);
        std::iter::once(transfer_table(moves)).chain(lines).collect::<Vec<_>>().join("\n")
    })
}

/// The nodes that receive replicas.
pub(crate) fn catching_up(client: &Client) -> Result<Vec<NodeCatchUp>, CliError> {
    Ok(client.get::<CatchingUp>("/moves")?.value.catching_up)
}

/// `node-4 lacks 30 partitions: about 52.1 MB, 5 s left at 11.2 MB/s`.
pub(crate) fn catch_up_text(catch_up: &NodeCatchUp) -> String {
    let NodeCatchUp { node, partitions, bytes_left, bytes_per_second, seconds_left, .. } = catch_up;
    let lacks = format!("{node} lacks {partitions} partition{}", if *partitions == 1 { "" } else { "s" });
    let Some(seconds) = *seconds_left else { return format!("{lacks}: nothing was sent in the last 10 s") };
    let time = if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds.div_ceil(60)) };
    let left = megabytes(*bytes_left);
    let rate = megabytes(*bytes_per_second);
    format!("{lacks}: about {left:.1} MB, {time} left at {rate:.1} MB/s")
}

fn transfer_table(moves: &Moves) -> String {
    let row = |copying: &Copying| {
        let Copying { partition, from, to, state, bytes_done, bytes_total, age_ms } = copying;
        let of = |total: u64| format!("{:.1} of {:.1} MB", megabytes(*bytes_done), megabytes(total));
        let progress = bytes_total.map_or_else(String::new, of);
        [partition.clone(), from.clone(), to.clone(), state.clone(), progress, format!("{age_ms} ms")]
    };
    let mut text = if moves.moves.is_empty() {
        "no state transfers are running".to_owned()
    } else {
        table(["PARTITION", "FROM", "TO", "STATE", "BYTES", "AGE"], moves.moves.iter().map(row))
    };
    text.push_str(&unreachable_text(&moves.unreachable));
    text
}

/// Requests the comparison and prints the result.
pub(crate) fn verify(client: &Client, json: bool) -> Result<ExitCode, CliError> {
    let mut response = client.post::<FullSync>("/partitions/full-sync", &serde_json::json!({}))?;
    let checks = indexes::verify(client);
    if let Ok(checks) = &checks
        && !checks.is_empty()
    {
        let mut all = serde_json::json!(response.value);
        all["indexes"] = serde_json::json!(checks);
        response.raw = all.to_string();
    }
    // The comparison may show why the indexes could not be checked.
    show(&response, json, comparison_table)?;

    let checks = checks?;
    if !json {
        checks.iter().map(indexes::check_text).try_for_each(print_line)?;
    }
    let is_verified = response.value.equal && checks.iter().all(indexes::is_verified);
    Ok(if is_verified { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn comparison_table(sync: &FullSync) -> String {
    let replica_row = |of: &Compared, replica: &ComparedCopy| {
        let position = |epoch: Option<u64>, sequence: Option<u64>| match (epoch, sequence) {
            (Some(epoch), Some(sequence)) => format!("{epoch}.{sequence}"),
            _ => String::new(),
        };
        let hash = |hash: &Option<String>| hash.clone().unwrap_or_default();
        let state =
            serde_json::to_value(replica.state).ok().and_then(|state| Some(state.as_str()?.to_owned()));
        [
            of.id.clone(),
            of.primary_node.clone(),
            position(Some(of.epoch), Some(of.sequence)),
            hash(&of.hash),
            replica.node.clone(),
            state.unwrap_or_default(),
            position(replica.epoch, replica.sequence),
            hash(&replica.hash),
        ]
    };

    let rows = sync.partitions.iter().flat_map(|of| of.copies.iter().map(move |one| replica_row(of, one)));
    let headings = ["PARTITION", "PRIMARY", "AT", "HASH", "REPLICA", "STATE", "AT", "HASH"];

    let replicas: usize = sync.partitions.iter().map(|of| of.copies.len()).sum();
    let verdict = match (sync.equal, sync.differs) {
        (true, _) => {
            format!("{} partitions: {replicas} replicas are equal to their primaries", sync.partitions.len())
        }
        (false, true) => {
            "replicas DIFFER from their primaries at the same position: one of each pair is wrong".to_owned()
        }
        (false, false) => {
            let unread = sync.partitions.iter().filter(|of| of.hash.is_none());
            let lines = unread.map(|of| {
                format!("{}: the replica on {} cannot be read completely\n", of.id, of.primary_node)
            });
            lines.collect::<String>()
                + "not all replicas could be compared; `tumen doctor` names damaged ones"
        }
    };

    format!("{}\n{verdict}{}", table(headings, rows), unreachable_text(&sync.unreachable))
}

fn unreachable_text(nodes: &[String]) -> String {
    if nodes.is_empty() { String::new() } else { format!("\nno response from {}", nodes.join(", ")) }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn progress_names_the_size_and_the_time_left() {
        let text = |partitions: u64, seconds_left: Option<u64>| {
            let catch_up = json!({
                "node": "node-4", "partitions": partitions, "bytes_left": 52_100_000, "bytes_per_second": 11_200_000,
                "seconds_left": seconds_left,
            });
            catch_up_text(&serde_json::from_value(catch_up).unwrap())
        };
        assert_eq!(text(30, Some(5)), "node-4 lacks 30 partitions: about 52.1 MB, 5 s left at 11.2 MB/s");
        assert!(text(30, Some(130)).contains("3 min left"));
        assert_eq!(text(1, None), "node-4 lacks 1 partition: nothing was sent in the last 10 s");
    }
}
