//! Reports on the topic `keys`: the partitions that have no room for another idempotency key.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::health::{Reason, Troubled};
use tumen_core::ids::PartitionId;

use super::{PartitionReports, REPORTED_MAX, decode_report, topic};
use crate::codec;
use crate::upkeep;

const TOPIC: &str = "keys";
const CHECK_EVERY: Duration = Duration::from_secs(1);

impl PartitionReports {
    /// Reports this node's partitions, and requests a health check when the reports of all nodes change.
    pub(in crate::node) async fn follow_full_keys(self: Arc<Self>) {
        let (mut published, mut known) = (Vec::new(), None);
        loop {
            upkeep::sleep(CHECK_EVERY).await;
            let mut own = self.replication.partitions_with_full_keys();
            own.truncate(REPORTED_MAX);
            if own != published && self.publish_full_keys(&own) {
                published = own;
            }
            let reason = self.full_keys();
            if reason != known {
                known = reason;
                self.view.health.request_check();
            }
        }
    }

    /// Returns whether the report was published.
    fn publish_full_keys(&self, own: &[PartitionId]) -> bool {
        if own.is_empty() {
            self.hub.release(&topic(TOPIC));
            return true;
        }
        let published = self.hub.retain(&topic(TOPIC), codec::pack(&own));
        published
            .inspect_err(|error| tracing::warn!(%error, "report about idempotency keys not published"))
            .is_ok()
    }

    /// Returns the partitions that their present primaries report.
    pub(super) fn full_keys(&self) -> Option<Reason> {
        let snapshot = self.view.snapshots.newest()?;
        let mut full = Vec::new();
        for message in self.hub.current(&topic(TOPIC)) {
            let report = decode_report(&message, |report: &Vec<PartitionId>| report.len() <= REPORTED_MAX);
            let is_primary = |id: &PartitionId| {
                snapshot.primary_of(*id).is_some_and(|(node, _)| *node == message.publisher)
            };
            full.extend(report.into_iter().flatten().filter(is_primary));
        }
        Some(Reason::KeysFull(Troubled { partitions: full.len() as u64, first: full.into_iter().min()? }))
    }
}
