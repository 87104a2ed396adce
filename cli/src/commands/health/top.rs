//! `tumen top`: how full the nodes are, and the busiest actors, keys, methods and concurrency limits.

use clap::Args;
use tumen::limits::TopLimit;
use tumen::supervision::{ClusterTop, Role, TopEntry, TopNode};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{show, table};

/// Number of characters from which a name is shortened, because it would widen each row of its table.
const NAME_LEN_MAX: usize = 40;

/// Options of `tumen top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Only the work that runs on this node. Default: all members.
    #[arg(value_name = "NODE")]
    member: Option<String>,
    /// Only actors of this kind.
    #[arg(long)]
    kind: Option<String>,
    /// Column to sort the lists by.
    #[arg(long, default_value = "busy", value_parser = ["busy", "rate", "wait", "refused"])]
    sort: String,
    /// Maximum number of rows in each list, up to 1,000.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

impl TopArgs {
    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let mut path = format!("/cluster/top?sort={}&limit={}", self.sort, self.limit);
        for (name, value) in [("node", &self.member), ("kind", &self.kind)] {
            path.extend(value.as_ref().map(|value| format!("&{name}={}", encoded(value))));
        }
        show(&client.get::<ClusterTop>(&path)?, self.common.json, |top| self.text(top))
    }

    fn text(&self, top: &ClusterTop) -> String {
        let mut parts = vec![table(["NODE", "FULL", "RATE/S", "REFUSED/S"], top.nodes.iter().map(node_row))];
        for (title, entries) in [("ACTOR", &top.actors), ("KEY", &top.keys), ("METHOD", &top.methods)] {
            if !entries.is_empty() {
                let node = if title == "METHOD" { "MOST ON" } else { "NODE" };
                let headings = [title, "ROLE", "KIND", node, "RATE/S", "BUSY", "WAIT", "REFUSED/S"];
                parts.push(table(headings, entries.iter().map(entry_row)));
            }
        }

        if !top.limits.is_empty() {
            let headings =
                ["LIMIT", "NODE", "RUNNING", "WAITING", "RATE/S", "UTILISATION", "WAIT", "REFUSED/S"];
            parts.push(table(headings, top.limits.iter().map(limit_row)));
        }
        if top.limits.iter().any(|limit| !limit.tenants.is_empty()) {
            let headings = ["TENANT", "LIMIT", "NODE", "RUNNING", "WAITING"];
            parts.push(table(headings, top.limits.iter().flat_map(tenant_rows)));
        }

        if top.methods.is_empty() {
            let of_kind =
                self.kind.as_ref().map(|kind| format!(" for the kind {kind:?}")).unwrap_or_default();
            parts.push(format!("no messages{of_kind} were counted in the last 5 s"));
        }
        for TopNode { node, error, .. } in &top.nodes {
            parts.extend(
                error.as_ref().map(|reason| format!("note: the figures of {node} are missing: {reason}")),
            );
        }
        parts.join("\n\n")
    }
}

fn node_row(node: &TopNode) -> [String; 4] {
    [
        node.node.to_string(),
        or_dash(node.fullness.map(percent)),
        or_dash(node.per_second.map(rounded)),
        or_dash(node.refused_per_second.map(rounded)),
    ]
}

fn entry_row(entry: &TopEntry) -> [String; 8] {
    let owner = entry.actor.as_ref().map(|actor| format!(" ({actor})")).unwrap_or_default();
    // Each permanent child has the role of a singleton.
    let role = if entry.role == Role::Singleton { Role::Child } else { entry.role };
    [
        shortened(printable(&entry.name)) + &shortened(printable(&owner)),
        role.to_string(),
        printable(&entry.kind),
        or_dash(entry.node.as_ref().map(ToString::to_string)),
        rounded(entry.per_second),
        percent(entry.busy),
        or_dash(entry.wait_ms.map(|ms| format!("{}ms", rounded(ms)))),
        rounded(entry.refused_per_second),
    ]
}

fn limit_row(limit: &TopLimit) -> [String; 8] {
    let note = if limit.last_resort_for.is_some() { " (last resort)" } else { "" };
    [
        printable(&format!("{}{note}", limit.name)),
        limit.node.to_string(),
        format!("{}/{}", limit.running, limit.concurrent),
        limit.waiting.to_string(),
        rounded(limit.per_second),
        percent(limit.utilisation),
        or_dash(limit.wait_ms.map(|ms| format!("{}ms", rounded(ms)))),
        rounded(limit.refused_per_second),
    ]
}

fn tenant_rows(limit: &TopLimit) -> impl Iterator<Item = [String; 5]> {
    limit.tenants.iter().map(|tenant| {
        [
            shortened(printable(&tenant.name)),
            printable(&limit.name),
            limit.node.to_string(),
            tenant.running.to_string(),
            tenant.waiting.to_string(),
        ]
    })
}

/// A client chooses the keys and its identity, and must not be able to control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { it.escape_default().to_string() } else { it.into() }).collect()
}

/// Keeps both ends, because keys often share their beginning.
fn shortened(name: String) -> String {
    let chars: Vec<char> = name.chars().collect();
    if chars.len() <= NAME_LEN_MAX {
        return name;
    }
    let start = &chars[..NAME_LEN_MAX / 2];
    let end = &chars[chars.len() - (NAME_LEN_MAX / 2 - 1)..];
    start.iter().chain(&['…']).chain(end).collect()
}

fn percent(share: f64) -> String {
    format!("{}%", rounded(100.0 * share))
}

fn rounded(value: f64) -> String {
    if value > 0.0 && value < 10.0 { format!("{value:.1}") } else { format!("{value:.0}") }
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_keeps_its_ends_and_its_actor() {
        let entry = serde_json::json!({
            "role": "worker", "kind": "cache", "name": format!("users/{}/7", "ü".repeat(250)), "actor": "partition-3",
            "node": "node-1", "per_second": 1.0, "busy": 0.5, "wait_ms": null, "refused_per_second": 0.0,
        });
        let [name, ..] = entry_row(&serde_json::from_value(entry).unwrap());
        assert_eq!(name, format!("users/{}…{}/7 (partition-3)", "ü".repeat(14), "ü".repeat(17)));
    }

    #[test]
    fn a_permanent_child_is_called_a_child() {
        let entry = serde_json::json!({
            "role": "singleton", "kind": "room", "name": "room-7", "actor": null,
            "node": "node-1", "per_second": 1.0, "busy": 0.5, "wait_ms": null, "refused_per_second": 0.0,
        });
        let [_, role, ..] = entry_row(&serde_json::from_value(entry).unwrap());
        assert_eq!(role, "child");
    }
}
