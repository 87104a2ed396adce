//! `tumen partition accept-loss`: shows what would be abandoned, asks for confirmation, and abandons it.

use clap::Args;
use serde_json::json;
use tumen::__cli::shapes::{
    CopyDetail, FoundReplica, LossAccepted, LossPreview, LossReport, LossState, PartitionIds,
};

use super::partition_path;
use crate::commands::client::{CliError, Client};
use crate::commands::confirmation;
use crate::commands::messages::message_check;
use crate::commands::output::{print_error, print_line, show};

/// Arguments of the command.
#[derive(Debug, Args)]
pub(crate) struct AcceptLossArgs {
    /// Id of the partition, such as `partition-7`.
    #[arg(required_unless_present = "all")]
    id: Option<String>,
    /// Select all lost, stalled and damaged partitions, including those of the name registry.
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// Only show which replica each partition would continue from, and which data would be lost.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub(super) fn run(client: &Client, json: bool, args: &AcceptLossArgs) -> Result<(), CliError> {
    let Some(id) = &args.id else { return run_for_all(client, json, args) };
    if args.dry_run {
        return show(&client.get(&path(id))?, json, |preview| dry_run_text(std::slice::from_ref(preview)));
    }
    if !args.yes {
        confirm(&[client.get(&path(id))?.value], id)?;
    }
    let response = client.post(&path(id), &json!({}))?;
    show(&response, json, accepted_text)?;
    print_consequences(client, json, &[response.value])
}

/// If the request for one partition is rejected, the others still proceed. The command then fails at its end.
fn run_for_all(client: &Client, json: bool, args: &AcceptLossArgs) -> Result<(), CliError> {
    let mut failure = None;
    let mut previews: Vec<LossPreview> = Vec::new();
    for id in client.get::<PartitionIds>("/partitions/losses")?.value.partitions {
        match client.get(&path(&id)) {
            Ok(response) => previews.push(response.value),
            Err(error @ CliError::Rejected(_)) => failure.replace(error).iter().for_each(print_error),
            Err(error) => return Err(error),
        }
    }

    if args.dry_run || previews.is_empty() {
        if json {
            print_line(json!({ "partitions": previews }))?;
        } else if failure.is_none() || !previews.is_empty() {
            print_line(dry_run_text(&previews))?;
        }
        return failure.map_or(Ok(()), Err);
    }

    if !args.yes {
        confirm(&previews, "all")?;
    }

    let mut done: Vec<LossReport> = Vec::new();
    for preview in &previews {
        match client.post(&path(&preview.partition), &json!({})) {
            Ok(response) => done.push(response.value),
            Err(error) => {
                // Without a leader or an answer, each further partition would wait as long.
                let continues = matches!(&error, CliError::Rejected(reason) if reason.code == "not_lost");
                failure.replace(error).iter().for_each(print_error);
                if !continues {
                    break;
                }
            }
        }
    }

    if json {
        print_line(json!({ "partitions": done }))?;
    } else {
        done.iter().map(accepted_text).try_for_each(print_line)?;
    }
    if !done.is_empty() {
        print_consequences(client, json, &done)?;
        failure = failure.map(CliError::after_partial_change);
    }
    failure.map_or(Ok(()), Err)
}

/// Prints how to get lost data back, and the sent messages that the loss has affected.
fn print_consequences(client: &Client, json: bool, done: &[LossReport]) -> Result<(), CliError> {
    // A partition that continues from a replica is probably newer than any backup.
    let emptied = done.iter().filter(|it| it.accepted.empty);
    let ids: Vec<&str> = emptied.map(|it| it.accepted.partition.as_str()).collect();
    if !json && !ids.is_empty() {
        print_line(format_args!(
            "restore the empty ones from a backup: tumen restore BACKUP --partition {}",
            ids.join(",")
        ))?;
    }
    message_check::report_after_loss(client, json)
}

fn path(id: &str) -> String {
    format!("{}/accept-loss", partition_path(id))
}

/// Shows what would be abandoned, and asks the user to type `word`.
fn confirm(previews: &[LossPreview], word: &str) -> Result<(), CliError> {
    let losses: String = previews.iter().map(|preview| preview_text(preview) + "\n").collect();
    confirmation::ask_for(word, losses.trim_end())
}

fn dry_run_text(previews: &[LossPreview]) -> String {
    if previews.is_empty() {
        return "no partition is lost or stalled, or has rows to abandon; nothing was changed".to_owned();
    }
    let texts: Vec<String> = previews.iter().map(preview_text).collect();
    format!("{}\ndry run: nothing was changed", texts.join("\n"))
}

fn preview_text(preview: &LossPreview) -> String {
    let id = &preview.partition;
    let from = replica_list(&preview.continues_from);
    let head = match (preview.state, preview.continues_from.first()) {
        (LossState::Damaged, _) => {
            format!("{id} is damaged, and would keep all rows that a replica can read")
        }
        (LossState::Stalled, _) => {
            format!("{id} is stalled, and would continue from {from}\n  no write would be lost")
        }
        (_, Some(best)) => format!(
            "{id} is lost, and would continue from {from}\n  any write after entry {} would be lost",
            best.sequence
        ),
        (_, None) => format!("{id} is lost, and would START EMPTY: no running node has a replica"),
    };

    let absent = if preview.state == LossState::Lost { preview.absent.join(", ") } else { String::new() };
    let details = [
        ("older replicas, which would catch up", replica_list(&preview.behind)),
        ("missing replicas, which would be abandoned", preview.given_up.join(", ")),
        ("rows that would be lost", preview.given_up_rows.join("; ")),
        ("absent nodes, which may have more; start them first if you can", absent),
    ];
    let lines =
        details.iter().filter(|(_, list)| !list.is_empty()).map(|(what, list)| format!("  {what}: {list}"));
    std::iter::once(head).chain(lines).collect::<Vec<_>>().join("\n")
}

fn replica_list(replicas: &[FoundReplica]) -> String {
    let text = |FoundReplica { node, counted, epoch, sequence, .. }: &FoundReplica| {
        format!("{node} (entry {sequence} of epoch {epoch}{})", if *counted { "" } else { ", not counted" })
    };
    replicas.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn accepted_text(done: &LossReport) -> String {
    let LossAccepted { partition, version, epoch, survivors, given_up, empty, .. } = &done.accepted;
    if !done.given_up_rows.is_empty() {
        return format!(
            "{partition} gave up the rows that no replica could read: {}",
            done.given_up_rows.join("; ")
        );
    }
    let nodes = |copies: &[CopyDetail]| match copies {
        [] => "no node".to_owned(),
        copies => copies.iter().map(|replica| replica.node.as_str()).collect::<Vec<_>>().join(", "),
    };
    let begins =
        if *empty { "starts empty".to_owned() } else { format!("continues with {}", nodes(survivors)) };
    format!(
        "version {version}: {partition} {begins} in epoch {epoch}; abandoned the previous replicas on {}",
        nodes(given_up)
    )
}
