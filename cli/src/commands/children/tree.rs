//! `tumen tree`: the supervision tree of each node.

use clap::Args;
use tumen::supervision::{ClusterTree, NodeTree, Role, TreeEntry, TreeRole};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::show;

/// Width from which a name no longer widens its column.
const NAME_WIDTH_MAX: usize = 64;

/// Options of `tumen tree`.
#[derive(Debug, Args)]
pub(crate) struct TreeArgs {
    /// Only this node. Default: all members.
    #[arg(value_name = "NODE")]
    member: Option<String>,
    /// Only actors of this kind.
    #[arg(long)]
    kind: Option<String>,
    /// Only actors whose name contains this text, and children whose parent has this name.
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Number of actors that each node lists per kind. A node lists at most 5,000 actors in total.
    #[arg(long, default_value_t = 5)]
    limit: usize,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

struct Line {
    actor: String,
    mailbox: String,
    restarts: String,
    state: String,
}

impl TreeArgs {
    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let mut path = format!("/cluster/tree?limit={}", self.limit);
        for (name, value) in [("node", &self.member), ("kind", &self.kind), ("name", &self.name)] {
            path.extend(value.as_ref().map(|value| format!("&{name}={}", encoded(value))));
        }
        show(&client.get::<ClusterTree>(&path)?, self.common.json, |tree| {
            let of_all = tree.owners.iter().chain(&tree.shards).map(|root| tree_text("all nodes", root));
            tree.nodes.iter().map(node_text).chain(of_all).collect::<Vec<_>>().join("\n\n")
        })
    }
}

fn node_text(NodeTree { node, root, error, .. }: &NodeTree) -> String {
    let Some(root) = root else { return format!("{node}: {}", error.as_deref().unwrap_or("no answer")) };
    tree_text(node.as_str(), root)
}

/// A table would wrap the branches on a narrow terminal.
fn tree_text(title: &str, root: &TreeEntry) -> String {
    let mut lines = vec![Line {
        actor: title.to_owned(),
        mailbox: "MAILBOX".into(),
        restarts: "RESTARTS".into(),
        state: "STATE".into(),
    }];
    add_lines(&mut lines, root, "", "");
    let width = lines.iter().map(|it| it.actor.chars().count()).max().unwrap_or(0).min(NAME_WIDTH_MAX);
    let text = |Line { actor, mailbox, restarts, state }| {
        format!("{actor:width$}  {mailbox:>7}  {restarts:>8}  {state}")
            .trim_end()
            .replace(char::is_control, " ")
    };
    lines.into_iter().map(text).collect::<Vec<_>>().join("\n")
}

/// `branch` precedes the entry itself, and `indent` the entries below it.
fn add_lines(lines: &mut Vec<Line>, entry: &TreeEntry, branch: &str, indent: &str) {
    let can_restart = entry.actors.is_none() && (entry.mailbox.is_some() || entry.restarts > 0);
    lines.push(Line {
        actor: format!("{branch}{}", label(entry)),
        mailbox: entry.mailbox.map(|len| len.to_string()).unwrap_or_default(),
        restarts: if can_restart { entry.restarts.to_string() } else { String::new() },
        state: state(entry),
    });
    for (at, below) in entry.below.iter().enumerate() {
        if at + 1 == entry.below.len() && entry.omitted == 0 {
            add_lines(lines, below, &format!("{indent}└ "), &format!("{indent}  "));
        } else {
            add_lines(lines, below, &format!("{indent}├ "), &format!("{indent}│ "));
        }
    }
    if entry.omitted > 0 && !entry.below.is_empty() {
        let actor = format!("{indent}└ and {} more", entry.omitted);
        lines.push(Line { actor, mailbox: String::new(), restarts: String::new(), state: String::new() });
    }
}

fn label(TreeEntry { role, kind, name, actors, .. }: &TreeEntry) -> String {
    match (role, actors) {
        // Each permanent child has the role of a singleton.
        (TreeRole::Actor(Role::Singleton), Some(actors)) => format!("child {kind} × {actors}"),
        (TreeRole::Actor(role), Some(actors)) => format!("{role} {kind} × {actors}"),
        (TreeRole::Set, Some(count)) => format!("set {name} × {count}"),
        (TreeRole::Task, _) => format!("task {name}"),
        (TreeRole::Linked, _) => format!("linked {name}"),
        _ if name.is_empty() => kind.clone(),
        _ => name.clone(),
    }
}

fn state(entry: &TreeEntry) -> String {
    let mut facts = Vec::new();
    match entry.trouble {
        Some(problem) => facts.push(problem.as_str().to_uppercase()),
        None if entry.troubled > 0 => facts.push(format!("{} troubled", entry.troubled)),
        None => {}
    }
    if entry.role == TreeRole::Set {
        facts.extend(entry.handling.clone());
    }
    let doing = entry.handling.as_deref().unwrap_or("running");
    facts.extend(entry.handling_ms.map(|ms| format!("{doing} for {:.1} s", ms as f64 / 1000.0)));
    facts.extend(entry.node.as_ref().map(|node| format!("on {node}")));
    facts.extend(entry.owner.as_ref().map(|owner| format!("owned by {owner}")));
    facts.extend(entry.last_error.as_ref().map(|error| format!("last error: {error}")));
    facts.join("; ")
}
