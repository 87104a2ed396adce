//! The projections of entities, for `tumen status`.

use serde::Deserialize;
use tumen::admin::ProjectionStatus;

use super::entity::printable;
use crate::commands::client::{CliError, Client};

#[derive(Deserialize)]
struct Projections {
    projections: Vec<ProjectionStatus>,
}

/// Empty if the contacted node is in no cluster yet.
pub(crate) fn of_cluster(client: &Client) -> Result<Vec<ProjectionStatus>, CliError> {
    match client.get::<Projections>("/cluster/projections") {
        Ok(response) => Ok(response.value.projections),
        Err(CliError::Rejected(_)) => Ok(Vec::new()),
        Err(err) => Err(err),
    }
}

pub(crate) fn status_line(projection: &ProjectionStatus) -> String {
    let ProjectionStatus { name, partitions, started, waiting, failing, lag_ms, reason, .. } = projection;
    if projection.has_caught_up() {
        return printable(&format!("{name} has caught up"));
    }

    let mut line = format!("{name} lags by {:.1} s; entities that wait: {waiting}", *lag_ms as f64 / 1000.0);
    if *failing > 0 {
        line += &format!("; FAILING: {failing}, see `tumen messages failing`");
    }
    if let Some(reason) = reason {
        line += &format!("; started in {started} of {partitions} partitions: {reason}");
    }
    printable(&line)
}
