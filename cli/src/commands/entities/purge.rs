//! `tumen purge`: removes deleted data from the files of all nodes.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tumen::__cli::shapes::{ClusterPurge, NodePurge};

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_error, print_line, table};

const PATH: &str = "/cluster/purge";
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Options of `tumen purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// Also erase the replies that are stored with the idempotency keys of existing entities and of workers. A retried
    /// request then gets an error, and does not run again.
    #[arg(long)]
    all_replies: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn run(client: &Client, args: &PurgeArgs) -> Result<ExitCode, CliError> {
    let replies = if args.all_replies { ", and all stored replies," } else { "" };
    args.consent.ask(&format!(
        "This erases deleted and replaced data{replies} from the files of all nodes for good."
    ))?;

    let mut purge =
        client.post_text::<ClusterPurge>(&format!("{PATH}?all_replies={}", args.all_replies), "")?.value;
    print_error(&"purging; the nodes continue if you interrupt this command");

    // A node that has missed the request would report an earlier purge.
    let mut missed = purge.nodes.clone();
    missed.retain(|_, node| !node.running);
    while purge.nodes.values().any(|node| node.running) {
        std::thread::sleep(CHECK_EVERY);
        // This stays only for a node that is missing from the next response.
        for node in purge.nodes.values_mut().filter(|node| node.running) {
            node.running = false;
            node.left.push("all its files: it has left the cluster".into());
        }
        purge.nodes.extend(client.get::<ClusterPurge>(PATH)?.value.nodes);
        purge.nodes.extend(missed.clone());
    }

    if args.common.json {
        print_line(serde_json::json!(purge))?;
    } else {
        print_line(describe(&purge))?;
    }
    if purge.nodes.values().all(|node| node.left.is_empty()) {
        return Ok(ExitCode::SUCCESS);
    }
    print_error(&"deleted data may be left; remove the causes, and repeat the command");
    Ok(ExitCode::FAILURE)
}

fn describe(purge: &ClusterPurge) -> String {
    let row = |(name, node): (&String, &NodePurge)| {
        let result = if node.left.is_empty() { "purged" } else { "incomplete" };
        [name.clone(), result.to_owned(), node.kept_replies.to_string(), node.kept_messages.to_string()]
    };
    let mut lines = vec![table(
        ["NODE", "FILES", "KEPT REPLIES", "DELAYED OR DEAD MESSAGES"],
        purge.nodes.iter().map(row),
    )];

    for (name, node) in &purge.nodes {
        lines.extend(node.left.iter().map(|location| format!("left on {name}: {location}")));
    }
    if purge.nodes.values().any(|node| node.kept_replies > 0) {
        lines.push(
            "kept replies may repeat deleted data until their idempotency keys expire; see --all-replies"
                .into(),
        );
    }
    lines.push("not covered: the waiting messages and effects of existing entities, the configuration, backups, logs, and nodes that are not listed".into());
    lines.join("\n")
}
