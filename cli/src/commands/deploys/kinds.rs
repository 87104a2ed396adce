//! `tumen kinds`: deletes the data of a kind that a deploy has removed.

use std::time::Duration;

use clap::Subcommand;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::confirmation;
use crate::commands::output::print_line;

/// The node responds once it has deleted all entities of the kind.
const DELETE_WITHIN: Duration = Duration::from_secs(3600);

/// Subcommands of `tumen kinds`.
#[derive(Debug, Subcommand)]
pub(crate) enum KindsCommand {
    /// Permanently delete the stored data of an entity or a replicated worker that no member declares any more.
    ///
    /// `tumen health` lists these kinds as `kind_undeclared`. If the command is interrupted, run it again.
    Delete {
        /// Name of the kind.
        kind: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

impl KindsCommand {
    pub(crate) const fn common(&self) -> &CommonArgs {
        let Self::Delete { common, .. } = self;
        common
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let Self::Delete { kind, yes, common } = self;
        if !yes {
            confirmation::require_terminal("--yes")?;
            let prompt = format!("This deletes all stored data of {kind} for good.\nType {kind} to continue");
            confirmation::ask(&prompt, |typed| typed == kind)?;
        }

        client.waiting_at_least(DELETE_WITHIN).delete(&format!("/cluster/kinds/{}", encoded(kind)))?;
        if common.json {
            return Ok(print_line(serde_json::json!({ "deleted": kind }))?);
        }
        Ok(print_line(format!("deleted the stored data of {kind}"))?)
    }
}
