//! Replicas of partitions: present transfers, and comparison of their states.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::JoinHandle;
use tumen_actors::node::Runtime;
use tumen_actors::task;
use tumen_core::partitions::public_error::CallError;
use tumen_core::partitions::replica_check::Report;
use tumen_core::partitions::transfers::messages::Shown;
use tumen_core::{NodeName, PartitionId};

use super::admin::Admin;
use crate::error::{Error, Result};

/// Result of comparing the replicas of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaComparison {
    /// The results, by partition. Partitions without a primary are omitted.
    pub report: Report,
    /// Members that did not respond. The partitions for which they are the primary were not compared.
    pub unreachable: Vec<NodeName>,
}

impl ReplicaComparison {
    async fn run(runtime: &Runtime, nodes: &[NodeName], only: Option<PartitionId>) -> Self {
        let (report, unreachable) = runtime.replication().full_sync_on(nodes, only).await;
        Self { report, unreachable }
    }

    /// Returns whether all members responded, and all replicas were compared and are equal.
    pub fn is_equal(&self) -> bool {
        self.unreachable.is_empty() && self.report.is_equal()
    }
}

/// A comparison in progress, which also brings the replicas up to date. Await this value to get the report.
/// The work continues even if you drop it.
#[derive(Debug)]
pub struct SyncTask(JoinHandle<Option<Report>>);

impl Future for SyncTask {
    type Output = Result<Report>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|report| match report {
            Ok(Some(report)) => Ok(report),
            Ok(None) => Err(Error::Call(CallError::Overloaded)),
            Err(_) => Err(Error::Stopped),
        })
    }
}

/// # Replicas
impl Admin<'_> {
    /// Brings every replica up to date and compares the replicas, for each partition whose primary is on this
    /// node. The method returns immediately. Await its result to get the report.
    ///
    /// The partitions are compared one at a time, each at a single position in its log. Writes continue
    /// during the comparison. The hash covers the state as written by
    /// [`Replicated::snapshot`](crate::worker::Replicated::snapshot), and the record of the requests that were
    /// executed. The comparison is meaningful only if equal states are always serialised in the same way.
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    ///
    /// # Errors
    /// Awaiting the result returns [`CallError::Overloaded`] if too many other comparisons are waiting, or
    /// [`Error::Stopped`].
    pub fn full_sync(self) -> SyncTask {
        let replication = self.node.runtime().replication().clone();
        SyncTask(task::spawn(async move { replication.full_sync(None).await }))
    }

    /// Brings the replicas up to date and compares them on all members, each for the partitions that it leads. Waits
    /// for the result.
    ///
    /// # Errors
    /// There is no snapshot yet.
    pub async fn full_sync_everywhere(self) -> Result<ReplicaComparison> {
        let members = self.node.cluster().serving_members()?;
        Ok(ReplicaComparison::run(self.node.runtime(), &members, None).await)
    }

    /// Brings every replica of one partition up to date, and compares the replicas. The partition's primary
    /// can be on any node.
    ///
    /// # Errors
    /// The partition doesn't exist, there is no snapshot yet, or the partition has no primary that responds.
    pub async fn push_partition(self, partition: PartitionId) -> Result<ReplicaComparison> {
        let missing = || Error::NotFound(format!("there is no partition {partition}"));
        let snapshot = self.node.snapshot().ok_or_else(missing)?;
        let assignment = snapshot.assignment(partition).ok_or_else(missing)?;
        let primary = snapshot.primary(assignment).map(|member| member.name().clone());
        let found = ReplicaComparison::run(self.node.runtime(), primary.as_slice(), Some(partition)).await;
        match found.report.partitions.is_empty() {
            true => Err(Error::Call(CallError::NotReady)),
            false => Ok(found),
        }
    }

    /// Returns the cluster's transfers of state snapshots and of missed log entries, both in progress and
    /// queued. The second list contains the members that did not respond.
    pub async fn moves(self) -> (Vec<Shown>, Vec<NodeName>) {
        let members =
            self.node.cluster().serving_members().unwrap_or_else(|_| vec![self.node.name().clone()]);
        self.node.runtime().replication().transfers_of(&members).await
    }
}
