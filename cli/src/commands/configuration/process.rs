//! `tumen log-level` and `tumen reload`: commands for the process of the contacted node.

use clap::Args;
use tumen::__cli::shapes::{LogLevel, Reloaded, SetLogLevel};

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::output::show;

/// Options of `tumen log-level`.
#[derive(Debug, Args)]
pub(crate) struct LogLevelArgs {
    /// A default level for all modules (error, warn, info, debug, trace, off), or MODULE=LEVEL for one module, such as
    /// tumen_actors::transport=debug. Separate several entries with commas. If you omit this argument, the command
    /// prints the current levels.
    #[arg(value_name = "LEVEL|MODULE=LEVEL")]
    filter: Option<String>,
    /// Restore the levels that the node was started with.
    #[arg(long, conflicts_with = "filter")]
    reset: bool,
    #[command(flatten)]
    common: CommonArgs,
}

impl LogLevelArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        &self.common
    }
}

pub(crate) fn log_level(client: &Client, args: &LogLevelArgs) -> Result<(), CliError> {
    let response = match &args.filter {
        Some(filter) => client.put("/log-level", &SetLogLevel { filter: filter.clone() })?,
        None if args.reset => client.delete_if("/log-level", None)?,
        None => client.get("/log-level")?,
    };
    show(&response, args.common.json, |LogLevel { filter, started_with }| {
        if filter == started_with {
            return filter.clone();
        }
        format!("{filter}\nstarted with {started_with}; `tumen log-level --reset` restores it")
    })
}

pub(crate) fn reload(client: &Client, json: bool) -> Result<(), CliError> {
    show(&client.post("/reload", &serde_json::json!({}))?, json, |done: &Reloaded| {
        let Reloaded { cookies, http_tokens, changed } = done;
        let count = |count: &usize, what: &str| match count {
            0 => format!("no {what} from a file"),
            1 => format!("1 {what}"),
            _ => format!("{count} {what}s"),
        };
        let changed = if *changed { "changed" } else { "unchanged" };
        format!(
            "{changed}: the node accepts {} and {}",
            count(cookies, "cookie"),
            count(http_tokens, "HTTP token")
        )
    })
}
