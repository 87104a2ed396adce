//! `tumen cluster found` and `tumen cluster rejoin`: decisions that a node may not make without an operator.

use clap::Args;
use tumen::http::shapes::{Cluster, GivenUp};

use super::client::{CliError, Client, CommonArgs};
use super::confirmation;
use super::output::show;

/// Options of `tumen cluster rejoin`.
#[derive(Debug, Args)]
pub(super) struct RejoinArgs {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Makes the contacted node found a cluster without the members that it waits for.
pub(super) fn found_cluster(client: &Client, json: bool) -> Result<(), CliError> {
    let response = client.post("/cluster/found", &serde_json::json!({}))?;
    show(&response, json, |_: &GivenUp| {
        "the node no longer waits for the missing members; it founds a new cluster, or joins an existing one that it finds".to_owned()
    })
}

/// Makes the contacted node leave its cluster and join the other one of the same name.
pub(super) fn rejoin_cluster(client: &Client, args: &RejoinArgs) -> Result<(), CliError> {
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
    confirmation::require_terminal("--yes")?;
    let id = client.get::<Cluster>("/cluster")?.value.id.unwrap_or_else(|| "yes".into());
    let found = two_clusters(client)?.unwrap_or_else(|| "The node has detected no other cluster.".into());
    let prompt = format!(
        "{found}\nThe contacted node drops its data and moves its files to `set-aside` in its data directory. Type {id} to continue"
    );
    confirmation::ask(&prompt, |typed| typed == id)
}

/// Returns the contacted node's warning about another cluster of the same name, with the remedy. Nodes of older versions do
/// not report it.
pub(super) fn two_clusters(client: &Client) -> Result<Option<String>, CliError> {
    Ok(super::health::reasons(client, "two_clusters")?.pop().map(|reason| reason.message))
}
