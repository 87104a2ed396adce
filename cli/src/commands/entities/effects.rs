//! `tumen effects`: lists, holds and releases the effects of entities.

use clap::Subcommand;
use serde::Deserialize;
use tumen::admin::PendingEffect;

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::messages::backlog::{SearchArgs, entity_query, shown, time_until};
use crate::commands::output::{print_line, table};

const HOLD: &str = "/cluster/effects/hold";

/// Subcommands of `tumen effects`.
#[derive(Debug, Subcommand)]
pub(crate) enum EffectsCommand {
    /// List pending and running effects (side effects that tumen retries). `tumen messages retry ID` retries an effect
    /// now, and `skip ID` turns it into a dead letter.
    List(SearchArgs),
    /// Pause all effects. Running attempts finish, but no new attempt starts, even after a restart or a restore.
    Hold {
        /// Also pause all other background work: no schedule, timer or task starts either.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Resume all paused work.
    Release {
        /// Resume only the projections.
        #[arg(long)]
        projections: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Response of `GET /cluster/effects`.
#[derive(Deserialize)]
struct Page {
    effects: Vec<PendingEffect>,
}

/// Response of `GET /cluster/effects/hold`.
#[derive(Deserialize)]
struct Hold {
    held: bool,
    #[serde(default)]
    all: bool,
    #[serde(default)]
    projections_released: bool,
}

impl EffectsCommand {
    /// Options for the node to contact.
    pub(crate) const fn common(&self) -> &CommonArgs {
        match self {
            Self::List(args) => &args.list.common,
            Self::Hold { common, .. } | Self::Release { common, .. } => common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        match self {
            Self::List(args) => return list(client, args),
            Self::Hold { all, .. } => hold(client, *all)?,
            Self::Release { projections, .. } => {
                client.delete(&format!("{HOLD}?projections={projections}"))?;
            }
        }

        let held = held(client)?;
        if self.common().json {
            return Ok(print_line(serde_json::json!({ "held": held.is_some() }))?);
        }
        Ok(print_line(held.as_deref().unwrap_or("effects are released"))?)
    }
}

pub(crate) fn hold(client: &Client, all: bool) -> Result<(), CliError> {
    client.order("PUT", &format!("{HOLD}?all={all}"))
}

/// Describes what is paused, if anything is.
pub(crate) fn held(client: &Client) -> Result<Option<String>, CliError> {
    let hold = client.get::<Hold>(HOLD)?.value;
    if !hold.held && !hold.all {
        return Ok(None);
    }
    let exempt = if hold.projections_released { "; projections run" } else { "" };
    Ok(Some(held_text(hold.all) + exempt))
}

/// Describes a pause of the effects, or of `all` background work.
pub(crate) fn held_text(all: bool) -> String {
    let held = "effects are held until `tumen effects release`";
    if all {
        format!("schedules, timers, tasks and {held}; calls, sent messages and children still run")
    } else {
        held.into()
    }
}

/// Returns the first effects, of one entity or of all.
pub(crate) fn read(
    client: &Client,
    entity: Option<&str>,
    limit: usize,
) -> Result<Vec<PendingEffect>, CliError> {
    let mut found: Vec<PendingEffect> = Vec::new();
    while found.len() < limit {
        let after = encoded(found.last().map_or("", |last| &last.id));
        let count = (limit - found.len()).min(1000);
        let path = format!("/cluster/effects?limit={count}&after={after}{}", entity_query(entity));
        let page = client.get::<Page>(&path)?.value.effects;
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    Ok(found)
}

fn list(client: &Client, args: &SearchArgs) -> Result<(), CliError> {
    let found = read(client, args.entity.as_deref(), args.list.limit)?;
    if args.list.common.json {
        return Ok(found.iter().try_for_each(|effect| print_line(serde_json::json!(effect)))?);
    }

    if found.is_empty() {
        print_line("no effect waits or runs")?;
    } else {
        print_line(table(["ID", "ENTITY", "EFFECT", "STATE", "ATTEMPTS", "ERROR"], found.iter().map(row)))?;
    }
    if found.len() >= args.list.limit {
        print_line("there may be more; raise --limit")?;
    }
    if let Some(held) = held(client)? {
        print_line(held)?;
    }
    Ok(())
}

fn row(effect: &PendingEffect) -> [String; 6] {
    let state = match effect.paused_until_unix_ms {
        Some(until) => format!("pauses for {}", time_until(until)),
        None if effect.is_running => "runs".to_owned(),
        None => "waits".to_owned(),
    };
    let error = effect.error.as_deref().unwrap_or("-");
    [effect.id.as_str(), &effect.entity, &effect.name, &state, &effect.attempts.to_string(), error].map(shown)
}
