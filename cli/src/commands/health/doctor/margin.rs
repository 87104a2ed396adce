//! Findings about a margin that is too small, and about zones that look like mistakes.

use super::Finding;
use crate::commands::client::{CliError, Client};
use crate::commands::health::margin;

/// Time for which the margin must have been too small. A restart, and the move of a vote after it, take less.
const SHORT_FOR_MS: u64 = 20_000;

pub(super) fn findings(client: &Client) -> Result<Vec<Finding>, CliError> {
    let Some(margin) = margin::of_cluster(client)? else { return Ok(Vec::new()) };
    let mut found = Vec::new();

    for mistake in &margin.zone_mistakes {
        let advice = "Restart the nodes with the right --zone, one at a time. Until then, two replicas of a partition may be in \
                      one real zone.";
        found.push(Finding::new("zones_mistaken", format!("Check the zones: {mistake}."), advice));
    }

    if let Some(shortfall) = margin.shortfall.filter(|it| it.age_ms >= SHORT_FOR_MS) {
        let advice = if shortfall.after_loss {
            "Start the lost nodes again, or add others in their zones. If you intend to keep the cluster smaller, \
             this warning clears a day after the loss."
        } else {
            "Wait for the nodes and replicas that are catching up. The leader reassigns votes automatically. \
             Replicas move during a rebalance, if the strategy spreads them across zones, as the default strategy \
             does."
        };
        found.push(Finding::new("margin_short", format!("Small margin: {}.", shortfall.message), advice));
    }
    Ok(found)
}
