//! `tumen kinds`: erases the data of the kinds and fields that a deploy has removed.

use std::time::Duration;

use clap::Subcommand;
use serde::Deserialize;
use serde_json::json;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation::Consent;
use crate::commands::output::{print_line, show};

/// The node responds once it has gone through all entities of the kind.
const RESPONSE_WITHIN: Duration = Duration::from_secs(3600);

/// Subcommands of `tumen kinds`.
#[derive(Debug, Subcommand)]
pub(crate) enum KindsCommand {
    /// Permanently delete the stored data of an entity or a replicated worker that no member declares any more.
    ///
    /// `tumen health` lists these kinds as `kind_undeclared`. If the command is interrupted, run it again.
    Delete {
        /// Name of the kind.
        kind: String,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Write all stored values of an entity or a replicated worker again, while calls continue.
    ///
    /// This erases the fields with #[serde(skip_serializing)] from states and items, and migrates states with an older
    /// STATE_VERSION. Events, sent messages and schedules stay as they are. Run `tumen purge` afterwards to remove the previous
    /// values from the nodes' files. If the command is interrupted, run it again.
    Rewrite {
        /// Name of the kind.
        kind: String,
        /// Also erase all fields and variants that the running version doesn't know, as after a permanent rollback.
        #[arg(long)]
        drop_unknown_fields: bool,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Deserialize)]
struct Rewritten {
    rewritten: u64,
}

impl KindsCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        let (Self::Delete { common, .. } | Self::Rewrite { common, .. }) = self;
        common
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let client = client.waiting_at_least(RESPONSE_WITHIN);
        match self {
            Self::Delete { kind, consent, common } => {
                consent.ask_for(kind, &format!("This permanently deletes all stored data of {kind}."))?;
                client.delete(&format!("/cluster/kinds/{}", encoded(kind)))?;
                if common.json {
                    return Ok(print_line(json!({ "deleted": kind }))?);
                }
                Ok(print_line(format!("deleted the stored data of {kind}"))?)
            }
            Self::Rewrite { kind, drop_unknown_fields, consent, common } => {
                let erased =
                    if *drop_unknown_fields { "doesn't write" } else { "declares with skip_serializing" };
                consent.ask(&format!(
                    "This permanently erases the fields of {kind} that the running version {erased}."
                ))?;
                let path = format!(
                    "/cluster/kinds/{}/rewrite?drop_unknown_fields={drop_unknown_fields}",
                    encoded(kind)
                );
                show(&client.post::<Rewritten>(&path, &json!({}))?, common.json, |it| {
                    format!(
                        "rewrote {} states of {kind}; `tumen purge` removes the previous values from the files",
                        it.rewritten
                    )
                })
            }
        }
    }
}
