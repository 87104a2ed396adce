//! Partitions and their replicas: which partition a key belongs to, which nodes store that partition, and
//! positions in its log.
//!
//! ```no_run
//! use tumen::partitions::PartitionId;
//!
//! # fn report<W: tumen::Worker>(cx: &tumen::Context<W>) {
//! // In a worker:
//! let partition: PartitionId = cx.partition();
//! println!("partition {} in epoch {}", partition.index, cx.epoch());
//! # }
//! ```

pub use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec};
pub use tumen_core::partitioner::{KeyError, Partitioner, PartitionerError};
pub use tumen_core::partitions::fence::Fence;
pub use tumen_core::partitions::identity::{KeyLenError, LogPosition};
pub use tumen_core::partitions::replica_set::ReplicaId;
pub use tumen_core::partitions::routing::RouteError;
pub use tumen_core::{Epoch, GroupId, PartitionId};

#[doc(inline)]
pub use crate::node::api::worker_registry::WorkerRegistration;
#[doc(inline)]
pub use crate::node::hand_written::calls::ReplicaRead;
#[doc(inline)]
pub use crate::node::workers::calls::WithPosition;
#[doc(inline)]
pub use crate::node::workers::partition::{Location, Partition, PartitionStats, Replicas};
