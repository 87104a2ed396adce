//! The mailbox of the [`PartitionManager`](super::PartitionManager). The node and the workers both write to it.

use std::sync::Arc;

use ractor::ActorId;
use tokio::sync::oneshot;
use tumen_core::cluster::consensus::lease::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, Kind, PartitionId};

/// Messages of the partition manager.
#[derive(Debug)]
pub enum PartitionManagerMsg {
    /// A snapshot was committed. The manager ignores it if it knows a newer one.
    Snapshot(Arc<Snapshot>),
    /// This node is leaving its cluster. The manager responds once no worker runs here.
    LeaveCluster(oneshot::Sender<()>),
    /// The leader requests the release of these partitions.
    RequestRelease(Vec<Release>),
    /// The workers of a partition have exited.
    WorkersStopped {
        /// Their partition.
        partition: PartitionId,
        /// Epoch under which they served.
        epoch: Epoch,
    },
    /// An instance of a [`PartitionWorker`](super::partition_worker::PartitionWorker) has started.
    WorkerStarted {
        /// Actor of the worker.
        actor: ActorId,
        /// Its kind.
        kind: Kind,
    },
    /// The starts of a [`PartitionWorker`](super::partition_worker::PartitionWorker) keep failing. It continues to try.
    WorkerFailsToStart {
        /// Actor of the worker.
        actor: ActorId,
        /// Its kind.
        kind: Kind,
        /// The last error.
        reason: String,
    },
    /// An actor couldn't be started. ractor doesn't notify a supervisor about a child that exits before it has started.
    WorkerNotStarted {
        /// Actor of the worker.
        actor: ActorId,
        /// Reason for the failure.
        reason: String,
    },
    /// The wait after a failure is over. The manager restarts the partition's workers if this node still has to serve
    /// it.
    Restart {
        /// Partition of the workers.
        partition: PartitionId,
        /// Epoch under which they serve.
        epoch: Epoch,
    },
}

crate::supervision::counted_message!(PartitionManagerMsg);
