//! Lookups of partitions and their nodes. They use the newest snapshot that this node knows, limited to the part that is
//! certain. None of them waits or sends a request.

use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::invariants::Report as InvariantReport;
use tumen_core::partitions::request_stats::RequestStats;
use tumen_core::{NodeName, PartitionId, Version};

use super::admin::Admin;
use crate::error::{Error, Result};
use crate::message::check_key;
use crate::node::handle::Node;
use crate::node::workers::partition::{Location, Partition, PartitionStats, Replicas};

impl Node {
    /// Returns the partition of a key.
    ///
    /// # Errors
    /// There is no snapshot yet, or the key is empty, too long, or outside all ranges.
    #[doc(alias = "GetPartitionForKey")]
    pub fn partition_for_key(&self, key: impl AsRef<[u8]>) -> Result<Partition> {
        check_key(key.as_ref())?;
        Partition::for_key(self.cluster().require_view()?.view(), key.as_ref())
    }

    /// Like [`Node::partition_for_key`], but allocates no memory.
    ///
    /// ```no_run
    /// # fn f(node: tumen::Node) -> tumen::Result<()> {
    /// let is_local = node.locate("ann")?.primary_node() == Some(node.name());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Node::partition_for_key`].
    pub fn locate(&self, key: impl AsRef<[u8]>) -> Result<Location> {
        check_key(key.as_ref())?;
        Location::for_key(self.cluster().require_view()?, key.as_ref())
    }

    /// Returns the nodes that this node considers alive, sorted. They always include this node.
    pub fn live_nodes(&self) -> Vec<NodeName> {
        self.cluster().live_nodes()
    }
}

/// # Partitions
impl Admin<'_> {
    /// Returns the version of the newest snapshot (the committed partition assignment) that this node knows,
    /// or zero before the first snapshot. Don't confuse this version with [`Partition::epoch`], which counts
    /// the primaries of one partition.
    pub fn current_epoch(self) -> Version {
        self.node.runtime().snapshots().version()
    }

    /// Returns the partition with this name, such as `partition-0`.
    ///
    /// # Errors
    /// There is no such partition, or no snapshot yet.
    #[doc(alias = "GetPartition")]
    pub fn partition(self, name: &str) -> Result<Partition> {
        Partition::named(self.node.cluster().require_view()?.view(), name)
    }

    /// Returns the partitions of which a node holds a replica, including its primaries, by index.
    ///
    /// # Errors
    /// No member has this name, or there is no snapshot yet.
    #[doc(alias = "GetPartitionsForNode")]
    pub fn partitions_for_node(self, node: &str) -> Result<Vec<Partition>> {
        Partition::on(self.node.cluster().require_view()?.view(), node)
            .ok_or_else(|| Error::NotFound(format!("no member is named {node:?}")))
    }

    /// Returns all partitions, by index. Empty before the first snapshot.
    #[doc(alias = "ListPartitions")]
    pub fn list_partitions(self) -> Vec<Partition> {
        self.node.cluster().view().map(|known| Partition::all(known.view())).unwrap_or_default()
    }

    /// Returns the distribution of the partitions. All numbers are zero before the first snapshot.
    #[doc(alias = "GetPartitionStats")]
    pub fn partition_stats(self) -> PartitionStats {
        self.node.cluster().view().map(|known| PartitionStats::of(known.view())).unwrap_or_default()
    }

    /// Returns the nodes that hold the partition with this index. Before the first snapshot, the result is provisional and
    /// contains only this node.
    ///
    /// # Errors
    /// There is no such partition.
    pub fn get_replicas(self, index: u32) -> Result<Replicas> {
        let partitions = self.node.config().partitions;
        let Some(known) = self.node.cluster().view() else {
            let primary_node = Some(self.node.name().clone());
            let alone = Replicas { primary_node, replica_nodes: Vec::new(), provisional: true };
            return if index < partitions { Ok(alone) } else { Err(no_partition(index)) };
        };
        let Partition { primary_node, replica_nodes, .. } =
            Partition::of(known.view(), index).ok_or_else(|| no_partition(index))?;
        Ok(Replicas { primary_node, replica_nodes, provisional: false })
    }

    /// Like [`Admin::get_replicas`], but allocates no memory, and has no provisional result.
    ///
    /// # Errors
    /// There is no such partition, or no snapshot yet.
    pub fn locate(self, index: u32) -> Result<Location> {
        Location::of(self.node.cluster().require_view()?, index).ok_or_else(|| no_partition(index))
    }

    /// Returns the outcomes of all requests that partitions on this node have received since the node started. Each
    /// request that a worker accepted has exactly one outcome. Use [`RequestStats::merge`] to add the numbers of other
    /// nodes.
    pub fn ledger(self) -> RequestStats {
        self.node.runtime().request_stats()
    }

    /// Returns the invariants that this node has checked since it started. A violation is a bug in tumen. Please report it
    /// with the [`seen`](InvariantReport::seen) details.
    pub fn invariants(self) -> InvariantReport {
        self.node.runtime().invariants()
    }

    /// Returns the durability mode of the cluster, which defines what the acknowledgement of a write guarantees.
    pub fn replication_mode(self) -> Mode {
        self.node.snapshot().map_or(self.node.config().mode, |snapshot| snapshot.users().spec.mode)
    }
}

fn no_partition(index: u32) -> Error {
    Error::NotFound(format!("there is no partition {}", PartitionId::user(index)))
}
