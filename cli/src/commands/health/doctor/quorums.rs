//! Findings about partitions that are short of replicas, or may have lost writes.

use super::Finding;
use crate::commands::client::{CliError, Client};
use crate::commands::health::cluster_health;

/// Returns the findings, the most urgent first.
pub(super) fn findings(client: &Client) -> Result<Vec<Finding>, CliError> {
    let mut found = Vec::new();
    if let Some(reason) = cluster_health::reasons(client, "partitions_stalled")?.pop() {
        let is_restart = !cluster_health::reasons(client, "node_away")?.is_empty()
            && cluster_health::reasons(client, "node_lost")?.is_empty();
        let advice = if is_restart {
            "Start the nodes that have stopped."
        } else {
            "Start the missing nodes, or add others. To write to fewer replicas until then, run \
             `tumen partition accept-loss --all`. For a stalled partition, that command loses no writes."
        };
        found.push(Finding::new("stalled", format!("{}.", reason.message), advice));
    }
    if let Some(reason) = cluster_health::reasons(client, "single_replica")?.pop() {
        let what = format!("No redundancy: {}.", reason.message);
        found.push(Finding::new("single_replica", what, "Start the missing nodes, or add others."));
    }
    if let Some(reason) = cluster_health::reasons(client, "writes_maybe_lost")?.pop() {
        let advice = "Check the application's last writes, then run `tumen partition acknowledge`. The log shows when \
            the loss may have happened. In strong mode, a failover or a power failure loses no writes.";
        found.push(Finding::new("writes_maybe_lost", format!("Possible loss: {}.", reason.message), advice));
    }
    Ok(found)
}
