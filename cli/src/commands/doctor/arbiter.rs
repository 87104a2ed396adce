//! Findings about the arbiter. They explain why a cluster pauses, so they come first.

use tumen::http::shapes::HealthReason;

use super::Finding;
use crate::commands::client::{CliError, Client};
use crate::commands::health;

/// The codes of health, each with its advice.
const ADVICE: [(&str, &str); 5] = [
    (
        "arbiter_failing",
        "Do not recover the cluster. Repair the arbiter or this node's access to it; the cluster then continues by itself.",
    ),
    (
        "arbiter_waiting",
        "Check that the nodes reach each other. `tumen cluster recover --dry-run` shows the data of a survivor.",
    ),
    ("arbiter_off", "Finish the deploy that adds or removes the arbiter."),
    (
        "arbiter_went_back",
        "The cluster writes the record again. Keep it from deletion, and replicate its store synchronously.",
    ),
    ("arbiter_takeover", "Check what your application changed last. This notice ends after 10 minutes."),
];

/// Returns the reasons about the arbiter in the contacted node's health.
pub(in crate::commands) fn reasons(client: &Client) -> Result<Vec<HealthReason>, CliError> {
    health::reasons_where(client, |code| code.starts_with("arbiter_"))
}

pub(super) fn findings(client: &Client) -> Result<Vec<Finding>, CliError> {
    let reasons = reasons(client)?;
    let mut found = Vec::new();
    for (code, advice) in ADVICE {
        if let Some(reason) = reasons.iter().find(|reason| reason.code == code) {
            found.push(Finding::new(code, format!("Arbiter: {}.", reason.message), advice));
        }
    }
    Ok(found)
}
