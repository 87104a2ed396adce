//! Routing: key → partition, primary, epoch, from a table that every node reads without waiting.
//!
//! Each table is built from one snapshot and replaced as a whole, so a reader never sees parts of two snapshots.

use crate::cluster::deploys::release::Release;
use crate::cluster::placement::snapshot::{GroupPlan, Snapshot};
use crate::ids::ClusterId;
use crate::ids::{Epoch, Generation, GroupId, NodeBoot, PartitionId, Version};
use crate::partitioner::{KeyError, Partitioner};
use crate::partitions::fence::Fence;

/// Maximum length of a routed key in bytes.
pub const KEY_LEN_MAX: usize = 64 << 10;

/// Reason why a key has no route. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// No snapshot is known yet, or it does not contain the group.
    #[error("no partitions exist yet: the cluster has no snapshot")]
    NoPlan,
    /// The key does not map to a partition.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The key is longer than [`KEY_LEN_MAX`].
    #[error("a key has at most {KEY_LEN_MAX} bytes, this one has {0}")]
    KeyTooLong(usize),
    /// The partition currently has no primary.
    #[error("{0} has no primary at present")]
    NoPrimary(PartitionId),
}

/// Primary and epoch of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// Index of the primary in [`RoutingTable::nodes`].
    pub primary: u32,
    /// Epoch of the primary.
    pub epoch: Epoch,
}

/// Index for a partition without a primary.
const NO_PRIMARY: u32 = u32::MAX;

/// Routes of all partitions in one snapshot. Immutable.
#[derive(Clone, Debug)]
pub struct RoutingTable {
    version: Version,
    generation: Generation,
    /// Set once all members can derive the keys of nested calls.
    deriving_cluster: Option<ClusterId>,
    /// Whether the cluster's version is at least 0.3.0.
    is_at_0_3: bool,
    nodes: Box<[NodeBoot]>,
    users: Option<GroupRoutes>,
    names: Option<GroupRoutes>,
    /// The members that are neither away nor lost.
    serving: Vec<NodeBoot>,
}

#[derive(Clone, Debug)]
struct GroupRoutes {
    partitioner: Partitioner,
    routes: Box<[Route]>,
}

/// Route of a key: partition, epoch and node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedRoute<'a> {
    /// The partition of the key.
    pub partition: PartitionId,
    /// Epoch of the partition's primary.
    pub epoch: Epoch,
    /// The primary.
    pub primary: &'a NodeBoot,
}

impl Default for RoutingTable {
    /// The table before the first snapshot. It contains no routes.
    fn default() -> Self {
        Self {
            version: Version::ZERO,
            generation: Generation::ZERO,
            deriving_cluster: None,
            is_at_0_3: false,
            nodes: [].into(),
            users: None,
            names: None,
            serving: Vec::new(),
        }
    }
}

impl RoutingTable {
    /// Builds the table of a snapshot.
    pub fn new(snapshot: &Snapshot) -> Self {
        // Calls to a silent member wait on the sender's node, so that their outcome isn't unknown if the member is
        // lost.
        let responses: Vec<bool> =
            snapshot.members.iter().map(|it| it.status.may_serve() && !snapshot.is_silent(it)).collect();
        let routes = |group: &GroupPlan| GroupRoutes {
            partitioner: group.spec.partitioner.clone(),
            routes: (group.assignments.iter())
                .map(|a| {
                    let primary =
                        a.copies.first().copied().filter(|at| responses[*at as usize]).unwrap_or(NO_PRIMARY);
                    Route { primary, epoch: a.epoch }
                })
                .collect(),
        };

        Self {
            version: snapshot.version,
            generation: snapshot.generation,
            deriving_cluster: Some(snapshot.cluster),
            is_at_0_3: snapshot.is_at(Release::V0_3_0),
            nodes: snapshot.members.iter().map(|member| member.id().clone()).collect(),
            users: snapshot.group(GroupId::Users).map(routes),
            names: snapshot.group(GroupId::Names).map(routes),
            serving: (snapshot.members.iter())
                .filter(|member| member.status.may_serve())
                .map(|member| member.id().clone())
                .collect(),
        }
    }

