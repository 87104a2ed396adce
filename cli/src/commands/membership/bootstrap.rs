//! `tumen cluster found`, `former-copies` and `rejoin`: decisions that a node may not make without an operator.

use std::time::Duration;

use clap::Args;
use tumen::__cli::shapes::{Cluster, FormerCopies, GivenUp};

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::confirmation::{self, Consent};
use crate::commands::output::{print_error, print_line, show, table, time_text};

const FORMER_COPIES: &str = "/cluster/arbiter/former-copies";
/// The node waits for one window of the arbiter.
const RESTORE_WITHIN: Duration = Duration::from_secs(600);
const FATE_OF_COPY: &str = "If the arbiter's copy of the children is damaged or has another cookie, the cluster begins empty. \
                            A Lease or Postgres keeps that copy: see `tumen cluster former-copies`.";

/// Options of `tumen cluster rejoin`.
#[derive(Debug, Args)]
pub(crate) struct RejoinArgs {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Options of `tumen cluster found`.
#[derive(Debug, Args)]
pub(crate) struct BootstrapArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Options of `tumen cluster former-copies`.
#[derive(Debug, Args)]
pub(crate) struct FormerCopiesArgs {
    /// Permanently delete the copy that is stored at this place.
    #[arg(long, value_name = "PLACE")]
    delete: Option<usize>,
    /// Replace the children, the metadata and the configuration by the copy that is stored at this place.
    #[arg(long, value_name = "PLACE", conflicts_with = "delete")]
    restore: Option<usize>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Makes the contacted node bootstrap a cluster without the members that it waits for.
pub(crate) fn bootstrap_cluster(client: &Client, args: &BootstrapArgs) -> Result<(), CliError> {
    // Only nodes that have an arbiter and set its copy aside answer this.
    if client.get::<FormerCopies>(FORMER_COPIES).is_ok() {
        print_error(&FATE_OF_COPY);
    }
    args.consent.ask("The node bootstraps a new cluster without the data of the previous one.")?;

    let response = client.post("/cluster/found", &serde_json::json!({}))?;
    show(&response, args.common.json, |_: &GivenUp| {
        "the node no longer waits for the missing members; it bootstraps a new cluster, or joins an existing one that it finds".to_owned()
    })
}

/// Lists the arbiter's copies that were quarantined when a new cluster was bootstrapped, or deletes or restores one.
pub(crate) fn former_copies(client: &Client, args: &FormerCopiesArgs) -> Result<(), CliError> {
    if let Some(place) = args.restore {
        return restore_former_copy(client, args, place);
    }
    let Some(place) = args.delete else {
        return show(&client.get(FORMER_COPIES)?, args.common.json, copy_table);
    };

    args.consent.ask(&format!(
        "This deletes the previous cluster's children, saved state and metadata in place {place} for good."
    ))?;
    client.delete(&format!("{FORMER_COPIES}/{place}"))?;
    if args.common.json {
        return Ok(print_line(serde_json::json!({ "deleted": place }))?);
    }
    Ok(print_line(format_args!("the former copy in place {place} was deleted"))?)
}

fn restore_former_copy(client: &Client, args: &FormerCopiesArgs, place: usize) -> Result<(), CliError> {
    args.consent.ask(&format!(
        "The cluster pauses for two to three windows of its arbiter, and continues with the children, metadata and configuration in place {place}. \
         The present ones become a former copy."
    ))?;
    let path = format!("{FORMER_COPIES}/{place}/restore");
    let response = client.waiting_at_least(RESTORE_WITHIN).post(&path, &serde_json::json!({}))?;
    show(&response, args.common.json, |_: &GivenUp| {
        "the copy is restored; the nodes are ready again after about one more window".to_owned()
    })
}

fn copy_table(all: &FormerCopies) -> String {
    if all.copies.is_empty() {
        return "the arbiter keeps no copy of a previous cluster".to_owned();
    }
    let rows = all.copies.iter().map(|copy| {
        let written = copy.written_unix_ms.map(time_text);
        [copy.place.to_string(), written.unwrap_or_else(|| "unknown".into())]
    });
    table(["PLACE", "WRITTEN (UTC)"], rows)
}

/// Makes the contacted node leave its cluster and join the other one of the same name.
pub(crate) fn rejoin_cluster(client: &Client, args: &RejoinArgs) -> Result<(), CliError> {
    if !args.yes {
        confirm(client)?;
    }
    let response = client.post("/cluster/rejoin", &serde_json::json!({}))?;
    show(&response, args.common.json, |_: &GivenUp| {
        "the node leaves its cluster and joins the other one".to_owned()
    })
}

/// Asks the user to type the id of the cluster that the node leaves.
fn confirm(client: &Client) -> Result<(), CliError> {
    let id = client.get::<Cluster>("/cluster")?.value.id.unwrap_or_else(|| "yes".into());
    let warning = two_clusters(client)?.unwrap_or_else(|| "The node has detected no other cluster.".into());
    let loss = format!(
        "{warning}\nThe contacted node drops its data and moves its files to `set-aside` in its data directory."
    );
    confirmation::ask_for(&id, &loss)
}

/// Returns the contacted node's warning about another cluster of the same name, with the remedy.
pub(crate) fn two_clusters(client: &Client) -> Result<Option<String>, CliError> {
    Ok(crate::commands::health::cluster_health::reasons(client, "two_clusters")?
        .pop()
        .map(|reason| reason.message))
}
