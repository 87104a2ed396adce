//! `tumen limits`: lists and resizes the declared concurrency limits, and turns load shedding on or off.

use clap::{Args, Subcommand};
use serde_json::json;
use tumen::limits::{LimitSetting, LimitSettings};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{show, table};

const PATH: &str = "/cluster/limits";

/// Options of `tumen limits`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct LimitsArgs {
    #[command(subcommand)]
    command: Option<LimitsCommand>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum LimitsCommand {
    /// Change the number of permits that a concurrency limit has on each node. The new size survives restarts and
    /// deploys, until you run `reset`.
    Resize {
        /// Name of the limit.
        name: String,
        /// Number of handlers and effects that may run at the same time on each node.
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        permits: u32,
        /// Number of those permits that one tenant may hold. Default: the declared number.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        per_tenant: Option<u32>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Reset a limit to the size that the application declares. If the application no longer declares the limit, delete
    /// the stored size.
    Reset {
        /// Name of the limit.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Turn load shedding on or off. Without load shedding, a call waits until its deadline and is rejected only if the
    /// queue is full.
    Shedding {
        /// Whether tumen rejects calls that would miss their deadline.
        #[arg(value_parser = ["on", "off"])]
        state: String,
        /// Only for this kind of actor. A kind sheds load only if load shedding is also on for the cluster.
        #[arg(long)]
        kind: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

impl LimitsArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.common,
            Some(
                LimitsCommand::Resize { common, .. }
                | LimitsCommand::Reset { common, .. }
                | LimitsCommand::Shedding { common, .. },
            ) => common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        let settings = match &self.command {
            None => client.get(PATH)?,
            Some(LimitsCommand::Resize { name, permits, per_tenant, .. }) => {
                let size = json!({ "concurrent": permits, "per_tenant": per_tenant });
                client.put(&format!("{PATH}/{}", encoded(name)), &size)?
            }
            Some(LimitsCommand::Reset { name, .. }) => {
                client.delete(&format!("{PATH}/{}", encoded(name)))?;
                client.get(PATH).map_err(CliError::after_partial_change)?
            }
            Some(LimitsCommand::Shedding { state, kind, .. }) => {
                client.put("/cluster/shedding", &json!({ "enabled": state == "on", "kind": kind }))?
            }
        };
        show(&settings, self.common().json, text)
    }
}

/// Returns the state of shedding if an operator has turned any of it off.
pub(crate) fn shedding_off(client: &Client) -> Result<Option<String>, CliError> {
    let settings = read(client)?;
    let is_all_on = settings.shedding && settings.shedding_off_for.is_empty();
    Ok((!is_all_on).then(|| shedding_text(&settings)))
}

/// Describes each size that an operator has set, because no deploy changes it.
pub(crate) fn resized(client: &Client) -> Result<Vec<String>, CliError> {
    let settings = read(client)?;
    let resized = settings.limits.iter().filter(|limit| limit.is_resized).map(resized_text);
    Ok(resized.chain(settings.undeclared.iter().map(|name| undeclared_text(name))).collect())
}

fn read(client: &Client) -> Result<LimitSettings, CliError> {
    Ok(client.get(PATH)?.value)
}

fn resized_text(limit: &LimitSetting) -> String {
    let LimitSetting { name, concurrent, .. } = limit;
    let each =
        |permits: Option<u32>| permits.map(|it| format!(" ({it} for each tenant)")).unwrap_or_default();
    let own = each(limit.per_tenant);
    let declared = limit
        .declared_concurrent
        .map_or_else(|| "size".to_owned(), |all| format!("{all}{}", each(limit.declared_per_tenant)));
    format!(
        "{name} has {concurrent} permits{own} in place of the declared {declared}, until `tumen limits reset {name}`"
    )
}

fn undeclared_text(name: &str) -> String {
    format!("{name} is not declared, but keeps an operator's size until `tumen limits reset {name}`")
}

fn text(settings: &LimitSettings) -> String {
    let mut limits = if settings.limits.is_empty() {
        "the application declares no limit".to_owned()
    } else {
        table(["LIMIT", "PERMITS", "PER TENANT", "SET BY"], settings.limits.iter().map(row))
    };
    for name in &settings.undeclared {
        limits += &format!("\n{}", undeclared_text(name));
    }
    format!("{limits}\n\nshedding is {}", shedding_text(settings))
}

fn shedding_text(settings: &LimitSettings) -> String {
    if !settings.shedding {
        "off".to_owned()
    } else if settings.shedding_off_for.is_empty() {
        "on".to_owned()
    } else {
        format!("on, except for {}", settings.shedding_off_for.join(", "))
    }
}

fn row(limit: &LimitSetting) -> [String; 4] {
    [
        limit.name.clone(),
        limit.concurrent.to_string(),
        limit.per_tenant.map_or_else(|| "all".to_owned(), |permits| permits.to_string()),
        if limit.is_resized { "operator" } else { "program" }.to_owned(),
    ]
}
