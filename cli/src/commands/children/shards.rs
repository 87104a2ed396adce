//! `tumen shards`: lists, pauses, resizes and removes sets of shards.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tumen::__cli::shapes::{ShardSets, ShardsPurged};
use tumen::shards::{Mapping, ShardSet, ShardStatus};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation;
use crate::commands::output::{print_line, show, table};

const PATH: &str = "/cluster/shards";
/// Longer than a node waits for the shards by default, so that the node's error arrives, which explains why a shard
/// doesn't run.
const CHANGE_WITHIN: Duration = Duration::from_secs(40);

/// Options of `tumen shards`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    command: Option<ShardsCommand>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum ShardsCommand {
    /// List the shard sets. This is the default if you give no subcommand.
    List(CommonArgs),
    /// List the shards of one set with their nodes.
    Show(SetArgs),
    /// Change the number of shards in a set. Waits until all shards run with the new count, for up to 40 s or a longer
    /// --timeout.
    ///
    /// All shards restart, and calls wait in the meantime. Each shard keeps the saved state of its index, and the state
    /// of removed shards is retained. The new count survives restarts and deploys, until all nodes declare a different
    /// count than they did before.
    Resize {
        #[command(flatten)]
        set: SetArgs,
        /// Number of shards, up to 1,024. 0 pauses the set.
        count: u32,
    },
    /// Stop all shards of a set, and their children. The set keeps its count, saved state and schedules.
    Pause(SetArgs),
    /// Resume a paused set with its previous count, and wait until all its shards are running.
    Resume(SetArgs),
    /// Permanently delete the saved state and schedules of the shards that a resize has removed, and of their children. In a
    /// paused set, this applies to all shards.
    Purge(DeleteArgs),
    /// Stop all shards of a set, and permanently delete the set and its saved state.
    ///
    /// The command fails while any node still declares the set, so first deploy a version without the set.
    Remove(DeleteArgs),
}

#[derive(Debug, Args)]
struct SetArgs {
    /// Name of the set.
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    set: SetArgs,
}

impl ShardsArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.common,
            Some(ShardsCommand::List(common)) => common,
            Some(
                ShardsCommand::Show(set)
                | ShardsCommand::Pause(set)
                | ShardsCommand::Resume(set)
                | ShardsCommand::Resize { set, .. },
            ) => &set.common,
            Some(ShardsCommand::Purge(args) | ShardsCommand::Remove(args)) => &args.set.common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let json = self.common().json;
        match &self.command {
            None | Some(ShardsCommand::List(_)) => {
                show(&client.get::<ShardSets>(PATH)?, json, |list| sets_text(&list.sets))
            }
            Some(ShardsCommand::Show(set)) => show(&client.get(&set.path())?, json, shards_text),
            Some(ShardsCommand::Resize { set, count }) => {
                let body = json!({ "count": count });
                show(&client.waiting_at_least(CHANGE_WITHIN).put(&set.path(), &body)?, json, set_text)
            }
            Some(ShardsCommand::Pause(set)) => change(client, set, "pause"),
            Some(ShardsCommand::Resume(set)) => change(client, set, "resume"),
            Some(ShardsCommand::Purge(args)) => purge(client, args),
            Some(ShardsCommand::Remove(args)) => remove(client, args),
        }
    }
}

impl SetArgs {
    fn path(&self) -> String {
        format!("{PATH}/{}", encoded(&self.name))
    }
}

fn change(client: &Client, set: &SetArgs, verb: &str) -> Result<(), CliError> {
    let response =
        client.waiting_at_least(CHANGE_WITHIN).post(&format!("{}/{verb}", set.path()), &json!({}))?;
    show(&response, set.common.json, set_text)
}

