//! `tumen ok-to-stop`, and the margin for `tumen status` and `tumen doctor`.

use std::process::ExitCode;

use clap::Args;
use tumen::admin::{Margin, StopCheck};
use tumen_core::NodeName;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::show;

/// Options of `tumen ok-to-stop`.
#[derive(Debug, Args)]
pub(crate) struct OkToStopArgs {
    /// Names of the nodes.
    #[arg(value_name = "NODE", required_unless_present = "zone")]
    nodes: Vec<String>,
    /// Check all nodes in this zone instead. Nodes without a zone are included, because they may be in this zone.
    #[arg(long, conflicts_with = "nodes")]
    zone: Option<String>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Prints what would happen without the nodes, and returns the exit code.
pub(crate) fn ok_to_stop(client: &Client, args: &OkToStopArgs) -> Result<ExitCode, CliError> {
    let query = match &args.zone {
        Some(zone) => format!("zone={}", encoded(zone)),
        None => format!("nodes={}", encoded(&args.nodes.join(","))),
    };
    let check = client.get::<StopCheck>(&format!("/cluster/ok-to-stop?{query}"))?;
    show(&check, args.common.json, check_text)?;
    Ok(if check.value.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the margin. `None`: no leader responds.
pub(crate) fn of_cluster(client: &Client) -> Result<Option<Margin>, CliError> {
    match client.get::<Margin>("/cluster/margin") {
        Ok(response) => Ok(Some(response.value)),
        Err(CliError::Rejected(_)) => Ok(None),
        Err(err) => Err(err),
    }
}

fn check_text(check: &StopCheck) -> String {
    let nodes: Vec<&str> = check.nodes.iter().map(NodeName::as_str).collect();
    let mut lines = vec![format!("{} to stop {}", if check.ok { "ok" } else { "NOT ok" }, nodes.join(", "))];
    lines.extend(check.consequences.iter().map(|consequence| format!("  {}", consequence.message)));
    lines.join("\n")
}
