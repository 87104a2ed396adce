//! Lookups of partition workers by `<partition, epoch, id>`, where the id is the worker's kind.

use std::time::Duration;

use tumen_actors::partitions::router::RunningWorkers;
use tumen_core::partitions::request::CallError;
use tumen_core::{Epoch, Kind, NodeBoot, PartitionId};

use super::admin::Admin;
use crate::error::Result;

/// Time for which a lookup waits for a primary whose workers run.
const LOOKUP_WITHIN: Duration = Duration::from_secs(1);

/// A running worker and its node. [`Node::call_partition`](crate::Node::call_partition) reaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerRegistration {
    /// The partition that it serves.
    pub partition: PartitionId,
    /// The epoch of the partition in which this worker serves.
    pub epoch: Epoch,
    /// The worker's kind.
    pub id: Kind,
    /// Node and boot on which it runs.
    pub node: NodeBoot,
}

impl Admin<'_> {
    /// Returns the worker `<partition, epoch, id>`, or `None` if it isn't running. After a failover or a move, the
    /// previous epoch has no workers.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn find(node: &Node) -> Result<()> {
    /// let partition = node.partition_for_key("user:1001")?;
    /// let worker = node.admin().lookup_worker(partition.id, partition.epoch, "carts").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Admin::registered_workers`].
    pub async fn lookup_worker(
        self,
        partition: PartitionId,
        epoch: Epoch,
        id: &str,
    ) -> Result<Option<WorkerRegistration>> {
        let mut workers = self.registered_workers(partition).await?.into_iter();
        Ok(workers.find(|worker| worker.epoch == epoch && worker.id.as_str() == id))
    }

    /// Requests the list of running workers from a partition's primary. The list is empty if no worker is
    /// running within 1 s.
    ///
    /// # Errors
    /// The partition doesn't exist, or its primary doesn't respond. Nothing changed.
    pub async fn registered_workers(self, partition: PartitionId) -> Result<Vec<WorkerRegistration>> {
        self.node.partition_client().check_partition(partition)?;
        match self.node.runtime().router().running_workers(partition, LOOKUP_WITHIN).await {
            Ok(RunningWorkers { node, epoch, kinds }) => Ok(kinds
                .into_iter()
                .map(|id| WorkerRegistration { partition, epoch, id, node: node.clone() })
                .collect()),
            Err(CallError::NotReady) => Ok(Vec::new()),
            Err(CallError::Timeout { .. }) => Err(CallError::Timeout { maybe_applied: false }.into()),
            Err(err) => Err(err.into()),
        }
    }
}
