//! `tumen entity`: finds, shows and deletes stored entities without the application's types.

use std::io::{self, BufRead, BufReader};

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::client::{CliError, Client, CommonArgs, encoded};
use super::output::{print_line, show};

/// Subcommands of `tumen entity`.
#[derive(Debug, Subcommand)]
pub(super) enum EntityCommand {
    /// List the entities of a kind that the contacted node can't read or export, each with the reason.
    Unreadable {
        /// Kind of entity, such as cart.
        kind: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show an entity as it is stored, as JSON: all fields of its state, its STATE_VERSION and its reminders.
    Show(EntityArgs),
    /// Delete an entity that the contacted node can't read, with its reminders. No handler or hook runs.
    ///
    /// This can't be undone. Save the output of `tumen entity show` first. Another version of the application may be able to
    /// read the entity.
    Delete {
        #[command(flatten)]
        entity: EntityArgs,
        /// Delete it even if it can be read.
        #[arg(long)]
        force: bool,
    },
}

/// One entity.
#[derive(Debug, Args)]
pub(super) struct EntityArgs {
    /// Kind of entity, such as cart.
    kind: String,
    /// Key of the entity.
    key: String,
    #[command(flatten)]
    common: CommonArgs,
}

/// A line of an export.
#[derive(Deserialize)]
struct ExportLine {
    #[serde(default)]
    key: String,
    unreadable: Option<String>,
    end: Option<u64>,
    error: Option<tumen::http::shapes::Error>,
}

impl EntityCommand {
    /// Options for the node to contact.
    pub(super) const fn common(&self) -> &CommonArgs {
        match self {
            Self::Unreadable { common, .. } => common,
            Self::Show(entity) | Self::Delete { entity, .. } => &entity.common,
        }
    }

    pub(super) fn run(&self, client: &Client) -> Result<(), CliError> {
        let path = |entity: &EntityArgs| {
            format!("/state/entities/{}/{}", encoded(&entity.kind), encoded(&entity.key))
        };
        match self {
            Self::Unreadable { kind, common } => list_unreadable(client, kind, common.json),
            // A state may be nested more deeply than a JSON value can be parsed.
            Self::Show(entity) => show(&client.get::<IgnoredAny>(&path(entity))?, true, |_| String::new()),
            Self::Delete { entity, force } => {
                client.delete(&format!("{}?force={force}", path(entity)))?;
                let id = format!("{}/{}", entity.kind, entity.key);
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

fn list_unreadable(client: &Client, kind: &str, json: bool) -> Result<(), CliError> {
    let mut count = 0_u64;
    for text in BufReader::new(client.stream(&format!("/state/entities/{}", encoded(kind)))?).lines() {
        let text = text?;
        match serde_json::from_str(&text).map_err(io::Error::from)? {
            ExportLine { error: Some(why), .. } => return Err(CliError::Rejected(why)),
            ExportLine { end: Some(_), .. } if json => return Ok(()),
            ExportLine { end: Some(readable), .. } => {
                return Ok(print_line(format!("{count} of {} entities cannot be read.", count + readable))?);
            }
            ExportLine { key, unreadable: Some(why), .. } => {
                count += 1;
                print_line(if json { text } else { format!("{key:?}: {why}") })?;
            }
            ExportLine { .. } => {}
        }
    }
    Err(client.unexpected("the export ended early, so the list is incomplete".into()))
}
