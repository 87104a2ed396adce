//! `tumen effects`: lists, holds and releases the effects of entities.

use clap::Subcommand;
use serde::Deserialize;
use tumen::node::PendingEffect;

use super::client::{CliError, Client, CommonArgs, encoded};
use super::messages::{SearchArgs, entity_query, shown, time_until};
use super::output::{print_line, table};

const HOLD: &str = "/cluster/effects/hold";
pub(super) const HELD: &str = "effects are held until `tumen effects release`";

/// Subcommands of `tumen effects`.
#[derive(Debug, Subcommand)]
pub(super) enum EffectsCommand {
    /// List the effects that wait or run. `tumen messages retry ID` retries one now, and `skip ID` makes it a dead letter.
    List(SearchArgs),
    /// Put all effects on hold. Running attempts finish, and no new one begins, even after a restart or a restore.
    Hold(CommonArgs),
    /// Let the held effects run.
    Release(CommonArgs),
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
}

impl EffectsCommand {
    /// Options for the node to contact.
    pub(super) const fn common(&self) -> &CommonArgs {
        match self {
            Self::List(args) => &args.list.common,
            Self::Hold(common) | Self::Release(common) => common,
        }
    }

    pub(super) fn run(&self, client: &Client) -> Result<(), CliError> {
        match self {
            Self::List(args) => return list(client, args),
            Self::Hold(_) => hold(client)?,
            Self::Release(_) => client.delete(HOLD)?,
        }

        let is_held = matches!(self, Self::Hold(_));
        if self.common().json {
            return Ok(print_line(serde_json::json!({ "held": is_held }))?);
        }
        Ok(print_line(if is_held { HELD } else { "effects are released" })?)
    }
}

pub(super) fn hold(client: &Client) -> Result<(), CliError> {
    client.order("PUT", HOLD)
}

/// Nodes of older versions hold nothing.
pub(super) fn are_held(client: &Client) -> Result<bool, CliError> {
    match client.get::<Hold>(HOLD) {
        Ok(hold) => Ok(hold.value.held),
        Err(CliError::Rejected(why)) if why.code == "not_found" => Ok(false),
        Err(CliError::Unexpected { .. }) => Ok(false),
        Err(why) => Err(why),
    }
}

/// Returns the first effects, of one entity or of all.
pub(super) fn read(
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
    if are_held(client)? {
        print_line(HELD)?;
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
