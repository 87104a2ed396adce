//! `tumen entity`: lists, finds, reads, calls, watches and deletes entities without the application's types.

use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tumen::config::Value;

use super::entity_find::FindArgs;
use super::entity_watch::{self, WatchArgs};
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_error, print_line, show, table};

/// Number of keys in one request.
const PAGE_LEN: u64 = 10_000;
/// A deletion searches all partitions for the entity's messages.
const DELETE_WITHIN: Duration = Duration::from_secs(600);

/// Subcommands of `tumen entity`.
#[derive(Debug, Subcommand)]
pub(crate) enum EntityCommand {
    /// List the keys of a kind in order, or count the entities of all kinds.
    List(ListArgs),
    /// Look up entities in an index, and print their keys and indexed values, sorted by value. --query also prints each
    /// entity's reply to a query.
    Find(FindArgs),
    /// Print the state of an entity as JSON, with its collections.
    Get(EntityArgs),
    /// Send a message or a query to an entity, and print the reply as JSON.
    Call(CallArgs),
    /// Print the events of an entity until Ctrl-C, each with its id.
    ///
    /// If the connection fails, the command tries to reconnect for a minute, and resumes after the last event that it
    /// printed.
    Watch(WatchArgs),
    /// List the entities of a kind that the contacted node can't read or export, each with the reason.
    Unreadable {
        /// Kind of entity, such as cart.
        kind: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show a stored entity as JSON: all fields of its state, its STATE_VERSION, node, size, reminders and first 100
    /// unfinished effects.
    Show(EntityArgs),
    /// Delete an entity and its reminders, without running any handler or hook. If the contacted node can read the
    /// entity, you must add --force.
    ///
    /// This can't be undone. Save the output of `tumen entity show` first. Another version of the application may be able to
    /// read the entity.
    ///
    /// If the entity has waiting messages, effects, dead letters or overdue schedules, the command changes nothing until
    /// you have chosen what happens to them.
    Delete {
        #[command(flatten)]
        entity: EntityArgs,
        /// Delete the entity even if it is readable.
        #[arg(long)]
        force: bool,
        /// Also drop the entity's waiting messages and effects, and the delayed messages and dead letters from or to it.
        /// With --force, this works for an entity that is deleted already.
        #[arg(long)]
        drop_messages: bool,
        /// Keep those messages and effects, which then run although the entity is gone.
        #[arg(long, conflicts_with = "drop_messages")]
        keep_messages: bool,
        /// Delete the entity although a run of one of its schedules is overdue.
        #[arg(long)]
        skip_overdue: bool,
        #[command(flatten)]
        consent: Consent,
    },
}

/// One entity.
#[derive(Debug, Args)]
pub(crate) struct EntityArgs {
    /// Kind of entity, such as cart.
    kind: String,
    /// Key of the entity.
    key: String,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Arguments of `tumen entity list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Kind of entity, such as cart.
    kind: Option<String>,
    /// Only keys that begin with this text.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only keys after this one.
    #[arg(long, value_name = "KEY", requires = "kind")]
    after: Option<String>,
    /// Maximum number of keys.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `tumen entity call`.
#[derive(Debug, Args)]
pub(crate) struct CallArgs {
    #[command(flatten)]
    entity: EntityArgs,
    /// Name of the message over HTTP, such as add. GET /openapi.json lists them.
    message: String,
    /// The message as JSON, such as '{"count": 2}'. A message without fields needs none.
    #[arg(value_name = "JSON", allow_negative_numbers = true)]
    body: Option<String>,
    /// Read the message from this file.
    #[arg(long, value_name = "PATH", conflicts_with = "body", value_parser = crate::commands::paths::parser())]
    file: Option<PathBuf>,
    /// A request id of your choice. If you retry the command with the same id, the message takes effect only once.
    #[arg(long, value_name = "TEXT", value_parser = header_value)]
    idempotency_key: Option<String>,
    /// Never create the entity. If it doesn't exist, a call fails and a sent message is dropped.
    #[arg(long)]
    if_exists: bool,
    /// Send a durable message, and don't wait for its handler. The entity handles the message once, and the reply is
    /// discarded.
    #[arg(long)]
    send: bool,
    /// With --send: deliver the message after this time, such as 10m.
    #[arg(long, value_name = "TIME", requires = "send", value_parser = <Duration as Value>::parse_input)]
    delay: Option<Duration>,
}

fn header_value(text: &str) -> Result<String, &'static str> {
    if text.contains(char::is_control) { Err("it contains a control character") } else { Ok(text.to_owned()) }
}

/// Response of `GET /entities`.
#[derive(Deserialize)]
struct Kinds {
    kinds: Vec<KindCount>,
}

#[derive(Deserialize)]
struct KindCount {
    kind: String,
    count: u64,
}

/// Response of `GET /entities/{kind}`.
#[derive(Deserialize)]
struct Keys {
    keys: Vec<String>,
    more: bool,
}

/// A line of an export.
#[derive(Deserialize)]
struct ExportLine {
    #[serde(default)]
    key: String,
    unreadable: Option<String>,
    end: Option<u64>,
    error: Option<tumen::__cli::shapes::Error>,
}

impl EntityArgs {
    pub(crate) fn path(&self) -> String {
        format!("/entities/{}/{}", encoded(&self.kind), encoded(&self.key))
    }
}

impl EntityCommand {
    /// Options for the node to contact.
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Unreadable { common, .. } | Self::List(ListArgs { common, .. }) => common,
            Self::Find(args) => &args.common,
            Self::Get(entity)
            | Self::Call(CallArgs { entity, .. })
            | Self::Watch(WatchArgs { entity, .. })
            | Self::Show(entity)
            | Self::Delete { entity, .. } => &entity.common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let path = |entity: &EntityArgs| format!("/state{}", entity.path());
        match self {
            Self::List(args) => list(client, args),
            Self::Get(entity) => show(&client.get::<IgnoredAny>(&entity.path())?, true, |_| String::new()),
            Self::Find(args) => args.run(client),
            Self::Call(args) => call(client, args),
            Self::Watch(args) => entity_watch::run(client, args),
            Self::Unreadable { kind, common } => list_unreadable(client, kind, common.json),
            // A state may be nested more deeply than a JSON value can be parsed.
            Self::Show(entity) => show(&client.get::<IgnoredAny>(&path(entity))?, true, |_| String::new()),
            Self::Delete { entity, force, drop_messages, keep_messages, skip_overdue, consent } => {
                let id = format!("{}/{}", entity.kind, entity.key);
                let messages =
                    if *drop_messages { ", waiting messages, effects and dead letters" } else { "" };
                consent.ask(&format!(
                    "This permanently deletes the entity {id:?} with its reminders{messages}."
                ))?;
                let choices = format!(
                    "drop_messages={drop_messages}&keep_messages={keep_messages}&skip_overdue={skip_overdue}"
                );
                client
                    .waiting_at_least(DELETE_WITHIN)
                    .delete(&format!("{}?force={force}&{choices}", path(entity)))?;
                let text = if entity.common.json {
                    serde_json::json!({ "deleted": id }).to_string()
                } else {
                    format!("Deleted {id:?}.")
                };
                Ok(print_line(text)?)
            }
        }
    }
}

fn list(client: &Client, args: &ListArgs) -> Result<(), CliError> {
    let prefix = encoded(&args.prefix);
    let Some(kind) = &args.kind else {
        return show(&client.get::<Kinds>(&format!("/entities?prefix={prefix}"))?, args.common.json, |all| {
            table(["KIND", "ENTITIES"], all.kinds.iter().map(|one| [one.kind.clone(), one.count.to_string()]))
        });
    };

    let mut keys = Vec::new();
    let mut more = true;
    while more && (keys.len() as u64) < args.limit {
        let after = encoded(keys.last().or(args.after.as_ref()).map_or("", String::as_str));
        let limit = PAGE_LEN.min(args.limit - keys.len() as u64);
        let path = format!("/entities/{}?prefix={prefix}&after={after}&limit={limit}", encoded(kind));
        let page = client.get::<Keys>(&path)?.value;
        more = page.more && !page.keys.is_empty();
        keys.extend(page.keys);
    }

    if args.common.json {
        return Ok(print_line(serde_json::json!({ "keys": keys, "more": more }))?);
    }

    for key in &keys {
        print_line(printable(key))?;
    }
    if more {
        print_error(&"there are more keys; raise --limit, or continue with --after and the last key");
    }
    Ok(())
}

/// A text of the application's users must not control the terminal.
pub(crate) fn printable(text: &str) -> String {
    if text.contains(char::is_control) { format!("{text:?}") } else { text.to_owned() }
}

fn call(client: &Client, args: &CallArgs) -> Result<(), CliError> {
    let body = match &args.file {
        Some(path) => std::fs::read(path)
            .map_err(|err| CliError::File { path: path.clone(), reason: err.to_string() })?,
        None => args.body.clone().unwrap_or_default().into_bytes(),
    };
    let mut path = format!("{}/{}", args.entity.path(), encoded(&args.message));
    if args.if_exists {
        path += "/if-exists";
    }
    if args.send {
        path += &format!("?send=true&delay_ms={}", args.delay.unwrap_or_default().as_millis());
    }
    let reply = client.post_message(&path, &body, args.idempotency_key.as_deref())?;
    Ok(print_line(match (args.send, args.entity.common.json) {
        (false, _) => &reply,
        (true, false) => "The message is stored.",
        (true, true) => r#"{"stored":true}"#,
    })?)
}

fn list_unreadable(client: &Client, kind: &str, json: bool) -> Result<(), CliError> {
    let mut count = 0_u64;
    for text in BufReader::new(client.stream(&format!("/state/entities/{}", encoded(kind)))?).lines() {
        let text = text?;
        match serde_json::from_str(&text).map_err(io::Error::from)? {
            ExportLine { error: Some(reason), .. } => return Err(CliError::Rejected(reason)),
            ExportLine { end: Some(_), .. } if json => return Ok(()),
            ExportLine { end: Some(readable), .. } => {
                return Ok(print_line(format!("{count} of {} entities cannot be read.", count + readable))?);
            }
            ExportLine { key, unreadable: Some(reason), .. } => {
                count += 1;
                print_line(if json { text } else { format!("{key:?}: {reason}") })?;
            }
            ExportLine { .. } => {}
        }
    }
    Err(client.unexpected("the export ended early, so the list is incomplete".into()))
}
