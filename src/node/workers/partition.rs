//! A partition, as a snapshot and the node's knowledge of its validity describe it.

use std::collections::BTreeMap;
use std::fmt;

use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::placement::snapshot::{Assignment, Snapshot};
use tumen_core::partitions::routing::RouteError;
use tumen_core::sorting::CollectOrdered;
use tumen_core::{Epoch, GroupId, NodeName, PartitionId};

use crate::error::{Error, Result};
use crate::message::check_key;
use crate::node::membership::cluster_view::ClusterView;

/// A partition and the nodes that hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// Id of the partition, for [`Node::call_partition`](crate::Node::call_partition).
    pub id: PartitionId,
    /// Name of the partition: `partition-3`, or `p-00500-00999` if keys are mapped by ranges.
    pub name: String,
    /// The primary node. `None` if no node can serve the partition, or if this node can't tell because it is
    /// isolated from the majority.
    pub primary_node: Option<NodeName>,
    /// The nodes that hold the other replicas.
    pub replica_nodes: Vec<NodeName>,
    /// Epoch of the partition, which increases each time the primary changes.
    pub epoch: Epoch,
}

/// Distribution of the partitions. Nodes without replicas are listed with 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionStats {
    /// Number of partitions.
    pub total_partitions: u32,
    /// For each node, the number of partitions for which it is the primary. These numbers add up to the
    /// number of served partitions, as far as this node knows, so lost partitions don't count. A node that is
    /// isolated from the majority counts no partitions.
    pub partitions_per_node: BTreeMap<NodeName, u32>,
    /// Number of partitions of which each node holds a replica without being the primary.
    pub replicas_per_node: BTreeMap<NodeName, u32>,
}

/// The nodes that hold a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replicas {
    /// The primary node. It is `None` in the same cases as [`Partition::primary_node`].
    pub primary_node: Option<NodeName>,
    /// The nodes that hold the other replicas.
    pub replica_nodes: Vec<NodeName>,
    /// `true` if there is no snapshot yet. The result then contains only this node, and no writes are possible.
    pub provisional: bool,
}

/// The nodes that held a partition when [`Node::locate`](crate::Node::locate) was called. It shares the node's snapshot, so
/// neither the lookup nor its methods allocate memory.
#[derive(Clone)]
pub struct Location {
    known: ClusterView,
    /// The snapshot has this partition among those of the users.
    index: u32,
}

impl Partition {
    /// Finds one of the users' partitions by its index.
    pub(crate) fn of<'a>(view: impl Into<LocalView<'a>>, index: u32) -> Option<Self> {
        let view = view.into();
        let spec = &view.snapshot().users().spec;
        Self::with_name(view, PartitionId::user(index), spec.partitioner.name(index, spec.partitions))
    }

    fn with_name(view: LocalView<'_>, id: PartitionId, name: String) -> Option<Self> {
        let assignment = view.snapshot().assignment(id)?;
        Some(Self {
            id,
            name,
            primary_node: view.primary(assignment).map(|member| member.name().clone()),
            replica_nodes: view.replicas(assignment).map(|member| member.name().clone()).collect(),
            epoch: assignment.epoch,
        })
    }

    /// Returns all of the users' partitions, by index.
    pub(crate) fn all<'a>(view: impl Into<LocalView<'a>>) -> Vec<Self> {
        let view = view.into();
        (0..view.snapshot().users().spec.partitions).filter_map(|index| Self::of(view, index)).collect()
    }

    /// Returns all partitions of the group `names`, by index. Each stores one name directory.
    #[cfg(feature = "http")]
    pub(crate) fn of_names(view: LocalView<'_>) -> Vec<Self> {
        let count = view.snapshot().group(GroupId::Names).map_or(0, |group| group.spec.partitions);
        let ids = (0..count).map(|index| PartitionId { group: GroupId::Names, index });
        ids.filter_map(|id| Self::with_name(view, id, id.to_string())).collect()
    }

    /// Returns the partitions of which a node holds a replica, by index. `None` if the node is not a member.
    pub(crate) fn on<'a>(view: impl Into<LocalView<'a>>, node: &str) -> Option<Vec<Self>> {
        let view = view.into();
        let snapshot = view.snapshot();
        let member = u32::try_from(snapshot.member_index(node)?).ok()?;
        let held = (0..).zip(&snapshot.users().assignments).filter(|(_, a)| a.copies.contains(&member));
        Some(held.filter_map(|(index, _)| Self::of(view, index)).collect())
    }

    /// Finds a partition by its name. Partitions that are named after ranges can also be found by their id.
    pub(crate) fn named<'a>(view: impl Into<LocalView<'a>>, name: &str) -> Result<Self> {
        let view = view.into();
        let spec = &view.snapshot().users().spec;
        let by_name = spec.partitioner.parse_name(name, spec.partitions);
        let users = |id: &PartitionId| id.group == GroupId::Users;
        let by_id = || name.parse().ok().filter(users).map(|id| id.index);
        let index = by_name.or_else(|unknown| by_id().ok_or(unknown));
        let index = index.map_err(|unknown| Error::NotFound(unknown.to_string()))?;
        Self::of(view, index).ok_or_else(|| {
            let last = spec.partitions.saturating_sub(1);
            let known = [0, last].map(|index| spec.partitioner.name(index, spec.partitions));
            Error::NotFound(format!("there is no partition {name:?}: expected {} to {}", known[0], known[1]))
        })
    }

    /// As [`Self::named`], and finds the directories of names too, such as `names-3`.
    #[cfg(feature = "http")]
    pub(crate) fn or_directory(view: LocalView<'_>, name: &str) -> Result<Self> {
        Self::named(view, name).or_else(|unknown| {
            Self::of_names(view).into_iter().find(|directory| directory.name == name).ok_or(unknown)
        })
    }

    /// Finds the partition of a key.
    pub(crate) fn for_key<'a>(view: impl Into<LocalView<'a>>, key: &[u8]) -> Result<Self> {
        check_key(key)?;
        let view = view.into();
        Self::of(view, index_of_key(view.snapshot(), key)?).ok_or_else(|| RouteError::NoPlan.into())
    }
}