    /// The cluster's id, if its [nested calls](crate::partitions::session::nested) get keys.
    pub const fn deriving_cluster(&self) -> Option<ClusterId> {
        self.deriving_cluster
    }

    /// Whether the cluster's version allows storing [failed attempts](crate::partitions::session::attempts), and the
    /// [history](crate::partitions::session::keys::KeyHistory) of idempotency keys.
    pub const fn stores_attempts(&self) -> bool {
        self.is_at_0_3
    }

    /// Whether the cluster's version allows storing and sending which indexes are [checked](crate::entities::indexes::Checks).
    pub const fn knows_checks(&self) -> bool {
        self.is_at_0_3
    }

    /// The members that are neither away nor lost. Only they can have a lease.
    pub fn serving_nodes(&self) -> &[NodeBoot] {
        &self.serving
    }

    /// Version of the snapshot, or zero before the first one.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// Members of the cluster in the snapshot, sorted by name.
    pub fn nodes(&self) -> &[NodeBoot] {
        &self.nodes
    }

    /// Number of partitions in a group. `None` before the first snapshot.
    pub fn partitions(&self, group: GroupId) -> Option<u32> {
        self.group(group).ok().map(|g| g.routes.len() as u32)
    }

    #[inline]
    fn group(&self, id: GroupId) -> Result<&GroupRoutes, RouteError> {
        let routes = match id {
            GroupId::Users => &self.users,
            GroupId::Names => &self.names,
        };
        routes.as_ref().ok_or(RouteError::NoPlan)
    }

    /// The partition of `group` that the key belongs to.
    #[inline(always)]
    pub fn partition_of(&self, group: GroupId, key: &[u8]) -> Result<PartitionId, RouteError> {
        check_len(key)?;
        Ok(PartitionId { group, index: self.group(group)?.index_of(key)? })
    }

    /// Partition, primary and epoch of a key in the users' group. The lookup neither waits nor allocates.
    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> Result<ResolvedRoute<'_>, RouteError> {
        check_len(key)?;
        let users = self.group(GroupId::Users)?;
        self.resolve(users, PartitionId { group: GroupId::Users, index: users.index_of(key)? })
    }

    /// Primary and epoch of a partition.
    #[inline]
    pub fn primary_of(&self, partition: PartitionId) -> Result<ResolvedRoute<'_>, RouteError> {
        self.resolve(self.group(partition.group)?, partition)
    }

    #[inline(always)]
    fn resolve(&self, group: &GroupRoutes, partition: PartitionId) -> Result<ResolvedRoute<'_>, RouteError> {
        if let Some(route) = group.routes.get(partition.index as usize)
            && let Some(primary) = self.nodes.get(route.primary as usize)
        {
            return Ok(ResolvedRoute { partition, epoch: route.epoch, primary });
        }
        std::hint::cold_path();
        Err(RouteError::NoPrimary(partition))
    }

    /// Fence of a partition's primary.
    #[inline]
    pub fn fence_of(&self, partition: PartitionId) -> Result<Fence, RouteError> {
        let epoch = self.primary_of(partition)?.epoch;
        Ok(Fence { generation: self.generation, epoch, partition })
    }
}

impl GroupRoutes {
    /// Index of the key's partition.
    #[inline(always)]
    fn index_of(&self, key: &[u8]) -> Result<u32, KeyError> {
        self.partitioner.partition_of(key, self.routes.len() as u32)
    }
}

#[inline(always)]
const fn check_len(key: &[u8]) -> Result<(), RouteError> {
    if key.len() > KEY_LEN_MAX { Err(RouteError::KeyTooLong(key.len())) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
