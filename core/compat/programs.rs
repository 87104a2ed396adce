//! Members with an older version whose programs have no entities.

use crate::cluster::deploys::programs::PartitionKind;
use crate::cluster::feature::Feature;
use crate::cluster::membership::member::NodeInfo;
use crate::table::entities::WORKER_KIND;

impl NodeInfo {
    /// Returns whether the node has no entities and could still become their primary, as a leader without
    /// [`Feature::Supervision`] decides.
    pub fn blocks_entities(&self) -> bool {
        self.weight > 0 && !self.has(Feature::Supervision) && !self.runs(PartitionKind::Worker(WORKER_KIND))
    }
}
