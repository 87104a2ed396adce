//! The stored bytes and the free capacity of the nodes, for `tumen status`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use tumen::__cli::shapes::ClusterStorage;
use tumen_core::cluster::replication::capacity::ByteSize;

use crate::commands::client::{CliError, Client};

/// Number of kinds and of nodes that are named.
const NAMED_MAX: usize = 5;

pub(crate) fn of_cluster(client: &Client) -> Result<ClusterStorage, CliError> {
    Ok(client.get("/cluster/storage")?.value)
}

/// Labels and texts: the data of the cluster, and the nodes with the least free capacity.
pub(crate) fn lines(storage: &ClusterStorage) -> Vec<(&'static str, String)> {
    let nodes = || storage.nodes.values();
    let mut kinds = BTreeMap::<&str, u64>::new();
    nodes().flat_map(|node| &node.kinds).for_each(|(kind, len)| *kinds.entry(kind).or_default() += len);
    let mut kinds = Vec::from_iter(kinds);
    kinds.sort_by_key(|(_, len)| Reverse(*len));

    let mut lines = Vec::new();
    if let Some((partition, len)) =
        nodes().flat_map(|node| &node.largest_partitions).max_by_key(|(_, len)| **len)
    {
        let total = ByteSize(nodes().map(|node| node.stored_bytes).sum());
        let kinds: String = kinds
            .iter()
            .take(NAMED_MAX)
            .map(|(kind, len)| [", ", kind, " ", &ByteSize(*len).to_string()].concat())
            .collect();
        lines.push((
            "stored",
            format!("{total} in all replicas{kinds}; the largest is {partition} with {}", ByteSize(*len)),
        ));
    }

    let files = ByteSize(nodes().map(|node| node.file_bytes).sum());
    if files.0 > 0 {
        let hits: u64 = nodes().map(|node| node.cache_hits).sum();
        let lookups = hits + nodes().map(|node| node.cache_misses).sum::<u64>();
        let rate = (100 * hits).checked_div(lookups).map(|rate| format!("; {rate}% cache hits"));
        let cached = ByteSize(nodes().map(|node| node.cache_bytes).sum());
        lines.push(("files", format!("{files} on all nodes, {cached} cached{}", rate.unwrap_or_default())));
    }

    let mut by_room = Vec::from_iter(&storage.nodes);
    by_room.sort_by_key(|(_, node)| node.resources.values().map(|resource| resource.room_bytes).min());
    for (name, node) in by_room.into_iter().filter(|(_, node)| node.stored_bytes > 0).take(NAMED_MAX) {
        let rooms = node.resources.iter().map(|(resource, room)| match room.full {
            true => format!(", {resource} FULL"),
            false => format!(", {resource} for {} more", ByteSize(room.room_bytes)),
        });
        lines.push((
            "room",
            format!("{name} has {}{}", ByteSize(node.stored_bytes), rooms.collect::<String>()),
        ));
    }
    lines
}