impl Location {
    /// Finds one of the users' partitions by its index.
    pub(crate) fn of(known: ClusterView, index: u32) -> Option<Self> {
        known.view().snapshot().assignment(PartitionId::user(index))?;
        Some(Self { known, index })
    }

    /// Finds the partition of a key that has a valid length.
    pub(crate) fn for_key(known: ClusterView, key: &[u8]) -> Result<Self> {
        let index = index_of_key(known.view().snapshot(), key)?;
        Self::of(known, index).ok_or_else(|| RouteError::NoPlan.into())
    }

    /// Returns the id of the partition.
    pub const fn id(&self) -> PartitionId {
        PartitionId::user(self.index)
    }

    /// Returns the epoch of the partition, which increases each time the primary changes.
    pub fn epoch(&self) -> Epoch {
        self.assignment().epoch
    }

    /// Returns the primary node. The result is `None` in the same cases as [`Partition::primary_node`].
    pub fn primary_node(&self) -> Option<&NodeName> {
        self.known.view().primary(self.assignment()).map(|member| member.name())
    }

    /// Returns the nodes that hold the other replicas.
    pub fn replica_nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.known.view().replicas(self.assignment()).map(|member| member.name())
    }

    fn assignment(&self) -> &Assignment {
        &self.known.view().snapshot().users().assignments[self.index as usize]
    }
}

// The derived form would print the whole snapshot.
impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Location")
            .field("id", &self.id())
            .field("epoch", &self.epoch())
            .field("primary_node", &self.primary_node())
            .field("replica_nodes", &self.replica_nodes().collect::<Vec<_>>())
            .finish()
    }
}

pub(crate) fn index_of_key(snapshot: &Snapshot, key: &[u8]) -> Result<u32> {
    let spec = &snapshot.users().spec;
    Ok(spec.partitioner.partition_of(key, spec.partitions).map_err(RouteError::from)?)
}

impl PartitionStats {
    /// Counts the users' partitions.
    pub(crate) fn of<'a>(view: impl Into<LocalView<'a>>) -> Self {
        let view = view.into();
        let snapshot = view.snapshot();
        let mut counts = vec![(0, 0); snapshot.members.len()];
        for (index, assignment) in (0..).zip(&snapshot.users().assignments) {
            let served = view.served_by(PartitionId::user(index), assignment).is_some();
            for (at, copy) in assignment.copies.iter().enumerate() {
                if let Some((primaries, replicas)) = counts.get_mut(*copy as usize) {
                    *(if at == 0 && served { primaries } else { replicas }) += 1;
                }
            }
        }
        let names = || snapshot.members.iter().map(|member| member.name().clone());
        Self {
            total_partitions: snapshot.users().spec.partitions,
            partitions_per_node: names().zip(counts.iter().map(|count| count.0)).collect_map(),
            replicas_per_node: names().zip(counts.iter().map(|count| count.1)).collect_map(),
        }
    }
}

