//! `tumen config`: the cluster-wide configuration, and a check of a node's configuration file.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::Value as Json;
use tumen::__cli::shapes::{ConfigEntries, ConfigNews, ConfigWritten};

use super::check::{self, CheckArgs};
use crate::commands::client::{CliError, Client, CommonArgs, Header, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::health::watch;
use crate::commands::output::{print_line, show, table};

/// Subcommands of `tumen config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// List keys with their values.
    List {
        /// Only keys with this prefix.
        #[arg(long, value_name = "TEXT", default_value = "")]
        prefix: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the value of a key as JSON.
    Get {
        /// The key.
        key: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Set the value of a key and wait until a majority of the voters has stored it.
    Set(SetArgs),
    /// Remove a key.
    Delete {
        /// The key.
        key: String,
        /// Delete only if the current value has this version.
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Print the current values and then every change, until Ctrl-C.
    Watch {
        /// Only keys with this prefix.
        #[arg(long, value_name = "TEXT", default_value = "")]
        prefix: String,
        /// Exit after this many changes.
        #[arg(long, value_name = "N")]
        count: Option<u64>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Check a node's configuration file without starting a node.
    ///
    /// Lists every problem with its line. The exit code is 0 if a node would start with the file, and 1 otherwise. Flags and
    /// environment variables, which override the file, are ignored.
    Check(CheckArgs),
}

/// Options of `tumen config set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Key, 1 to 255 bytes.
    key: String,
    /// Value as JSON, such as true, 17 or '{"a":[1]}', at most 64 KiB.
    #[arg(allow_hyphen_values = true)]
    value: String,
    /// Store the value as text instead of parsing it as JSON.
    #[arg(long)]
    text: bool,
    /// Set only if the current value has this version.
    #[arg(long, value_name = "N", conflicts_with = "if_absent")]
    if_version: Option<u64>,
    /// Set only if the key has no value.
    #[arg(long)]
    if_absent: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl ConfigCommand {
    /// Options for the node to contact. `None`: the command needs no node.
    pub(crate) const fn common(&self) -> Option<&CommonArgs> {
        match self {
            Self::Check(_) => None,
            Self::List { common, .. }
            | Self::Get { common, .. }
            | Self::Delete { common, .. }
            | Self::Watch { common, .. }
            | Self::Set(SetArgs { common, .. }) => Some(common),
        }
    }
}

pub(crate) fn run(client: &Client, json: bool, command: &ConfigCommand) -> Result<ExitCode, CliError> {
    match command {
        ConfigCommand::List { prefix, .. } => {
            show(&client.get(&format!("/config?prefix={}", encoded(prefix)))?, json, entry_table)?;
        }
        ConfigCommand::Get { key, .. } => print_line(client.get::<Json>(&key_path(key))?.raw.trim_end())?,
        ConfigCommand::Set(set) => {
            let value = if set.text { Json::from(set.value.as_str()).to_string() } else { set.value.clone() };
            let tag = entity_tag(set.if_version);
            let header = match &tag {
                Some(tag) => Some(Header { name: "if-match", value: tag }),
                None => set.if_absent.then_some(Header { name: "if-none-match", value: "*" }),
            };
            show(&client.put_json(&key_path(&set.key), &value, header)?, json, set_text)?;
        }
        ConfigCommand::Delete { key, if_version, consent, .. } => {
            consent.ask(&format!("This deletes {key:?} from the cluster's configuration."))?;
            let tag = entity_tag(*if_version);
            let header = tag.as_ref().map(|tag| Header { name: "if-match", value: tag });
            show(&client.delete_if(&key_path(key), header)?, json, delete_text)?;
        }
        ConfigCommand::Check(args) => return check::run(args),
        ConfigCommand::Watch { prefix, count, .. } => {
            let path = format!("/config?watch=true&prefix={}", encoded(prefix));
            // After a reconnect the stream sends the current values again, which are skipped by their versions.
            let mut last_version = 0;
            return watch::follow(client, &path, *count, |data| {
                match serde_json::from_str::<ConfigNews>(&data) {
                    Ok(ConfigNews::ConfigUpdated { version, .. }) if version <= last_version => return None,
                    Ok(ConfigNews::ConfigUpdated { version, .. }) => last_version = version,
                    Ok(ConfigNews::Missed { .. }) | Err(_) => {}
                }
                Some(if json { data } else { change_line(&data) })
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn key_path(key: &str) -> String {
    format!("/config/{}", encoded(key))
}

fn entity_tag(version: Option<u64>) -> Option<String> {
    version.map(|version| format!("\"{version}\""))
}

fn entry_table(all: &ConfigEntries) -> String {
    if all.values.is_empty() {
        return format!("no values at version {}", all.version);
    }
    let rows = all.values.iter().map(|one| [one.key.clone(), one.version.to_string(), one.value.to_string()]);
    table(["KEY", "VERSION", "VALUE"], rows)
}

fn set_text(ConfigWritten { key, version }: &ConfigWritten) -> String {
    format!("{key} was set in version {version}")
}

fn delete_text(ConfigWritten { key, version }: &ConfigWritten) -> String {
    format!("{key} was deleted in version {version}")
}

/// Formats one change as a line for people. An unknown event is printed unchanged.
fn change_line(data: &str) -> String {
    let what = match serde_json::from_str::<ConfigNews>(data) {
        Ok(ConfigNews::ConfigUpdated { version, key, value }) => {
            let value = value.map_or_else(|| "deleted".to_owned(), |value| value.to_string());
            format!("version {version:<8} {key} is {value}")
        }
        Ok(ConfigNews::Missed { count }) => {
            format!("missed           {count} changes, because this client was too slow")
        }
        Err(_) => data.to_owned(),
    };
    format!("{} {what}", watch::time_of_day())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_lines_for_people() {
        let line = |data: &str| change_line(data).split_once("Z ").unwrap().1.to_owned();
        assert_eq!(
            line(r#"{"event":"config_updated","version":7,"key":"a b","value":[1]}"#),
            "version 7        a b is [1]"
        );
        assert_eq!(
            line(r#"{"event":"config_updated","version":8,"key":"a"}"#),
            "version 8        a is deleted"
        );
        assert_eq!(line(r#"{"event":"new"}"#), r#"{"event":"new"}"#);
    }
}
