//! The indexes of entities, for `tumen status` and `tumen partitions --verify`.

use serde::Deserialize;
use tumen::index::{IndexCheck, IndexStatus};

use super::entity::printable;
use crate::commands::client::{CliError, Client};

#[derive(Deserialize)]
struct Indexes<T> {
    indexes: Vec<T>,
}

pub(crate) fn of_cluster(client: &Client) -> Result<Vec<IndexStatus>, CliError> {
    Ok(client.get::<Indexes<IndexStatus>>("/cluster/indexes")?.value.indexes)
}

/// Returns a line for the index, and one for each further entity that blocks its build.
pub(crate) fn status_lines(index: &IndexStatus) -> Vec<String> {
    let IndexStatus { kind, name, partitions, ready, unchecked, .. } = index;
    if index.is_ready() && *unchecked > 0 {
        return vec![format!(
            "{kind}.{name} is ready, and is being compared with a new build in {unchecked} partitions"
        )];
    }
    let Some(reason) = &index.reason else { return vec![format!("{kind}.{name} is ready")] };

    let reason = printable(reason);
    let mut lines =
        vec![format!("{kind}.{name} is NOT READY ({ready} of {partitions} partitions have it): {reason}")];
    // The reason names the first.
    for failed in index.failed.iter().skip(1) {
        lines.push(format!("{kind}.{name} cannot index {:?}: {}", failed.key, printable(&failed.error)));
    }
    lines
}

/// Compares the indexes with the states.
pub(crate) fn verify(client: &Client) -> Result<Vec<IndexCheck>, CliError> {
    if of_cluster(client)?.is_empty() {
        return Ok(Vec::new());
    }
    Ok(client.post::<Indexes<IndexCheck>>("/cluster/indexes/verify", &serde_json::json!({}))?.value.indexes)
}

pub(crate) const fn is_verified(check: &IndexCheck) -> bool {
    check.wrong == 0 && check.unchecked == 0
}

pub(crate) fn check_text(check: &IndexCheck) -> String {
    let IndexCheck { kind, name, entities, wrong, wrong_keys, unchecked, .. } = check;
    if is_verified(check) {
        format!("index {kind}.{name} matches the states of {entities} entities")
    } else if *wrong > 0 {
        format!(
            "index {kind}.{name} DIFFERS from the states in {wrong} partitions, and is rebuilt there; check that its \
             function is pure; keys: {wrong_keys:?}"
        )
    } else {
        format!("index {kind}.{name} was not checked in {unchecked} partitions; `tumen status` shows why")
    }
}
