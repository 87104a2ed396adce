//! `tumen messages`: the backlog of sent messages, those that fail, and dead letters.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use indicatif::HumanDuration;
use tumen::__cli::shapes::UndeliveredMessages;
use tumen::admin::{MessageBacklog, UndeliveredMessage};

use super::message_check;
use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_line, show, table};

/// Number of characters of a message or an error in a table.
const SHOWN_LEN: usize = 160;

/// Subcommands of `tumen messages`.
#[derive(Debug, Subcommand)]
pub(crate) enum MessagesCommand {
    /// Count the pending, failing and delayed messages, and the dead letters.
    Status(CommonArgs),
    /// Compare outboxes and inboxes after data loss. Exits with 1 if messages are missing, if messages were delivered
    /// but the change that sent them was lost, or if a partition does not respond.
    Check(CommonArgs),
    /// List the messages whose handlers have failed. The cluster retries them, and later messages from the same sender
    /// wait until then.
    Failing(ListArgs),
    /// List the dead letters: messages that no handler accepted, and paused schedules. They stay until you retry or drop them.
    Dead(ListArgs),
    /// List the delayed messages that are not due yet.
    Delayed(SearchArgs),
    /// Deliver dead letters again, or retry failing messages now.
    Retry {
        #[command(flatten)]
        args: OrderArgs,
        /// Let all calls of the handler run again, because you have undone those that took effect. Only for dead letters.
        #[arg(long, conflicts_with = "all")]
        afresh: bool,
    },
    /// Turn failing messages or pending effects into dead letters, so that those queued behind them can proceed.
    Skip(OrderArgs),
    /// Delete dead letters or delayed messages. This can't be undone, and their senders' changes are not rolled back. A paused
    /// schedule continues with its next run.
    Drop {
        #[command(flatten)]
        args: OrderArgs,
        /// With --all: drop the delayed messages from or to this entity, instead of the dead letters.
        #[arg(long, value_name = "KIND/KEY", requires = "all", conflicts_with = "ids")]
        delayed_of: Option<String>,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Options of a list.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Maximum number of entries to show. With --json, each entry is one line with all its fields.
    #[arg(long, default_value_t = 100)]
    pub(crate) limit: usize,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Options of a list that can be limited to one entity.
#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// Only the entries of this entity, such as cart/7, even if the entity was deleted.
    #[arg(long, value_name = "KIND/KEY")]
    pub(crate) entity: Option<String>,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

/// The messages that an order is for.
#[derive(Debug, Args)]
pub(crate) struct OrderArgs {
    /// Ids from `tumen messages dead`, `failing` or `delayed`, or from `tumen effects list`.
    #[arg(required_unless_present = "all", value_name = "ID")]
    ids: Vec<String>,
    /// All dead letters, or for `skip` all failing messages.
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl MessagesCommand {
    /// Options for the node to contact.
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Status(common) | Self::Check(common) => common,
            Self::Failing(args) | Self::Dead(args) => &args.common,
            Self::Retry { args, .. } | Self::Skip(args) | Self::Drop { args, .. } => &args.common,
            Self::Delayed(args) => &args.list.common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<ExitCode, CliError> {
        let path = |id: &str, order: &str| format!("/cluster/messages/{}{order}", encoded(id));
        let done = match self {
            Self::Check(common) => return message_check::run(client, common.json),
            Self::Status(common) => show(&client.get("/cluster/messages")?, common.json, status_text),
            Self::Failing(args) => list(client, "failing", None, args),
            Self::Dead(args) => list(client, "dead", None, args),
            Self::Delayed(args) => list(client, "delayed", args.entity.as_deref(), &args.list),
            Self::Retry { args, afresh } => {
                let route = if *afresh { "/retry-afresh" } else { "/retry" };
                order(client, "dead", None, "retried", args, |id| client.order("POST", &path(id, route)))
            }
            Self::Skip(args) => {
                order(client, "failing", None, "skipped", args, |id| client.order("POST", &path(id, "/skip")))
            }
            Self::Drop { args, delayed_of, consent } => {
                let dropped = match delayed_of {
                    Some(entity) => format!("all delayed messages from or to {entity:?}"),
                    None if args.all => "all dead letters".to_owned(),
                    None => format!("the messages {}", args.ids.join(", ")),
                };
                consent.ask(&format!("This deletes {dropped} for good."))?;

                let list = if delayed_of.is_some() { "delayed" } else { "dead" };
                order(client, list, delayed_of.as_deref(), "dropped", args, |id| client.delete(&path(id, "")))
            }
        };
        done.map(|()| ExitCode::SUCCESS)
    }
}

fn status_text(backlog: &MessageBacklog) -> String {
    let MessageBacklog { waiting, waiting_bytes, oldest_ms, failing, full, delayed, dead, .. } = *backlog;
    let oldest = format!("{:.1} s", oldest_ms as f64 / 1000.0);
    let [waiting, bytes, failing, full, delayed, dead] =
        [waiting, waiting_bytes, failing, full, delayed, dead].map(|it| it.to_string());
    table(
        ["WAITING", "BYTES", "OLDEST", "FAILING", "FULL", "DELAYED", "DEAD"],
        [[waiting, bytes, oldest, failing, full, delayed, dead]],
    )
}

/// Passes up to `limit` messages of a list to `each`.
fn read(
    client: &Client,
    list: &str,
    entity: Option<&str>,
    mut limit: usize,
    mut each: impl FnMut(UndeliveredMessage) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut after = String::new();
    while limit > 0 {
        let path = format!(
            "/cluster/messages/{list}?limit={}&after={}{}",
            limit.min(1000),
            encoded(&after),
            entity_query(entity)
        );
        let page = client.get::<UndeliveredMessages>(&path)?.value.messages;
        let Some(last) = page.last() else { break };
        after = last.id.clone();
        limit = limit.saturating_sub(page.len());
        page.into_iter().try_for_each(&mut each)?;
    }
    Ok(())
}

fn list(client: &Client, list: &str, entity: Option<&str>, args: &ListArgs) -> Result<(), CliError> {
    let are_delayed = list == "delayed";
    let mut rows = Vec::new();
    read(client, list, entity, args.limit, |found| {
        if args.common.json {
            return Ok(print_line(serde_json::json!(found))?);
        }
        let returned = found.returned.map(|reason| format!("returned ({reason}); ")).unwrap_or_default();
        let message = format!("{} {}", found.name, found.message);
        let from = found.from.unwrap_or_else(|| "-".into());
        let last = if are_delayed { time_until(found.since_unix_ms) } else { returned + &found.error };
        rows.push([found.id, found.to, from, message, last].map(|text| shown(&text)));
        Ok(())
    })?;
    match rows.len() {
        _ if args.common.json => {}
        0 => print_line(format_args!("no message is {list}"))?,
        count => {
            print_line(table(
                ["ID", "TO", "FROM", "MESSAGE", if are_delayed { "DUE IN" } else { "ERROR" }],
                rows,
            ))?;
            if count >= args.limit {
                print_line("there may be more; raise --limit")?;
            }
        }
    }
    Ok(())
}

/// The last parameter of a request for a list, if it needs one.
pub(crate) fn entity_query(entity: Option<&str>) -> String {
    entity.map(|entity| format!("&entity={}", encoded(entity))).unwrap_or_default()
}

pub(crate) fn time_until(unix_ms: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    HumanDuration(Duration::from_millis(unix_ms).saturating_sub(now)).to_string()
}

/// Shortens users' text, and keeps its control characters from the terminal.
pub(crate) fn shown(text: &str) -> String {
    let chars = text.chars().take(SHOWN_LEN).map(|c| if c.is_control() { '?' } else { c });
    chars.chain(text.chars().nth(SHOWN_LEN).map(|_| '…')).collect()
}

fn order(
    client: &Client,
    list: &str,
    entity: Option<&str>,
    done: &str,
    args: &OrderArgs,
    carry_out: impl Fn(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    // The list comes first, because a message that fails again would get onto it once more.
    let mut ids = args.ids.clone();
    read(client, list, entity, if args.all { usize::MAX } else { 0 }, |found| {
        ids.push(found.id);
        Ok(())
    })?;

    let mut count = 0;
    for id in &ids {
        match carry_out(id) {
            Ok(()) => count += 1,
            Err(CliError::Rejected(err)) if args.all && err.code == "not_found" => {}
            Err(err) if count > 0 => return Err(err.after_partial_change()),
            Err(err) => return Err(err),
        }
    }

    let text = if args.common.json {
        serde_json::json!({ done: count }).to_string()
    } else {
        format!("{count} {done}")
    };
    Ok(print_line(text)?)
}
