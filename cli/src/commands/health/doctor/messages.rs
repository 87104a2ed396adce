//! Findings about sent messages and effects: paused, stuck, rejected, failing or dead.

use std::collections::BTreeMap;

use tumen::__cli::shapes::UndeliveredMessages;
use tumen::admin::MessageBacklog;
use tumen_core::entities::effects::is_effect;

use super::Finding;
use crate::commands::client::{CliError, Client};
use crate::commands::entities::effects;
use crate::commands::health::cluster_health;
use crate::commands::messages::backlog::shown;

/// Number of effects among which the entity with the most is looked for.
const EFFECTS_READ: usize = 1000;
/// An entity with fewer effects is not the cause of a backlog.
const EFFECTS_NAMED_FROM: usize = 10;

/// Partitions are asked only if they `can_answer`. Other findings explain why one doesn't.
pub(super) fn findings(client: &Client, can_answer: bool) -> Result<Vec<Finding>, CliError> {
    let mut found = Vec::new();
    if let Some(held) = effects::held(client)? {
        let advice = "`tumen effects list` shows them, and `tumen effects release` resumes them.";
        found.push(Finding::new(
            "effects_held",
            format!("Because of a restore or an operator's request, {held}."),
            advice,
        ));
    }

    if let Some(reason) = cluster_health::reasons(client, "messages_stuck")?.pop() {
        let most = can_answer.then(|| most_effects(client)).flatten().unwrap_or_default();
        let delayed = can_answer.then(|| delayed_count(client)).flatten().unwrap_or_default();
        let advice = "`tumen effects list` and `tumen messages delayed` show the others. `tumen messages skip ID` and \
            `tumen messages drop ID` free up capacity.";
        found.push(Finding::new(
            "messages_stuck",
            format!("A backlog is stuck or full: {}.{most}{delayed}", reason.message),
            advice,
        ));
    }
    for reason in cluster_health::reasons(client, "projection_stuck")? {
        let advice = "If the projection fails, `tumen messages failing` shows why. If it is missing on a node, finish \
            the deploy, and check what `enabled` reads on that node.";
        let what = format!("A read model is out of date: {}.", reason.message);
        found.push(Finding { code: "projection_stuck", node: reason.node, what, advice });
    }
    if can_answer {
        found.extend(failing(client));
    }

    if let Some(reason) = cluster_health::reasons(client, "dead_letters")?.pop() {
        let advice = "Fix the cause and run `tumen messages retry --all`, or delete them with `tumen messages drop --all`. \
            But if an error in `tumen messages dead` lists calls that may have taken effect, follow that error.";
        found.push(Finding::new(
            "dead_letters",
            format!("Some messages or effects were not handled: {}.", reason.message),
            advice,
        ));
    }
    Ok(found)
}

fn most_effects(client: &Client) -> Option<String> {
    let effects = effects::read(client, None, EFFECTS_READ).ok()?;
    let mut counts = BTreeMap::<_, usize>::new();
    for effect in &effects {
        *counts.entry((&effect.entity, &effect.name)).or_default() += 1;
    }
    let ((entity, name), count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count >= EFFECTS_NAMED_FROM)
        .then(|| format!(" {} has at least {count} pending runs of the effect {name}.", shown(entity)))
}

fn delayed_count(client: &Client) -> Option<String> {
    let MessageBacklog { full, delayed, .. } = client.get::<MessageBacklog>("/cluster/messages").ok()?.value;
    (full > 0 && delayed > 0)
        .then(|| format!(" Delayed messages ({delayed}) can also fill an entity's share of the backlog."))
}

fn failing(client: &Client) -> Option<Finding> {
    let first =
        client.get::<UndeliveredMessages>("/cluster/messages/failing?limit=1").ok()?.value.messages.pop()?;
    let count = client.get::<MessageBacklog>("/cluster/messages").ok()?.value.failing.max(1);
    let entity = if is_effect(&first.to) { first.from? } else { first.to };
    let what = format!(
        "Messages or effects are failing ({count}), such as {} of {}: {}.",
        first.name,
        shown(&entity),
        shown(&first.error)
    );
    let advice = "The cluster retries them. `tumen messages failing` lists them, and `tumen messages skip ID` stops \
        retrying one of them.";
    Some(Finding::new("messages_failing", what, advice))
}