fn purge(client: &Client, DeleteArgs { yes, set }: &DeleteArgs) -> Result<(), CliError> {
    if !yes {
        confirm(client, set, "the saved state of its removed or paused shards, and of their children")?;
    }

    let response = client.post::<ShardsPurged>(&format!("{}/purge", set.path()), &json!({}))?;
    show(&response, set.common.json, |done| match &done.purged[..] {
        [] => format!("{} has no removed shard with saved state", set.name),
        purged => format!("deleted the saved state of these shards of {}: {}", set.name, ranges(purged)),
    })
}

fn remove(client: &Client, DeleteArgs { yes, set }: &DeleteArgs) -> Result<(), CliError> {
    if !yes {
        confirm(client, set, "the set and all its saved state")?;
    }

    client.waiting_at_least(CHANGE_WITHIN).delete(&set.path())?;
    if set.common.json {
        return Ok(print_line(json!({ "removed": set.name }))?);
    }
    Ok(print_line(format_args!("removed {}", set.name))?)
}

fn confirm(client: &Client, args: &SetArgs, deleted: &str) -> Result<(), CliError> {
    let set = client.get::<ShardSet>(&args.path())?.value;
    confirmation::ask_for(&set.name, &format!("{}\nThis deletes {deleted}.", set_text(&set)))
}

fn set_text(set: &ShardSet) -> String {
    sets_text(std::slice::from_ref(set))
}

fn sets_text(sets: &[ShardSet]) -> String {
    if sets.is_empty() {
        return "there is no set of shards".to_owned();
    }

    let mut lines =
        vec![table(["SET", "KIND", "COUNT", "DECLARED", "STATE", "NODES"], sets.iter().map(set_row))];
    for ShardSet { name, count, resumes_with, waits_for, removed_with_state, mapping, .. } in sets {
        if *mapping != Mapping::default() {
            lines.push(format!("{name} has the mapping `{mapping}`"));
        }
        if let Some(reason) = waits_for {
            lines.push(format!("{name} waits: {reason}"));
        }
        if let Some(previous @ 1..) = resumes_with {
            lines.push(format!("{name} is paused and keeps its state; `tumen shards resume {name}` starts its {previous} shards"));
        } else if *count > 0 && !removed_with_state.is_empty() {
            lines.push(format!(
                "{name} keeps the saved state of the removed shards {}; `tumen shards purge {name}` deletes it",
                ranges(removed_with_state)
            ));
        }
    }
    lines.join("\n")
}

fn set_row(set: &ShardSet) -> [String; 6] {
    let mut by_node = BTreeMap::<&str, u32>::new();
    for shard in set.shards.iter().filter(|shard| shard.status == ShardStatus::Running) {
        *by_node.entry(shard.node.as_deref().unwrap_or_default()).or_default() += 1;
    }
    let running: u32 = by_node.values().sum();

    let state = if set.waits_for.is_some() {
        "waiting".to_owned()
    } else if set.is_resizing {
        "resizing".to_owned()
    } else if set.count == 0 {
        "paused".to_owned()
    } else if running < set.count {
        format!("{running} of {} running", set.count)
    } else {
        "running".to_owned()
    };

    let nodes: Vec<String> = by_node.iter().map(|(node, count)| format!("{count} on {node}")).collect();
    let nodes = if nodes.is_empty() { "-".to_owned() } else { nodes.join(", ") };
    [set.name.clone(), set.kind.clone(), set.count.to_string(), set.declared.to_string(), state, nodes]
}

fn shards_text(set: &ShardSet) -> String {
    if set.shards.is_empty() {
        return set_text(set);
    }

    let rows = set.shards.iter().map(|shard| {
        let node = shard.node.as_deref().unwrap_or("-").to_owned();
        [shard.index.to_string(), shard.status.to_string(), node, shard.name.clone()]
    });
    format!("{}\n\n{}", set_text(set), table(["SHARD", "STATE", "NODE", "CHILD"], rows))
}

/// Writes rising indexes as `3, 5-11`.
fn ranges(indexes: &[u32]) -> String {
    let text = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    indexes.chunk_by(|a, b| a + 1 == *b).map(text).collect::<Vec<_>>().join(", ")
}
