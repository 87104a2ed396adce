//! `tumen names`, `tumen children` and `tumen singletons`: registered names, and the children that the cluster keeps
//! running.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::Value as Json;
use serde_json::value::RawValue;
use tumen::__cli::shapes::{
    AllMeta, Child, ChildStates, Children, Echoed, Meta, Moving, Registered, Registry, StartChild,
    StatesDeleted, Workers,
};
use tumen::config::Value;
use tumen_core::names::children::needs::Needs;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::supervision::Restart;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_line, show, table};

const STATES_PATH: &str = "/cluster/child-states";

/// Options of the lists.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only names with this prefix.
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Maximum number of entries, up to 10,000.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    #[command(flatten)]
    common: CommonArgs,
}

/// Options of `tumen names`, which lists the names by default.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct NamesArgs {
    #[command(subcommand)]
    command: Option<NamesCommand>,
    #[command(flatten)]
    list: ListArgs,
}

/// Subcommands of `tumen names`.
#[derive(Debug, Subcommand)]
pub(crate) enum NamesCommand {
    /// Look up running workers by partition, epoch and id.
    Workers {
        /// Name of the partition, such as partition-3.
        partition: String,
        /// Only workers that serve under this epoch.
        #[arg(long, value_name = "N")]
        epoch: Option<u64>,
        /// Only the worker of this kind.
        #[arg(long, value_name = "KIND")]
        id: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Read or change metadata: cluster-wide key-value pairs, which are separate from registered names.
    Meta {
        #[command(subcommand)]
        command: MetaCommand,
    },
}

/// Subcommands of `tumen names meta`.
#[derive(Debug, Subcommand)]
pub(crate) enum MetaCommand {
    /// List all metadata.
    List(ListArgs),
    /// Show the value of a key.
    Get(NameArgs),
    /// Set the value of a key.
    Put {
        /// Key, 1 to 1,024 bytes.
        key: String,
        /// Value as text.
        #[arg(required_unless_present = "json_value")]
        value: Option<String>,
        /// Value as JSON.
        #[arg(long, value_name = "JSON", conflicts_with = "value", value_parser = json)]
        json_value: Option<Box<RawValue>>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete a key.
    Delete {
        #[command(flatten)]
        one: NameArgs,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Options of `tumen children` and `tumen singletons`, which list the children by default.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ChildrenArgs {
    #[command(subcommand)]
    command: Option<ChildrenCommand>,
    #[command(flatten)]
    list: ListArgs,
}

/// Subcommands of `tumen children` and `tumen singletons`.
#[derive(Debug, Subcommand)]
pub(crate) enum ChildrenCommand {
    /// List the children, which are the supervised actors that the cluster places and restarts.
    List(ListArgs),
    /// Start a child and wait until it is running. It is safe to run this command again. If the child starts slowly,
    /// increase --timeout.
    Start(Box<StartArgs>),
    /// Stop a child permanently and wait until it has exited. For a child that has permanently failed, remove it from
    /// the health report.
    ///
    /// This deletes the saved state and the schedules of the child and of all its descendants, including descendants
    /// that have already exited.
    ///
    /// A singleton or a job that a node declares is only paused. It keeps its saved state until `resume`.
    Stop {
        #[command(flatten)]
        one: NameArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Start a declared singleton again that `stop` has paused.
    Resume(NameArgs),
    /// Delete the saved state and the schedules of a singleton that is paused, or that no node declares any more.
    Remove {
        #[command(flatten)]
        one: NameArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the saved states and schedules that are retained for children that have exited, and those that were dropped
    /// when a crash escalated.
    ///
    /// A new child with the same name resumes from the retained state. Use `stop` to delete one state, or
    /// `delete-states` to delete many.
    States(ListArgs),
    /// Delete the retained states of one kind of child, and the states of their descendants.
    ///
    /// The states of running children and of shards are kept. If the command times out, run it again.
    DeleteStates {
        /// Kind of the children that have exited.
        #[arg(long)]
        kind: String,
        /// Only children that exited at least this long ago, such as 7d. A value of 0 also includes children whose exit
        /// time is unknown.
        #[arg(long, value_name = "TIME", value_parser = <Duration as Value>::parse_input)]
        older_than: Duration,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Clear the health warning about dropped states. This does not delete any state.
    Dismiss(CommonArgs),
    /// Move a child to another node.
    Move {
        #[command(flatten)]
        one: NameArgs,
        /// The target node. Rebalancing does not move the child again until that node stops.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Send text to a child of the kind echo and print its reply. The text `crash` makes the child panic, and `stop`
    /// makes it exit.
    Echo {
        /// Name of the child.
        name: String,
        /// Text to send.
        text: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Options of the commands for one name or key.
#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// The name or key.
    name: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// Options of `tumen children start` and `tumen singletons start`.
#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Name of the child, 1 to 1,024 bytes.
    name: String,
    /// Kind (actor type) of the child. It must be registered on the node that this command contacts.
    #[arg(long, default_value = "echo")]
    kind: String,
    /// Start arguments as text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    args: String,
    /// Start arguments as JSON, for kinds that do not take text.
    #[arg(long, value_name = "JSON", conflicts_with = "args", value_parser = json)]
    args_json: Option<Box<RawValue>>,
    /// Restart policy: permanent, transient (only after a crash) or temporary. A singleton is always permanent. Default:
    /// permanent.
    #[arg(long, value_parser = restart)]
    restart: Option<Restart>,
    /// Maximum number of restarts within the window. If the child crashes again, it is not restarted again. Default:
    /// no limit, or 5 with --window.
    #[arg(long, value_name = "N")]
    restarts_max: Option<u32>,
    /// Time window for --restarts-max, such as 30s. Default: 30s.
    #[arg(long, value_name = "TIME", value_parser = <Duration as Value>::parse_input)]
    window: Option<Duration>,
    /// Placement strategy: uniform (by name), uniform_active, uniform_quorum, least_loaded or random. Any other word
    /// selects a custom strategy that your application defines. Default: uniform.
    #[arg(long, value_parser = named::<PlacementStrategy>)]
    placing: Option<PlacementStrategy>,
    /// Run the child only on nodes with this label. If there is no such node, the child waits for one. May be repeated.
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    requires: Vec<String>,
    /// Prefer nodes with this label. May be repeated.
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    prefers: Vec<String>,
    /// Prefer nodes in this zone.
    #[arg(long, value_name = "ZONE")]
    prefers_zone: Option<String>,
    /// Text to publish with the name in the registry.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Keeps the text, because a parsed value would round integers above 64 bits.
fn json(text: &str) -> Result<Box<RawValue>, String> {
    serde_json::from_str(text).map_err(|err| err.to_string())
}

/// Parses an enum value from its name in JSON.
fn named<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_value(Json::String(tumen::__cli::text::cleaned(text).to_owned()))
        .map_err(|err| err.to_string())
}

fn restart(text: &str) -> Result<Restart, String> {
    named(&text.to_ascii_lowercase())
}

impl ListArgs {
    fn path(&self, root: &str) -> String {
        format!("{root}?prefix={}&limit={}", encoded(&self.prefix), self.limit)
    }
}

impl ChildrenArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.list.common,
            Some(ChildrenCommand::List(list) | ChildrenCommand::States(list)) => &list.common,
            Some(ChildrenCommand::Start(start)) => &start.common,
            Some(
                ChildrenCommand::Stop { one, .. }
                | ChildrenCommand::Resume(one)
                | ChildrenCommand::Remove { one, .. }
                | ChildrenCommand::Move { one, .. },
            ) => &one.common,
            Some(
                ChildrenCommand::Echo { common, .. }
                | ChildrenCommand::DeleteStates { common, .. }
                | ChildrenCommand::Dismiss(common),
            ) => common,
        }
    }
}

impl NamesArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.list.common,
            Some(NamesCommand::Workers { common, .. }) => common,
            Some(NamesCommand::Meta { command }) => match command {
                MetaCommand::List(list) => &list.common,
                MetaCommand::Get(one) | MetaCommand::Delete { one, .. } => &one.common,
                MetaCommand::Put { common, .. } => common,
            },
        }
    }
}

fn worker_table(found: &Workers) -> String {
    if found.workers.is_empty() {
        return "no such worker runs".to_owned();
    }
    let rows =
        found.workers.iter().cloned().map(|one| [one.partition, one.epoch.to_string(), one.id, one.node]);
    table(["PARTITION", "EPOCH", "ID", "NODE"], rows)
}

/// Lists the registered names or workers, or reads and changes metadata.
pub(crate) fn run_names(client: &Client, json: bool, args: &NamesArgs) -> Result<(), CliError> {
    let command = match &args.command {
        None => return show(&client.get(&args.list.path("/registry"))?, json, name_table),
        Some(NamesCommand::Meta { command }) => command,
        Some(NamesCommand::Workers { partition, epoch, id, .. }) => {
            let mut path = format!("/registry?partition={}", encoded(partition));
            path.extend(epoch.map(|epoch| format!("&epoch={epoch}")));
            path.extend(id.as_ref().map(|id| format!("&id={}", encoded(id))));
            return show(&client.get(&path)?, json, worker_table);
        }
    };

    match command {
        MetaCommand::List(list) => show(&client.get(&list.path("/meta"))?, json, meta_table),
        MetaCommand::Get(NameArgs { name, .. }) => {
            show(&client.get(&name_path("/meta", name))?, json, meta_text)
        }
        MetaCommand::Put { key, value, json_value, .. } => {
            let path = name_path("/meta", key);
            let response = match json_value {
                Some(value) => client.put(&path, value)?,
                None => client.put(&path, &value.as_deref().unwrap_or_default())?,
            };
            show(&response, json, put_text)
        }
        MetaCommand::Delete { one: NameArgs { name, .. }, consent } => {
            consent.ask(&format!("This deletes the metadata under {name:?}."))?;
            client.delete(&name_path("/meta", name))?;
            print_line(if json {
                serde_json::json!({ "key": name, "deleted": true }).to_string()
            } else {
                format!("the metadata under {name} was deleted")
            })?;
            Ok(())
        }
    }
}

fn meta_table(all: &AllMeta) -> String {
    let row = |one: &Meta| [one.key.clone(), one.number.to_string(), one.value.to_string()];
    with_hint(table(["KEY", "NUMBER", "VALUE"], all.meta.iter().map(row)), all.count, all.more)
}

fn meta_text(one: &Meta) -> String {
    // Text is printed without quotes, so that scripts can use it.
    one.value.as_str().map_or_else(|| one.value.to_string(), str::to_owned)
}

fn put_text(Meta { key, number, .. }: &Meta) -> String {
    format!("the metadata under {key} was stored (number {number})")
}

/// Runs a subcommand for children or singletons.
pub(crate) fn run_children(
    client: &Client,
    json: bool,
    root: &str,
    args: &ChildrenArgs,
) -> Result<(), CliError> {
    match &args.command {
        None => show(&client.get(&args.list.path(root))?, json, child_table),
        Some(ChildrenCommand::List(list)) => show(&client.get(&list.path(root))?, json, child_table),
        Some(ChildrenCommand::Start(start)) => show(&client.post(root, &start.request())?, json, start_text),
        Some(ChildrenCommand::Stop { one: NameArgs { name, .. }, consent }) => {
            consent.ask(&format!(
                "This terminates {name:?} and its children, and deletes their saved state and schedules. A declared \
                 singleton is only paused, and keeps its state."
            ))?;
            client.delete(&name_path(root, name))?;
            print_line(if json {
                serde_json::json!({ "name": name, "stopped": true }).to_string()
            } else {
                format!("{name} has stopped and is not restarted")
            })?;
            Ok(())
        }
        Some(ChildrenCommand::Resume(NameArgs { name, .. })) => order_singleton(client, json, name, "resume"),
        Some(ChildrenCommand::Remove { one: NameArgs { name, .. }, consent }) => {
            consent
                .ask(&format!("This deletes the saved state and schedules of {name:?} and its children."))?;
            order_singleton(client, json, name, "remove")
        }
        Some(ChildrenCommand::States(list)) => show(&client.get(&list.path(STATES_PATH))?, json, state_table),
        Some(ChildrenCommand::DeleteStates { kind, older_than, consent, .. }) => {
            consent.ask(&format!(
                "This deletes the saved state and schedules of exited children of the kind {kind:?}."
            ))?;
            let body = serde_json::json!({ "kind": kind, "older_than_ms": older_than.as_millis() });
            show(&client.post(&format!("{STATES_PATH}/delete"), &body)?, json, deleted_text)
        }
        Some(ChildrenCommand::Dismiss(_)) => {
            client.delete(&format!("{STATES_PATH}/dropped"))?;
            Ok(print_line(if json { r#"{"dismissed":true}"# } else { "the dropped states are dismissed" })?)
        }
        Some(ChildrenCommand::Move { one, to: Some(to) }) => {
            crate::commands::placement::load_balance::pin(client, json, "child", &one.name, to)
        }
        Some(ChildrenCommand::Move { one: NameArgs { name, .. }, to: None }) => {
            let path = format!("{}/move", name_path(root, name));
            show(&client.post(&path, &serde_json::json!({}))?, json, move_text)
        }
        Some(ChildrenCommand::Echo { name, text, .. }) => {
            show(&client.post_text(&format!("{}/echo", name_path(root, name)), text)?, json, echo_text)
        }
    }
}

fn order_singleton(client: &Client, json: bool, name: &str, verb: &str) -> Result<(), CliError> {
    client.order("POST", &format!("{}/{verb}", name_path("/singletons", name)))?;
    let done = format!("{verb}d");
    Ok(print_line(if json {
        serde_json::json!({ "name": name, done: true }).to_string()
    } else {
        format!("{name} is {done}")
    })?)
}

fn deleted_text(StatesDeleted { deleted, .. }: &StatesDeleted) -> String {
    format!("kept states deleted: {deleted}")
}

fn state_table(ChildStates { kept, dropped, more, .. }: &ChildStates) -> String {
    let count = kept.len() + dropped.len();
    if count == 0 {
        return "no state is kept or dropped".to_owned();
    }

    let or_dash = |text: &Option<String>| text.as_deref().unwrap_or("-").to_owned();
    let all = kept.iter().map(|it| ("kept", it)).chain(dropped.iter().map(|it| ("dropped", it)));
    let rows = all.map(|(fate, it)| {
        [it.name.clone(), or_dash(&it.kind), or_dash(&it.owner), fate.to_owned(), it.reason.clone()]
    });
    with_hint(table(["NAME", "KIND", "OWNER", "STATE", "REASON"], rows), count, *more)
}

fn name_path(root: &str, name: &str) -> String {
    format!("{root}/{}", encoded(name))
}

impl StartArgs {
    fn request(&self) -> impl serde::Serialize {
        #[derive(serde::Serialize)]
        struct Request {
            #[serde(flatten)]
            fields: Json,
            #[serde(flatten)]
            needs: Needs,
            #[serde(skip_serializing_if = "Option::is_none")]
            args: Option<Box<RawValue>>,
        }
        let mut fields = serde_json::json!(self.with_text_args());
        if let (Some(fields), Some(_)) = (fields.as_object_mut(), &self.args_json) {
            fields.remove("args");
        }
        Request { fields, needs: self.needs(), args: self.args_json.clone() }
    }

    fn needs(&self) -> Needs {
        let mut needs = Needs::NONE;
        needs.requires.clone_from(&self.requires);
        needs.prefers.clone_from(&self.prefers);
        needs.prefers_zone.clone_from(&self.prefers_zone);
        needs
    }

    fn with_text_args(&self) -> StartChild {
        StartChild {
            name: self.name.clone(),
            kind: self.kind.clone(),
            args: self.args.clone().into(),
            restart: self.restart,
            restarts_max: self.restarts_max,
            window_ms: self.window.map(|window| u64::try_from(window.as_millis()).unwrap_or(u64::MAX)),
            placing: self.placing.clone(),
            value: self.value.clone(),
        }
    }
}

fn name_table(registry: &Registry) -> String {
    let row = |one: &Registered| {
        let Registered { name, kind, node, fence, value, .. } = one;
        let kind = kind.clone().unwrap_or_else(|| "-".into());
        [name.clone(), kind, node.clone(), fence.to_string(), value.clone()]
    };
    let shown = table(["NAME", "KIND", "NODE", "FENCE", "VALUE"], registry.names.iter().map(row));
    with_hint(shown, registry.count, registry.more)
}

fn child_table(children: &Children) -> String {
    let row = |child: &Child| {
        let node = child.node.clone().unwrap_or_else(|| "-".into());
        [
            child.name.clone(),
            child.kind.clone(),
            child.state.clone(),
            node,
            child.fence.to_string(),
            child.restarts.saturating_add(1).to_string(),
            json_name(child.restart),
            child.placing.to_string(),
            child.value.clone(),
        ]
    };
    let headings = ["NAME", "KIND", "STATE", "NODE", "FENCE", "STARTS", "RESTART", "PLACING", "VALUE"];
    with_hint(table(headings, children.children.iter().map(row)), children.count, children.more)
}

fn with_hint(table: String, count: usize, more: bool) -> String {
    match (count, more) {
        (0, _) => "none".into(),
        (_, false) => table,
        (_, true) => format!("{table}\nthere are more; use --prefix or a higher --limit"),
    }
}

/// The name of an enum value in JSON.
fn json_name(value: impl serde::Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|word| Some(word.as_str()?.to_owned())).unwrap_or_default()
}

fn start_text(child: &Child) -> String {
    let Child { name, kind, state, node, fence, .. } = child;
    let node = node.as_deref().unwrap_or("no node");
    format!("{name} of the kind {kind} is {state} on {node} with the fence {fence}")
}

fn move_text(Moving { name, from }: &Moving) -> String {
    from.as_ref().map_or_else(
        || format!("{name} does not run at present; the cluster starts it on a node that can run it"),
        |from| format!("{name} moves away from {from} if another node can run it"),
    )
}

fn echo_text(echoed: &Echoed) -> String {
    let Echoed { name, node, fence, count, text, .. } = echoed;
    format!("{name} on {node} with the fence {fence}, reply {count}: {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_those_of_the_interface() {
        assert_eq!(named::<Restart>("transient"), Ok(Restart::Transient));
        assert_eq!(named::<PlacementStrategy>("least_loaded"), Ok(PlacementStrategy::LeastLoaded));
        assert!(named::<Restart>("always").is_err_and(|err| err.contains("permanent")));
        assert_eq!(
            (json_name(Restart::Temporary), json_name(PlacementStrategy::UniformQuorum)),
            ("temporary".into(), "uniform_quorum".into())
        );
    }
}