/// Returns the name of a partition.
pub(crate) fn partition_name(snapshot: Option<&Snapshot>, partition: PartitionId) -> String {
    snapshot.map_or_else(|| partition.to_string(), |snapshot| snapshot.name_of(partition))
}

#[cfg(test)]
mod tests {
    use tumen_core::partitioner::Partitioner;

    use super::*;
    use crate::http::testing::test_snapshot;

    fn names(partition: &Partition) -> (Option<&str>, Vec<&str>) {
        let replicas = partition.replica_nodes.iter().map(NodeName::as_str).collect();
        (partition.primary_node.as_ref().map(NodeName::as_str), replicas)
    }

    #[test]
    fn a_plan_answers_the_seeds_questions() {
        let snapshot = test_snapshot(Partitioner::Hash);
        let all = Partition::all(&snapshot);
        assert_eq!(all.len(), 4);
        assert_eq!(names(&all[0]), (Some("node-1"), vec!["node-2"]));
        assert_eq!(names(&all[3]), (None, vec![]), "nobody is left to serve it");
        let on = |node| {
            Partition::on(&snapshot, node).map(|held| held.iter().map(|p| p.id.index).collect::<Vec<_>>())
        };
        assert_eq!(on("node-2"), Some(vec![0, 1]));
        assert_eq!(on("node-4"), Some(vec![]), "a member that holds nothing");
        assert_eq!(on("node-9"), None);
        assert_eq!(Partition::named(&snapshot, "partition-1").unwrap(), all[1]);
        for unknown in ["partition-4", "partition-01", "names-1", "", "p-0-1"] {
            let Err(Error::NotFound(reason)) = Partition::named(&snapshot, unknown) else {
                panic!("{unknown}")
            };
            assert!(reason.ends_with("expected partition-0 to partition-3"), "{reason}");
        }
    }

    #[test]
    fn stats_list_every_member_and_add_up() {
        let stats = PartitionStats::of(&test_snapshot(Partitioner::Hash));
        let counts = |by: &BTreeMap<NodeName, u32>| by.values().copied().collect::<Vec<_>>();
        assert_eq!(stats.total_partitions, 4);
        assert_eq!(counts(&stats.partitions_per_node), [1, 1, 1, 0]);
        assert_eq!(counts(&stats.replicas_per_node), [1, 1, 1, 0]);
    }

    #[test]
    fn what_is_lost_or_out_of_reach_is_not_counted_as_served() {
        let snapshot = test_snapshot(Partitioner::Hash);
        let reached = [snapshot.members[0].id().clone()].into();
        let lost = [(PartitionId::user(1), Epoch(1))].into();
        let served = |cut_off| {
            let stats = PartitionStats::of(LocalView::new(&snapshot, cut_off, &reached, &lost));
            let sum = |by: &BTreeMap<NodeName, u32>| by.values().sum::<u32>();
            (sum(&stats.partitions_per_node), sum(&stats.replicas_per_node))
        };
        assert_eq!(served(false), (2, 4), "the copies of the lost one are still there");
        assert_eq!(served(true), (0, 6));
        let alone = Partition::all(LocalView::new(&snapshot, true, &reached, &lost));
        assert_eq!(names(&alone[0]), (None, vec!["node-1", "node-2"]), "nobody knows who writes it");
    }

    #[test]
    fn keys_find_their_partition_or_hear_why_not() {
        let snapshot = test_snapshot(Partitioner::Range { low: 0, high: 399 });
        let of = |key: &str| Partition::for_key(&snapshot, key.as_bytes());
        assert_eq!(of("100").unwrap().name, "p-00100-00199");
        assert_eq!(Partition::named(&snapshot, "p-00100-00199").unwrap().id.index, 1);
        assert_eq!(Partition::named(&snapshot, "partition-1").unwrap().id.index, 1);
        for (key, code) in
            [("", "bad_key"), ("400", "bad_key"), ("x", "bad_key"), (&*"1".repeat(1 << 20), "bad_key")]
        {
            assert_eq!(of(key).unwrap_err().code(), code);
        }
    }
}
