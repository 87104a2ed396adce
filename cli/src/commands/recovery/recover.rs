//! `tumen cluster recover`: shows the data of a surviving node and the expected loss, and continues the cluster from this
//! node.

use std::collections::BTreeMap;

use clap::Args;
use tumen::__cli::shapes::{Recover, Recovered, Recovery, RemainingPartition};
use tumen_core::cluster::recovery::lost_majority::Kept;

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::confirmation;
use crate::commands::messages::message_check;
use crate::commands::output::{print_line, show, table};

/// Maximum number of partitions listed for people.
const LISTED_MAX: usize = 20;

/// Options of `tumen cluster recover`. Its help text is the doc comment of `Order::Recover`, which takes precedence over this
/// one.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Confirm that these members are stopped, instead of being asked. You must list all unreachable members.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    stopped: Vec<String>,
    /// Do not ask for confirmation. If any members are unreachable, you must list them with --stopped.
    #[arg(long)]
    yes: bool,
    /// Continue even if another reachable node has newer data, or fewer damaged files.
    #[arg(long)]
    give_up_newer: bool,
    /// Show what would be kept and lost, without changing anything.
    #[arg(long, conflicts_with_all = ["stopped", "yes", "give_up_newer"])]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl RecoverArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        &self.common
    }
}

/// Shows the remaining data, asks for confirmation and starts the recovery.
pub(crate) fn run(client: &Client, json: bool, args: &RecoverArgs) -> Result<(), CliError> {
    let found = client.get::<Recovery>("/cluster/recovery")?;
    if args.dry_run {
        return show(&found, json, survey_text);
    }
    let found = found.value;
    if !json {
        print_line(survey_text(&found))?;
    }
    let stopped = if args.stopped.is_empty() && !args.yes {
        confirm(&found)?;
        found.missing
    } else {
        args.stopped.clone()
    };
    let request = Recover { stopped, give_up_newer: args.give_up_newer };
    show(&client.post("/cluster/recovery", &request)?, json, recovery_text)?;
    message_check::report_after_loss(client, json)
}

/// Asks the user to type the names of the missing members, or that of the cluster if none is missing.
fn confirm(found: &Recovery) -> Result<(), CliError> {
    let (names, what) = match found.missing.as_slice() {
        [] => (vec![found.cluster.as_str()], "To continue from this node, type the name of the cluster"),
        missing => (
            missing.iter().map(String::as_str).collect(),
            "Stop these members and make sure that they stay stopped. Then type their names",
        ),
    };
    let names = names.join(",");
    let flag = if found.missing.is_empty() { "--yes".into() } else { format!("--stopped {names}") };
    confirmation::require_terminal(&flag)?;
    confirmation::ask(&format!("{what} ({names})"), |typed| typed.replace(' ', "") == names)
}

fn survey_text(found: &Recovery) -> String {
    let listed = |nodes: &[String]| if nodes.is_empty() { "none".into() } else { nodes.join(", ") };
    let mut lines = vec![
        format!(
            "{:<12}{}, generation {}, snapshot {}",
            "cluster", found.cluster, found.generation, found.version
        ),
        format!("{:<12}{}", "survivor", found.node),
        format!("{:<12}{}", "missing", listed(&found.missing)),
        format!("{:<12}{}", "reachable", listed(&found.reachable)),
    ];
    if !found.knows_configuration {
        lines.push(format!("{:<12}this node does not have it; it starts empty", "config"));
    }

    let mut counts: BTreeMap<Kept, usize> = BTreeMap::new();
    for partition in &found.partitions {
        *counts.entry(partition.kept).or_default() += 1;
    }
    for (kept, count) in counts {
        lines.push(format!("{:<12}{}", format!("{count} of {}", found.partitions.len()), kept_text(kept)));
    }

    let is_incomplete = |one: &&RemainingPartition| one.kept != Kept::All || one.newer_on.is_some();
    let mut incomplete: Vec<&RemainingPartition> = found.partitions.iter().filter(is_incomplete).collect();
    // Sorted by severity, then by number.
    incomplete.sort_by_key(|one| std::cmp::Reverse(one.kept));
    if !incomplete.is_empty() {
        let number =
            |sequence: Option<u64>| sequence.map_or_else(|| "-".into(), |sequence| sequence.to_string());
        let rows = incomplete.iter().take(LISTED_MAX).map(|one| {
            let newer = one.newer_on.as_ref().map(|node| format!("{node}: {}", number(one.newer_sequence)));
            [
                one.id.clone(),
                kept_name(one.kept).into(),
                number(one.sequence),
                newer.unwrap_or_else(|| "-".into()),
            ]
        });
        lines.push(table(["PARTITION", "KEPT", "LAST ENTRY", "NEWER ON"], rows));
    }
    if incomplete.len() > LISTED_MAX {
        lines.push(format!("and {} more; --json lists all", incomplete.len() - LISTED_MAX));
    }

    if let Some(better) = &found.better_node {
        lines.push(format!(
            "{better} has newer data, or fewer damaged files; send this command to that node (--http)"
        ));
    }
    lines.join("\n")
}

const fn kept_name(kept: Kept) -> &'static str {
    match kept {
        Kept::All => "all",
        Kept::Most => "most",
        Kept::Some => "some",
        Kept::Nothing => "nothing",
    }
}

const fn kept_text(kept: Kept) -> &'static str {
    match kept {
        Kept::All => "partitions keep all acknowledged writes",
        Kept::Most => {
            "partitions keep all writes that reached this node; the last writes before the loss of the others may be missing"
        }
        Kept::Some => "partitions keep older data, because this node's replica lagged or was being replaced",
        Kept::Nothing => "partitions start empty, because this node has no replica",
    }
}

fn recovery_text(done: &Recovered) -> String {
    let Recovered { generation, version, .. } = done;
    format!(
        "generation {generation} has begun with snapshot {version}; start the other nodes with their usual command lines\n\
         once they have joined, `tumen set-aside restore` brings back the keys and entities that only they had"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lost_is_shown_with_numbers() {
        let partition = |id: &str, kept, sequence, newer: Option<u64>| RemainingPartition {
            id: id.into(),
            kept,
            sequence,
            newer_on: newer.map(|_| "node-2".into()),
            newer_sequence: newer,
        };
        let found = Recovery {
            node: "node-3".into(),
            cluster: "shop".into(),
            generation: 0,
            version: 7,
            missing: vec!["node-1".into()],
            reachable: vec!["node-2".into()],
            better_node: Some("node-2".into()),
            knows_configuration: true,
            partitions: vec![
                partition("partition-0", Kept::All, Some(12), None),
                partition("partition-1", Kept::Most, Some(40), Some(44)),
                partition("partition-2", Kept::Nothing, None, None),
            ],
        };
        let text = survey_text(&found);
        for wanted in [
            "missing     node-1",
            "1 of 3      partitions start empty",
            "node-2: 44",
            "node-2 has newer data",
        ] {
            assert!(text.contains(wanted), "{wanted:?} is missing in\n{text}");
        }
        assert!(!text.contains("partition-0"), "nothing of it is given up\n{text}");
    }
}
