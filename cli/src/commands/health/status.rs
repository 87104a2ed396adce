//! `tumen status`: a summary of the cluster, and whether the contacted node is ready.

use std::collections::BTreeMap;
use std::io;

use serde::Serialize;
use tumen::__cli::shapes::{Cluster, Node, Partition, PartitionStats};
use tumen::admin::Margin;

use super::doctor::{count, lost_partitions, name_list, not_ready_reason, violations};
use super::{cluster_health, doctor, margin};
use crate::commands::backup::{create, restore};
use crate::commands::client::{CliError, Client};
use crate::commands::configuration::{limits, settings};
use crate::commands::deploys::upgrade::{data_format, format_text};
use crate::commands::entities::{effects, indexes, projections};
use crate::commands::membership::bootstrap;
use crate::commands::membership::nodes::all_nodes;
use crate::commands::output::print_line;
use crate::commands::recovery::set_aside;
use crate::commands::replication::{storage, transfers};

pub(crate) fn status(client: &Client, json: bool) -> Result<(), CliError> {
    #[derive(Serialize)]
    struct Status<'a> {
        #[serde(flatten)]
        cluster: &'a Cluster,
        violations: u64,
        lost: Vec<&'a str>,
        ready: bool,
        not_ready_because: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        two_clusters: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        restore: Option<&'a tumen::__cli::shapes::UnfinishedRestore>,
        #[serde(skip_serializing_if = "Option::is_none")]
        backup_age_ms: Option<u64>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        catching_up: Vec<tumen::__cli::shapes::NodeCatchUp>,
        data_format: &'a tumen::__cli::shapes::ClusterFormat,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        failback_paused: Vec<tumen::__cli::shapes::HealthReason>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        arbiter: Vec<tumen::__cli::shapes::HealthReason>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        storage: BTreeMap<String, tumen::__cli::shapes::NodeStorage>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        set_aside: Vec<tumen::__cli::shapes::SetAside>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        indexes: Vec<tumen::index::IndexStatus>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        projections: Vec<tumen::admin::ProjectionStatus>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<tumen::__cli::shapes::ClusterLease>,
        #[serde(skip_serializing_if = "Option::is_none")]
        margin: Option<Margin>,
        #[serde(skip_serializing_if = "Option::is_none")]
        shedding: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        resized_limits: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        held: Option<String>,
    }

    let response = client.get::<Cluster>("/cluster")?;
    let nodes = all_nodes(&response);
    let cluster = response.value;
    let unready = not_ready_reason(client)?;
    let violations = violations(client)?.violations;
    let lost = lost_partitions(client)?;
    let two_clusters = bootstrap::two_clusters(client)?;
    let restore = restore::unfinished(client)?;
    let backup_age_ms = create::age_ms(client);
    let catching_up = transfers::catching_up(client)?;
    let format = data_format(client)?;
    let lease = settings::lease(client)?;
    let margin = margin::of_cluster(client)?;
    let shedding = limits::shedding_off(client)?;
    let resized_limits = limits::resized(client)?;
    let held = effects::held(client).ok().flatten();
    let arbiter = doctor::arbiter::reasons(client)?;
    let failback_paused = cluster_health::reasons(client, "failback_paused")?;
    let storage = storage::of_cluster(client)?;
    let indexes = indexes::of_cluster(client)?;
    let projections = projections::of_cluster(client)?;
    let set_aside = set_aside::of_cluster(client)?.entries;

    if json {
        let because = unready.as_deref();
        let lost = lost.iter().map(|partition| &*partition.id).collect();
        let cluster = &cluster;
        let ready = because.is_none();
        let status = Status {
            cluster,
            violations,
            ready,
            not_ready_because: because,
            two_clusters: two_clusters.as_deref(),
            restore: restore.as_ref(),
            backup_age_ms,
            catching_up,
            data_format: &format,
            failback_paused,
            arbiter,
            storage: storage.nodes,
            indexes,
            projections,
            set_aside,
            lease,
            margin,
            shedding,
            resized_limits,
            held,
            lost,
        };
        return Ok(print_line(serde_json::to_string(&status).map_err(io::Error::from)?)?);
    }

    let stats = client.get::<PartitionStats>("/partitions/stats")?.value;
    let Cluster { name, id, version, term, leader, mode, .. } = &cluster;
    // The two counts come from different requests, and must not add up to more than the total.
    let not_lost = stats.total_partitions.saturating_sub(count(&lost));
    let served = stats.partitions_per_node.values().sum::<u32>().min(not_lost);
    let lines = [
        // The cluster has no id before its first snapshot.
        ["cluster", &id.as_ref().map_or_else(|| name.clone(), |id| format!("{name} ({id}), mode {mode}"))],
        ["snapshot", &format!("version {version}, term {term}")],
        ["leader", leader.as_deref().unwrap_or("none")],
        ["nodes", &state_counts(&nodes)],
        ["voters", &voter_list(&nodes, margin.as_ref())],
        ["partitions", &served_text(served, stats.total_partitions, &lost)],
        ["this node", &unready.map_or_else(|| "ready".to_owned(), |cause| format!("not ready: {cause}"))],
    ];
    // An outage of the arbiter is the cause of what the other lines show.
    for reason in arbiter {
        print_line(format_args!("{:<12}{}", "arbiter", reason.message))?;
    }
    for [label, value] in lines {
        print_line(format_args!("{label:<12}{value}"))?;
    }
    if let Some(held) = held {
        print_line(format_args!("{:<12}{held}", "held"))?;
    }

    if let Some(margin) = &margin {
        let text = margin.shortfall.as_ref().map_or(&margin.message, |shortfall| &shortfall.message);
        print_line(format_args!("{:<12}{text}", "margin"))?;
    }
    if let Some(format) = format_text(&format) {
        print_line(format_args!("{:<12}{format}", "format"))?;
    }
    if let Some(lease) = lease {
        print_line(format_args!("{:<12}{}", "lease", lease.message))?;
    }
    if let Some(state) = shedding {
        print_line(format_args!("{:<12}{state}", "shedding"))?;
    }
    for text in resized_limits {
        print_line(format_args!("{:<12}{text}", "limit"))?;
    }
    for (label, text) in storage::lines(&storage).into_iter().chain(set_aside::status_line(&set_aside)) {
        print_line(format_args!("{label:<12}{text}"))?;
    }
    for text in indexes.iter().flat_map(indexes::status_lines) {
        print_line(format_args!("{:<12}{text}", "index"))?;
    }
    for projection in &projections {
        print_line(format_args!("{:<12}{}", "projection", projections::status_line(projection)))?;
    }
    for catch_up in &catching_up {
        print_line(format_args!("{:<12}{}", "copying", transfers::catch_up_text(catch_up)))?;
    }
    for difference in settings::differences(client)? {
        print_line(format_args!("{:<12}{difference}", "settings"))?;
    }
    for reason in failback_paused {
        print_line(format_args!("{:<12}{}", "failback", reason.message))?;
    }

    if let Some(two_clusters) = two_clusters {
        print_line(format_args!("{:<12}{two_clusters}", "CONFLICT"))?;
    }
    if let Some(age_ms) = backup_age_ms {
        let age = indicatif::HumanDuration(std::time::Duration::from_millis(age_ms));
        print_line(format_args!("{:<12}the last complete one is {age} old", "BACKUP"))?;
    }
    if let Some(restore) = restore {
        print_line(format_args!("{:<12}{}", "RESTORE", restore.message))?;
    }
    if violations > 0 {
        print_line(format_args!(
            "{:<12}{violations} detected by this node, see `tumen doctor`",
            "violations"
        ))?;
    }
    Ok(())
}

