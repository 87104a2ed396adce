//! `tumen cluster upgrade`: raises the cluster's version.

use tumen::__cli::shapes::{ClusterFormat, ClusterUpgraded};

use crate::commands::client::{CliError, Client};
use crate::commands::output::show;

/// Commits the upgrade.
pub(crate) fn run(client: &Client, json: bool) -> Result<(), CliError> {
    show(&client.post("/cluster/upgrade", &serde_json::json!({}))?, json, upgrade_text)
}

/// The format of the cluster's data.
pub(crate) fn data_format(client: &Client) -> Result<ClusterFormat, CliError> {
    Ok(client.get("/cluster/format")?.value)
}

/// The format's number and the cluster's version, with the next step if there is one. `None` before the first snapshot.
pub(crate) fn format_text(found: &ClusterFormat) -> Option<String> {
    let format = with_version(found.format?, found.cluster_version.as_deref());
    Some(found.advice.as_ref().map_or_else(|| format.clone(), |advice| format!("{format}: {advice}")))
}

fn with_version(format: u32, cluster_version: Option<&str>) -> String {
    cluster_version
        .map_or_else(|| format.to_string(), |version| format!("{format}, cluster version {version}"))
}

fn upgrade_text(done: &ClusterUpgraded) -> String {
    let format = with_version(done.format, done.cluster_version.as_deref());
    if done.changed {
        format!("the data format is {format}; nodes with an older version of tumen are rejected")
    } else {
        format!("the data format is already {format}; nothing was changed")
    }
}
