//! Writes the [records of possible losses](tumen_core::cluster::recovery::power_cuts).

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_core::cluster::configuration::{ExpectedVersion, Refused};
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::cluster::recovery::power_cuts;
use tumen_core::ids::PartitionId;

use crate::node::configuration::cluster_config::ConfigFailure;
use crate::node::parts::NodeParts;

/// Records the partitions that these updates reopen after a power failure. Returns the updates that may be sent. The
/// record is written first, because nothing reveals the power failure once an update is committed.
pub(crate) async fn record(
    parts: &NodeParts,
    mut updates: Vec<InSyncUpdate>,
    within: Duration,
) -> Vec<InSyncUpdate> {
    let mut renewing: BTreeSet<PartitionId> = updates.iter().map(|update| update.partition).collect();
    renewing.retain(|partition| parts.runtime.replication.replicas().is_renewing(*partition));
    if !record_partitions(parts, &renewing, within).await {
        updates.retain(|update| !renewing.contains(&update.partition));
    }
    updates
}

/// Records the partitions whose primaries have failed in the mode `async`. Returns false if the caller has to try again.
pub(crate) async fn record_failovers(
    parts: &NodeParts,
    partitions: &BTreeSet<PartitionId>,
    within: Duration,
) -> bool {
    if partitions.is_empty() {
        return true;
    }
    let is_recorded = record_partitions(parts, partitions, within).await;
    if is_recorded {
        tracing::warn!(
            partitions = partitions.len(),
            "failover in the mode async, the last acknowledged writes may be lost; `tumen health` lists the partitions"
        );
    }
    is_recorded
}

/// Records that these partitions may have lost writes. Returns false if the caller has to try again.
pub(crate) async fn record_partitions(
    parts: &NodeParts,
    partitions: &BTreeSet<PartitionId>,
    within: Duration,
) -> bool {
    let key = power_cuts::key(&parts.id.node);
    // The store's own `get` hides reserved keys.
    let entry = parts.configuration.store.view().configuration().get(key.as_str()).cloned();
    let recorded = entry.as_ref().map(|entry| power_cuts::parse(&entry.value)).unwrap_or_default();
    if partitions.is_subset(&recorded) {
        return true;
    }

    let expected = entry.map_or(ExpectedVersion::Nothing, |entry| ExpectedVersion::Version(entry.version));
    let value = power_cuts::value(&(&recorded | partitions));
    match parts.configuration.write(key, expected, Some(value), within).await {
        Ok(_) => {}
        Err(ConfigFailure::Refused(Refused::Full)) => tracing::error!(
            ?partitions,
            "partitions may have lost writes; health does not show it, because the configuration is full"
        ),
        Err(error) => {
            tracing::debug!(%error, "possible loss of writes not recorded, retrying");
            return false;
        }
    }
    true
}
