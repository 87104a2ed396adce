//! `tumen nodes`: the members, with their states and their numbers of replicas.

use std::collections::BTreeMap;

use tumen::__cli::shapes::{Cluster, Departed, Node, NodeLabels, PartitionStats};

use crate::commands::client::{CliError, Client, ParsedResponse};
use crate::commands::output::{print_line, table};

pub(crate) fn nodes(client: &Client, json: bool) -> Result<(), CliError> {
    let response = client.get::<Cluster>("/cluster")?;
    let nodes = all_nodes(&response);
    let NodeLabels { labels, .. } = serde_json::from_str(&response.raw).unwrap_or_default();
    let cluster = response.value;
    if json {
        let mut all = serde_json::json!({ "nodes": cluster.nodes, "count": cluster.nodes.len() });
        if !labels.is_empty() {
            all["labels"] = serde_json::json!(labels);
        }
        return Ok(print_line(all)?);
    }

    let stats = client.get::<PartitionStats>("/partitions/stats")?.value;
    let of = |counts: &BTreeMap<String, u32>, node: &Node| {
        counts.get(&node.name).map_or_else(String::new, u32::to_string)
    };
    let rows = nodes.iter().map(|node| {
        let is_leader = cluster.leader.as_ref() == Some(&node.name);
        [
            node.name.clone(),
            if is_leader { format!("{}, leader", node.state) } else { node.state.clone() },
            if node.votes { "yes".into() } else { "no".into() },
            of(&stats.partitions_per_node, node),
            of(&stats.replicas_per_node, node),
            node.address.clone(),
            node.http.clone().unwrap_or_else(|| "-".into()),
            node.zone.clone().unwrap_or_else(|| "-".into()),
            node.weight.to_string(),
            node.services.join(","),
            node.boot.clone(),
        ]
    });

    let headings = [
        "NODE",
        "STATE",
        "VOTES",
        "PRIMARIES",
        "REPLICAS",
        "ADDRESS",
        "HTTP",
        "ZONE",
        "WEIGHT",
        "SERVICES",
        "BOOT",
    ];
    print_line(table(headings, rows))?;

    for (node, labels) in &labels {
        print_line(format_args!("labels of {node}: {}", labels.join(", ")))?;
    }
    Ok(())
}

/// The nodes for people, with drained nodes marked, and including nodes that have left the cluster and still run.
pub(crate) fn all_nodes(cluster: &ParsedResponse<Cluster>) -> Vec<Node> {
    let Departed { drains, left, .. } = serde_json::from_str(&cluster.raw).unwrap_or_default();
    let mut nodes = cluster.value.nodes.clone();
    for node in &mut nodes {
        if let Some(state) = drains.get(&node.name) {
            node.state.clone_from(state);
        }
    }
    nodes.extend(left);
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}
