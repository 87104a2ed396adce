//! Collects and reports the data that a backup or an export could not read.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tumen::__cli::shapes::{MissingData, PartitionDetail};
use tumen_core::PartitionId;
use tumen_core::partitions::failure::stored::backup_rejection;
use tumen_core::partitions::reject_reason::RejectReason;

use crate::commands::client::{CliError, Client};

/// Codes of the errors that concern one partition, so that others may still be readable.
const UNAVAILABLE: [&str; 8] =
    ["lost", "not_ready", "no_primary", "no_quorum", "timeout", "stale", "fenced", "worker_failed"];
/// Number of gaps that a message lists. Files have all of them.
const LISTED_MAX: usize = 40;

/// The findings of several reading threads.
pub(crate) struct Missing<'a> {
    client: &'a Client,
    partitions: u32,
    found: Mutex<Found>,
}

#[derive(Default)]
struct Found {
    data: BTreeSet<MissingData>,
    /// Partitions that are not asked again, because each request would wait for 30 s.
    unserved: BTreeSet<PartitionId>,
}

impl<'a> Missing<'a> {
    pub(crate) fn new(client: &'a Client, partitions: u32) -> Self {
        Self { client, partitions, found: Mutex::default() }
    }

    pub(crate) fn add(&self, data: Vec<MissingData>) {
        self.found.lock().data.extend(data);
    }

    /// Reads one kind in a partition, unless that is not served. Only an error that concerns all partitions is returned.
    pub(crate) fn read(
        &self,
        partition: PartitionId,
        kind: &str,
        read: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        if self.found.lock().unserved.contains(&partition) {
            return Ok(());
        }
        match read() {
            Err(err) if is_unavailable(&err) => {
                self.find_unserved(&err)?;
                let mut found = self.found.lock();
                if !found.unserved.contains(&partition) {
                    found.data.insert(MissingData::new(partition, format!("the rest of {kind}: {err}")));
                }
                Ok(())
            }
            ended => ended,
        }
    }

    /// Gives up the partitions that are not served, after a request has failed.
    pub(crate) fn find_unserved(&self, failure: &CliError) -> Result<(), CliError> {
        // Until a request has waited in vain, the next primary may be a moment away.
        let is_immediate = matches!(failure, CliError::Rejected(reason) if ["lost", "worker_failed"].contains(&&*reason.code));
        let hopeless: &[&str] =
            if is_immediate { &["lost"] } else { &["lost", "unserved", "stalled", "opening", "unknown"] };
        let mut found = self.found.lock();
        for partition in (0..self.partitions).map(PartitionId::user) {
            if found.unserved.contains(&partition) {
                continue;
            }
            let state = self.client.get::<PartitionDetail>(&format!("/partitions/{partition}"))?.value.state;
            if hopeless.contains(&&*state) {
                found.unserved.insert(partition);
                found
                    .data
                    .insert(MissingData::new(partition, format!("its data, because its state is {state}")));
            }
        }
        Ok(())
    }

    /// The partitions that the backup has skipped, separated by commas.
    pub(crate) fn unserved(&self) -> String {
        self.found.lock().unserved.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn list(&self) -> Vec<MissingData> {
        self.found.lock().data.iter().cloned().collect()
    }
}

/// Returns whether a request failed because of one partition.
pub(crate) fn is_unavailable(error: &CliError) -> bool {
    matches!(error, CliError::Rejected(reason) if UNAVAILABLE.contains(&&*reason.code))
        && !needs_new_consistent_snapshot(error)
}

/// Returns whether the backup has to start again with a new consistent snapshot. That is the case if a primary no longer has
/// the snapshot, for example after a failover, or if the primary needs a snapshot and the request specified none.
pub(crate) fn needs_new_consistent_snapshot(error: &CliError) -> bool {
    let CliError::Rejected(response) = error else { return false };
    matches!(
        backup_rejection(&response.message),
        Some(RejectReason::NeedsConsistentSnapshot | RejectReason::ConsistentSnapshotLost)
    )
}

/// Formats gaps as indented lines, each after a line end.
pub(crate) fn missing_text(missing: &[MissingData]) -> String {
    let lines = missing.iter().take(LISTED_MAX).map(|data| format!("\n  {}: {}", data.partition, data.what));
    let rest = missing.len().saturating_sub(LISTED_MAX);
    lines.chain((rest > 0).then(|| format!("\n  and {rest} more"))).collect()
}

#[cfg(test)]
mod tests {
    use tumen_core::partitions::reject_reason::CONSISTENT_SNAPSHOT_LOST;
    use tumen_core::partitions::request::after_doubt;

    use super::*;

    #[test]
    fn a_snapshot_that_a_failover_has_lost_is_no_gap() {
        let message =
            after_doubt(RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST)).to_string();
        let body = serde_json::json!({ "code": "worker_failed", "message": message });
        let error = CliError::Rejected(serde_json::from_value(body).unwrap());
        assert!(needs_new_consistent_snapshot(&error) && !is_unavailable(&error), "{error}");
    }
}
