//! `tumen set-aside`: the data that nodes stopped using although it had no durable replacement.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use tumen::__cli::shapes::{ErrorBody, SetAside, SetAsideList};
use tumen_core::cluster::replication::capacity::ByteSize;

use crate::commands::backup::restore::lost_rows::{self, LostRowsArgs};
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation;
use crate::commands::output::{print_error, print_line, show, table};

const PATH: &str = "/cluster/set-aside";

/// Subcommands of `tumen set-aside`.
#[derive(Debug, Subcommand)]
pub(crate) enum SetAsideCommand {
    /// List the data that the running nodes have quarantined (set aside), with sizes, paths and reasons.
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Restore the keys and entities that were lost through `accept-loss` or `cluster recover`, if any node has them in
    /// quarantine.
    ///
    /// The command copies the quarantined directories of all nodes to this machine, and uses the newest intact version
    /// of each row. It does not touch rows that were never lost, or that have changed since the loss. The application
    /// pauses while the affected partitions are compared and written.
    ///
    /// The command does not restore messages, metadata, children or your own workers. Use `tumen data salvage` for
    /// those.
    ///
    /// An entity that has changed since the loss doesn't get its lost items back. A restored value can be stale if all
    /// replicas have lost the end of their log, or the partition's state snapshot. After `cluster recover`, the
    /// command knows the lost log entries only for the first 4,096 partitions.
    Restore(LostRowsArgs),
    /// Permanently delete quarantined data.
    ///
    /// Quarantined data may be the last copy of some writes. `tumen set-aside restore` restores lost rows from it. To
    /// save all of it as a backup, run `tumen data salvage PATH` on the node's machine.
    Remove(RemoveArgs),
}

/// Options of `tumen set-aside remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of an entry in `tumen set-aside list`.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    name: Option<String>,
    /// Remove all entries.
    #[arg(long)]
    all: bool,
    /// Only on this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl SetAsideCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        let (Self::List { common }
        | Self::Restore(LostRowsArgs { common, .. })
        | Self::Remove(RemoveArgs { common, .. })) = self;
        common
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let response = client.get::<SetAsideList>(PATH)?;
        for node in &response.value.unanswered {
            print_error(&format!("{node} is left out: it sent no list"));
        }
        match self {
            Self::List { common } => show(&response, common.json, |list| list_text(&list.entries)),
            Self::Restore(args) => lost_rows::run(client, args, response.value),
            Self::Remove(args) => remove(client, args, response.value.entries),
        }
    }
}

pub(crate) fn of_cluster(client: &Client) -> Result<SetAsideList, CliError> {
    Ok(client.get(PATH)?.value)
}

/// Label and text for `tumen status`.
pub(crate) fn status_line(entries: &[SetAside]) -> Option<(&'static str, String)> {
    (!entries.is_empty()).then(|| ("set aside", format!("{}; see `tumen set-aside list`", summary(entries))))
}

fn remove(client: &Client, args: &RemoveArgs, mut entries: Vec<SetAside>) -> Result<(), CliError> {
    entries.retain(|entry| args.all || args.name.as_ref() == Some(&entry.name));
    entries.retain(|entry| args.node.as_ref().is_none_or(|node| *node == entry.node));
    if entries.is_empty()
        && let Some(name) = &args.name
    {
        let message = format!("nothing is set aside under the name {name:?}; see `tumen set-aside list`");
        return Err(CliError::Rejected(ErrorBody::unchanged("not_found", message).error));
    }
    if !args.yes && !entries.is_empty() {
        confirm(&entries)?;
    }
    for (nth, entry) in entries.iter().enumerate() {
        let removed = client.delete(&format!("{PATH}/{}/{}", encoded(&entry.node), encoded(&entry.name)));
        removed.map_err(|err| if nth > 0 { err.after_partial_change() } else { err })?;
    }
    let text = match &entries[..] {
        _ if args.common.json => serde_json::json!({ "removed": entries }).to_string(),
        [] => list_text(&entries),
        _ => format!("removed {}", summary(&entries)),
    };
    Ok(print_line(text)?)
}

fn confirm(entries: &[SetAside]) -> Result<(), CliError> {
    let loss = format!("{}\nThis deletes what may be the last copy of some writes.", list_text(entries));
    confirmation::ask_for("remove", &loss)
}

fn summary(entries: &[SetAside]) -> String {
    let nodes: BTreeSet<&str> = entries.iter().map(|entry| entry.node.as_str()).collect();
    format!(
        "{} on {}",
        ByteSize(entries.iter().map(|entry| entry.bytes).sum()),
        Vec::from_iter(nodes).join(", ")
    )
}

fn list_text(entries: &[SetAside]) -> String {
    if entries.is_empty() {
        return "nothing is set aside".to_owned();
    }
    let rows = entries.iter().cloned().map(|entry| {
        [
            entry.node,
            entry.name,
            ByteSize(entry.bytes).to_string(),
            entry.path,
            entry.why.unwrap_or_else(|| "-".into()),
        ]
    });
    table(["NODE", "NAME", "SIZE", "PATH", "WHY"], rows)
}
