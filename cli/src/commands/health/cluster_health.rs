//! `tumen health`: the health of the cluster as seen by the contacted node, also as the exit code.

use std::process::ExitCode;

use clap::Args;
use tumen::__cli::shapes::{ClusterHealth, HealthReason, HealthTally, NodesHealth, PartitionsHealth};
use tumen_core::cluster::health::Status;

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::output::{show, table};

/// Exit code if the health is unknown because the request failed. It differs from the codes of all health states.
pub(crate) const UNKNOWN: u8 = 3;

/// Options of `tumen health`.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Show every node with the reasons for its state.
    #[arg(long)]
    nodes: bool,
    /// Show every unhealthy partition with its replicas.
    #[arg(long, conflicts_with = "nodes")]
    partitions: bool,
    /// Show every unhealthy partition of the name registry with its replicas.
    #[arg(long, conflicts_with_all = ["nodes", "partitions"])]
    names: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl HealthArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        &self.common
    }
}

/// Queries the health, prints it and returns the exit code.
pub(crate) fn run(client: &Client, args: &HealthArgs) -> Result<ExitCode, CliError> {
    let json = args.common.json;
    let mut cluster = client.get::<ClusterHealth>("/health/cluster")?;
    // Its reasons describe the contacted node already.
    cluster.caveat = None;

    match args {
        HealthArgs { nodes: true, .. } => show(&client.get("/health/nodes")?, json, node_table)?,
        HealthArgs { partitions: true, .. } => {
            show(&client.get("/health/partitions")?, json, partition_table)?;
        }
        HealthArgs { names: true, .. } => {
            show(&client.get("/health/partitions?group=names")?, json, partition_table)?;
        }
        _ => show(&cluster, json, summary)?,
    }
    Ok(ExitCode::from(cluster.value.status as u8))
}

fn summary(health: &ClusterHealth) -> String {
    let ClusterHealth { status, reasons, version, nodes, partitions, replicas, lag, balance, .. } = health;
    let mut lines = vec![format!("{:<12}{status} (snapshot {version})", "cluster")];
    lines.extend(reasons.iter().map(|reason| format!("{:<12}{}: {}", "", reason.status, reason.message)));
    lines.push(format!("{:<12}{}", "nodes", tally_text(nodes)));
    lines.push(format!("{:<12}{}", "partitions", tally_text(partitions)));
    lines.push(format!(
        "{:<12}{} of {} are reachable and count for quorums",
        "replicas", replicas.healthy, replicas.total
    ));
    let of = lag.partition.as_ref().map_or_else(String::new, |partition| format!(" ({partition})"));
    lines.push(format!("{:<12}{}: {} of {} entries{of}", "lag", lag.status, lag.entries, lag.limit));
    let note = if balance.judged { "" } else { ", which this strategy does not prevent" };
    lines.push(format!(
        "{:<12}{}: {} primaries and {} replicas have to move{note}",
        "balance", balance.status, balance.primary_moves, balance.copy_moves
    ));
    lines.join("\n")
}

fn tally_text(tally: &HealthTally) -> String {
    let HealthTally { status, total, healthy, degraded, critical } = tally;
    format!("{status}: {healthy} of {total} healthy, {degraded} degraded, {critical} critical")
}

fn node_table(health: &NodesHealth) -> String {
    let rows = health.nodes.iter().map(|node| {
        [
            node.name.clone(),
            node.status.to_string(),
            node.state.clone(),
            node.primaries.to_string(),
            node.replicas.to_string(),
            reason_text(&node.reasons),
        ]
    });
    table(["NODE", "HEALTH", "STATE", "PRIMARIES", "REPLICAS", "REASONS"], rows)
}

/// Returns the contacted node's health reasons with this code.
pub(crate) fn reasons(client: &Client, code: &str) -> Result<Vec<HealthReason>, CliError> {
    reasons_where(client, |other| other == code)
}

/// As [`reasons`], for several codes.
pub(crate) fn reasons_where(
    client: &Client,
    fits: impl Fn(&str) -> bool,
) -> Result<Vec<HealthReason>, CliError> {
    let reasons = client.get::<ClusterHealth>("/health/cluster")?.value.reasons;
    Ok(reasons.into_iter().filter(|reason| fits(&reason.code)).collect())
}

fn reason_text(reasons: &[HealthReason]) -> String {
    match reasons {
        [] => "-".to_owned(),
        reasons => reasons.iter().map(|reason| reason.message.as_str()).collect::<Vec<_>>().join("; "),
    }
}

fn partition_table(health: &PartitionsHealth) -> String {
    let unhealthy = || health.partitions.iter().filter(|one| one.status != Status::Healthy);
    let replica_text = format!(
        "{} of {} replicas are reachable and count for quorums",
        health.healthy_replicas, health.total_replicas
    );
    let healthy = health.count - unhealthy().count();
    let head = format!("{healthy} of {} partitions are healthy; {replica_text}", health.count);
    if unhealthy().next().is_none() {
        return head;
    }
    let rows = unhealthy().map(|one| {
        [
            one.id.clone(),
            one.status.to_string(),
            one.state.clone(),
            format!("{} of {}", one.healthy_replicas, one.total_replicas),
            one.lag_entries.to_string(),
        ]
    });
    format!("{head}\n{}", table(["PARTITION", "HEALTH", "STATE", "REPLICAS", "LAG"], rows))
}
