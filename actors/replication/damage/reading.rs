//! Queries other nodes about their tables, for an operator's commands.

use std::collections::BTreeSet;
use std::time::Duration;

use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::damage::{RowsPage, RowsReply};
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};
use tumen_core::table::KeyRange;

use super::Repairs;

/// Timeout for a response.
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);

impl Repairs {
    /// Returns the partitions in whose table files a node has found damage. Empty if the node doesn't respond.
    pub(crate) async fn damaged_on(&self, node: &NodeName) -> BTreeSet<PartitionId> {
        if *node == self.local.me {
            return self.damage_reports().into_keys().collect();
        }
        match self.peers.ask(node, ReplicaRequest::ListDamaged, RESPONSE_WITHIN).await {
            Ok(ReplicaRequestReply::Damaged(partitions)) => partitions.into_iter().collect(),
            Ok(_) | Err(_) => BTreeSet::new(),
        }
    }

    /// The first committed rows of a range at the partition's primary, even while a restore pauses the application.
    /// `None`: it does not serve now.
    pub(crate) async fn rows_of_primary(&self, partition: PartitionId, range: KeyRange) -> Option<RowsPage> {
        let snapshot = self.local.newest_snapshot()?;
        let generation = snapshot.generation;
        let (primary, epoch) = snapshot.primary_of(partition)?;
        let reply = if primary.node == self.local.me {
            ReplicaRequestReply::Rows(self.read_rows(partition, generation, range).await)
        } else {
            let request = ReplicaRequest::ReadRows { partition, generation, range };
            self.peers.ask(&primary.node, request, RESPONSE_WITHIN).await.ok()?
        };
        match reply {
            // Before its opening entry, a new primary may be missing committed rows.
            ReplicaRequestReply::Rows(RowsReply::Page { position, page }) if position.epoch >= epoch => {
                Some(page)
            }
            _ => None,
        }
    }
}
