//! `tumen partitions`, `route` and `stats`: where the partitions are.

use std::collections::BTreeMap;

use tumen::__cli::shapes::{Partition, PartitionStats, Partitions};

use crate::commands::client::{CliError, Client, encoded};
use crate::commands::output::{show, table};

pub(crate) fn partitions(
    client: &Client,
    json: bool,
    node: Option<&str>,
    lost: bool,
) -> Result<(), CliError> {
    let path = match node {
        Some(node) => format!("/nodes/{}/partitions", encoded(node)),
        None if lost => return lost_of_all_groups(client, json),
        None => "/partitions".into(),
    };
    show(&client.get::<Partitions>(&path)?, json, |all| partition_table(&all.partitions))
}

/// Prints the lost partitions, and then the lost name directories.
fn lost_of_all_groups(client: &Client, json: bool) -> Result<(), CliError> {
    let mut lost = client.get::<Partitions>("/partitions?lost=true")?;
    let directories = client.get::<Partitions>("/partitions?lost=true&group=names")?.value;
    if !directories.partitions.is_empty() {
        lost.value.count += directories.count;
        lost.value.partitions.extend(directories.partitions);
        lost.raw = serde_json::json!(lost.value).to_string();
    }
    show(&lost, json, |all| partition_table(&all.partitions))
}

pub(crate) fn partition_table(partitions: &[Partition]) -> String {
    if partitions.iter().any(|partition| partition.lost) {
        let rows = partitions.iter().map(|partition| {
            [
                partition.id.clone(),
                partition.primary_node.clone().unwrap_or_else(|| "-".into()),
                partition.replica_nodes.join(", "),
                partition.epoch.to_string(),
                if partition.lost { "LOST".into() } else { "-".into() },
            ]
        });
        return table(["PARTITION", "PRIMARY", "REPLICAS", "EPOCH", "STATE"], rows);
    }
    let rows = partitions.iter().map(|partition| {
        [
            partition.id.clone(),
            partition.primary_node.clone().unwrap_or_else(|| "-".into()),
            partition.replica_nodes.join(", "),
            partition.epoch.to_string(),
        ]
    });
    table(["PARTITION", "PRIMARY", "REPLICAS", "EPOCH"], rows)
}

pub(crate) fn one_partition(partition: &Partition) -> String {
    partition_table(std::slice::from_ref(partition))
}

pub(crate) fn stats_table(stats: &PartitionStats) -> String {
    let PartitionStats { total_partitions, partitions_per_node: primaries, replicas_per_node: replicas } =
        stats;
    let mut names: Vec<&String> = primaries.keys().chain(replicas.keys()).collect();
    names.sort_unstable();
    names.dedup();
    let count = |counts: &BTreeMap<_, u32>, name| counts.get(name).copied().unwrap_or(0);
    let rows = names.into_iter().map(|name| {
        let primary = count(primaries, name);
        let replica = count(replicas, name);
        [name.clone(), primary.to_string(), replica.to_string(), (primary + replica).to_string()]
    });
    format!("{}\n{total_partitions} partitions", table(["NODE", "PRIMARIES", "REPLICAS", "TOTAL"], rows))
}