fn served_text(served: u32, all: u32, lost: &[Partition]) -> String {
    match lost.len() {
        0 => format!("{served} of {all} served"),
        count => format!("{served} of {all} served, {count} LOST: {}", name_list(lost)),
    }
}

/// Number of nodes per state: `3 up, 1 away`.
fn state_counts(nodes: &[Node]) -> String {
    let mut states: Vec<(&str, u32)> = Vec::new();
    for node in nodes {
        match states.iter_mut().find(|(state, _)| *state == node.state) {
            Some((_, count)) => *count += 1,
            None => states.push((&node.state, 1)),
        }
    }
    if states.is_empty() {
        return "none".into();
    }
    states.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

/// The voters: `3 (node-1, node-2, node-3 MISSING)`.
fn voter_list(nodes: &[Node], margin: Option<&Margin>) -> String {
    let mut names: Vec<String> =
        nodes.iter().filter(|node| node.votes).map(|node| node.name.clone()).collect();
    for voter in margin.iter().flat_map(|margin| &margin.missing_voters) {
        // A voter that has returned is listed before it is a member again.
        if !names.iter().any(|name| name == voter.as_str()) {
            names.push(format!("{voter} MISSING"));
        }
    }
    if names.is_empty() { "unknown".into() } else { format!("{} ({})", names.len(), names.join(", ")) }
}
