//! One committed snapshot: the members, and for each partition its epoch and its replicas.
//!
//! ```text
//! version 7 ──follows──▶ version 8        same primary (node and boot)  →  same epoch
//!                                         another one                   →  epoch + 1
//! ```

use serde::{Deserialize, Serialize};

use crate::cluster::membership::member::Member;
use crate::cluster::replication::replica_set::{Record, ReplicaId};
use crate::ids::{
    ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, NodeName, PartitionId, Revision, Term,
    Version,
};
use crate::partitioner::Partitioner;
use crate::time::UnixMillis;

/// What is guaranteed when a write is acknowledged. Each cluster has one default mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The primary has applied the write. If the primary is lost, so are the writes that it has not yet sent
    /// to a replica.
    Async,
    /// A majority of the replicas, including the primary, has the write.
    Sync,
    /// A majority of the replicas has logged the write. Each replica whose node has a disk has persisted it.
    #[default]
    Strong,
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Async => "async",
            Self::Sync => "sync",
            Self::Strong => "strong",
        })
    }
}

impl std::str::FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "async" => Ok(Self::Async),
            "sync" => Ok(Self::Sync),
            "strong" => Ok(Self::Strong),
            other => Err(format!("unknown mode {other:?}: expected async, sync or strong")),
        }
    }
}

/// Settings of one group of partitions, the same on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupSpec {
    /// Number of partitions. Fixed when the group is created.
    pub partitions: u32,
    /// The desired number of replicas of each partition, including the primary.
    pub replication: u32,
    /// The name of the strategy that places the replicas.
    pub strategy: String,
    /// The guarantee for an acknowledged write.
    pub mode: Mode,
    /// Mapping of keys to partitions. Fixed when the group is created.
    pub partitioner: Partitioner,
    /// True if the group's workers keep replicated state. In that case, only an in-sync replica can become
    /// the primary as long as one is left, and a partition moves only after its state has been transferred.
    pub replicated: bool,
}

/// The replicas and the epoch of one partition in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Assignment {
    /// Incremented each time the partition gets a new primary, or its primary restarts. Zero if the partition
    /// has never had a primary.
    pub epoch: Epoch,
    /// How often the set of in-sync replicas has changed in this epoch.
    pub revision: Revision,
    /// The assigned replicas as indices into [`Snapshot::members`], with the primary first. If the first
    /// member may not serve, the partition currently has no primary, because all its replicas are away or
    /// lost.
    pub copies: Vec<u32>,
    /// The in-sync replicas, sorted. With `epoch`, `revision` and `high` they form the partition's committed [`Record`].
    /// Empty if the partition never opened.
    pub members: Vec<ReplicaId>,
    /// The largest number of in-sync replicas that the partition has had.
    pub high: u32,
}

impl Assignment {
    /// The partition's committed record.
    pub fn record(&self) -> Record {
        Record { epoch: self.epoch, revision: self.revision, members: self.members.clone(), high: self.high }
    }

    /// Returns whether this node has an in-sync replica.
    pub fn is_in_sync(&self, node: &NodeName) -> bool {
        self.members.iter().any(|replica| replica.node == *node)
    }
}

/// The partitions of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupPlan {
    /// Id of the group.
    pub id: GroupId,
    /// Settings of the group.
    pub spec: GroupSpec,
    /// One assignment per partition, by index.
    pub assignments: Vec<Assignment>,
}

/// A committed partition assignment: the cluster's members, and the nodes that host each partition.
///
/// Each new snapshot has the next version. Between two versions, smaller updates called *steps* change only
/// the in-sync replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Random id, which differs between clusters of the same name.
    pub cluster: ClusterId,
    /// The cluster's name.
    pub name: ClusterName,
    /// Increases when the cluster continues without a quorum, for example at an operator's request.
    pub generation: Generation,
    /// Incremented with each snapshot.
    pub version: Version,
    /// Number of steps since the cluster was bootstrapped. If two snapshots have the same version, the one
    /// with more steps is newer.
    pub steps: u64,
    /// The Raft term of the leader that computed the snapshot.
    pub term: Term,
    /// The leader that computed the snapshot.
    pub leader: NodeName,
    /// The members, sorted by name, without duplicates.
    pub members: Vec<Member>,
    /// The groups of partitions, sorted by id. The group of the user partitions always exists.
    pub groups: Vec<GroupPlan>,
    /// When the snapshot was computed. Fencing tokens are derived from this timestamp.
    pub computed_at: UnixMillis,
    /// The XXH3-64 hash of all fields above. Two nodes with the same hash have the same snapshot.
    pub hash: u64,
}

/// Why a snapshot is rejected. The one before it stays current.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Invalid {
    /// Members are not sorted by name, or one is listed twice.
    #[error("members are not sorted and unique")]
    Nodes,
    /// The groups are not sorted and unique, or the users' group is missing.
    #[error("groups are not sorted and unique, or the users' group is missing")]
    Groups,
    /// A group has another number of assignments than its settings require.
    #[error("group {group:?} has {found} assignments, expected {wanted}")]
    Count {
        /// The group.
        group: GroupId,
        /// Required number.
        wanted: u32,
        /// Present number.
        found: usize,
    },
    /// A replica is on no member, or is listed twice.
    #[error("{partition} has a replica on a node that is not a member, or two replicas on one node")]
    Copies {
        /// The partition.
        partition: PartitionId,
    },
    /// Steps were taken since the leader computed it. The leader can compute it again.
    #[error("the replica sets have changed since it was computed")]
    Outdated,
    /// It changes the in-sync replicas of a partition, which only steps may do.
    #[error("the replica set of {partition} differs from the current snapshot")]
    Members {
        /// The partition.
        partition: PartitionId,
    },
    /// The hash does not match the contents.
    #[error("the hash does not match the contents")]
    Hash,
    /// It does not continue the snapshot before it.
    #[error("it does not continue the current snapshot: {0}")]
    Follows(String),
}

impl Snapshot {
    /// Returns the version and the number of steps, which together order all snapshots.
    pub const fn order(&self) -> (Version, u64) {
        (self.version, self.steps)
    }

    /// Returns the timestamp for the next snapshot. Timestamps increase even if the leader's clock is behind.
    pub fn next_time(&self, now: UnixMillis) -> UnixMillis {
        now.max(UnixMillis(self.computed_at.0.saturating_add(1)))
    }

    /// Returns whether this boot (one run of a node's process) is a member.
    pub fn names(&self, boot: &NodeBoot) -> bool {
        self.member(boot.node.as_str()).is_some_and(|member| member.id() == boot)
    }

    /// The member with this name.
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.member_index(name).map(|at| &self.members[at])
    }

    /// Index of the member with this name in [`Self::members`].
    pub fn member_index(&self, name: &str) -> Option<usize> {
        self.members.binary_search_by(|m| m.name().as_str().cmp(name)).ok()
    }

    /// The settings and assignments of one group.
    pub fn group(&self, id: GroupId) -> Option<&GroupPlan> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// The group of the user partitions.
    ///
    /// # Panics
    /// Never for a snapshot that passed [`Self::validate`].
    pub fn users(&self) -> &GroupPlan {
        self.group(GroupId::Users).expect("a valid snapshot has the users' group")
    }

    /// The assignment of one partition.
    pub fn assignment(&self, partition: PartitionId) -> Option<&Assignment> {
        self.group(partition.group)?.assignments.get(partition.index as usize)
    }

    /// Mutable access to an assignment, for a step. The hash has to be computed again afterwards.
    pub(crate) fn assignment_mut(&mut self, partition: PartitionId) -> Option<&mut Assignment> {
        let group = self.groups.iter_mut().find(|group| group.id == partition.group)?;
        group.assignments.get_mut(partition.index as usize)
    }

    /// Returns the snapshot as if only these replicas had ever been in sync in this partition, under the same epoch. The
    /// snapshot that accepts the partition's loss has to follow this one.
    pub(crate) fn with_loss_accepted(
        &self,
        partition: PartitionId,
        survivors: &[ReplicaId],
    ) -> Result<Self, Invalid> {
        let mut next = self.clone();
        let assignment = next.assignment_mut(partition).ok_or(Invalid::Members { partition })?;
        let record = assignment.record().with_loss_accepted(survivors.to_vec());
        let record = record.map_err(|_| Invalid::Members { partition })?;
        assignment.members = record.members;
        assignment.high = record.high;
        Ok(next)
    }

    /// The name of a partition. The partitioner provides the names of user partitions, such as `partition-3`
    /// or `p-00500-00999`.
    pub fn name_of(&self, partition: PartitionId) -> String {
        match (partition.group, self.group(partition.group)) {
            (GroupId::Users, Some(group)) => {
                group.spec.partitioner.name(partition.index, group.spec.partitions)
            }
            (GroupId::Names, _) | (GroupId::Users, None) => partition.to_string(),
        }
    }

    /// A partition's epoch.
    pub fn epoch_of(&self, partition: PartitionId) -> Option<Epoch> {
        self.assignment(partition).map(|assignment| assignment.epoch)
    }

    /// The primary of an assignment: the member that has the first replica, provided that this member may
    /// serve.
    pub fn primary(&self, assignment: &Assignment) -> Option<&Member> {
        let first = assignment.copies.first().map(|at| &self.members[*at as usize]);
        first.filter(|member| member.status.may_serve())
    }

    /// The boot that is the primary of `partition`, and the partition's epoch.
    pub fn primary_of(&self, partition: PartitionId) -> Option<(&NodeBoot, Epoch)> {
        let assignment = self.assignment(partition)?;
        Some((self.primary(assignment)?.id(), assignment.epoch))
    }

    /// The members that have the other replicas of an assignment, in order.
    pub fn replicas<'a>(&'a self, assignment: &'a Assignment) -> impl Iterator<Item = &'a Member> {
        let primary = usize::from(self.primary(assignment).is_some());
        assignment.copies.iter().skip(primary).map(|at| &self.members[*at as usize])
    }

    /// Every partition of every group with its assignment, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Assignment)> {
        self.groups.iter().flat_map(|group| {
            (0..).zip(&group.assignments).map(|(index, a)| (PartitionId { group: group.id, index }, a))
        })
    }

    /// Computes the hash of all other fields and stores it.
    #[must_use]
    pub fn sealed(mut self) -> Self {
        self.hash = self.contents_hash();
        self
    }

    fn contents_hash(&self) -> u64 {
        let mut hash = crate::wire::StableHasher::new();
        hash.write_u64(self.cluster.0);
        hash.write_str(self.name.as_str());
        for number in [self.generation.0, self.version.0, self.steps, self.term.0, self.computed_at.0] {
            hash.write_u64(number);
        }
        hash.write_str(self.leader.as_str());

        hash.write_u64(self.members.len() as u64);
        for Member { info, status } in &self.members {
            hash.write_str(info.name().as_str());
            hash.write_u64(info.boot().0);
            hash.write_str(&info.address);
            hash.write_option_str(info.http.as_deref());
            hash.write_option_str(info.zone.as_ref().map(|zone| &*zone.0));
            hash.write_u64(u64::from(info.weight));
            hash.write_u64(info.services.len() as u64);
            info.services.iter().for_each(|service| hash.write_str(service));
            hash.write_u64(u64::from(info.protocol));
            hash.write_u64(*status as u64);
        }

        for group in &self.groups {
            hash.write_u64(group.id as u64);
            hash.write_u64(u64::from(group.spec.partitions));
            hash.write_u64(u64::from(group.spec.replication));
            hash.write_str(&group.spec.strategy);
            hash.write_u64(group.spec.mode as u64);
            hash.write_str(&group.spec.partitioner.to_string());
            hash.write_u64(u64::from(group.spec.replicated));

            for assignment in &group.assignments {
                hash.write_u64(assignment.epoch.0);
                hash.write_u64(assignment.revision.0);
                hash.write_u64(assignment.copies.len() as u64);
                assignment.copies.iter().for_each(|copy| hash.write_u64(u64::from(*copy)));
                hash.write_u64(u64::from(assignment.high));
                hash.write_u64(assignment.members.len() as u64);
                for replica in &assignment.members {
                    hash.write_str(replica.node.as_str());
                    hash.write_u64(replica.life.0);
                }
            }
        }

        hash.finish()
    }

    /// Checks that the snapshot is internally consistent.
    pub fn validate(&self) -> Result<(), Invalid> {
        if !self.members.windows(2).all(|pair| pair[0].name() < pair[1].name()) {
            return Err(Invalid::Nodes);
        }
        let sorted = self.groups.windows(2).all(|pair| pair[0].id < pair[1].id);
        if !sorted || self.group(GroupId::Users).is_none() {
            return Err(Invalid::Groups);
        }
        for group in &self.groups {
            if group.assignments.len() != group.spec.partitions as usize {
                let wanted = group.spec.partitions;
                let found = group.assignments.len();
                return Err(Invalid::Count { group: group.id, wanted, found });
            }
        }
        for (partition, assignment) in self.partitions() {
            self.validate_replicas(assignment).ok_or(Invalid::Copies { partition })?;
        }
        if self.hash != self.contents_hash() {
            return Err(Invalid::Hash);
        }
        Ok(())
    }

    fn validate_replicas(&self, assignment: &Assignment) -> Option<()> {
        for (at, copy) in assignment.copies.iter().enumerate() {
            self.members.get(*copy as usize)?;
            if assignment.copies[..at].contains(copy) {
                return None;
            }
        }
        Some(())
    }

    /// Checks that the snapshot is a valid successor of `previous`. The snapshot must have the next version.
    /// A partition's epoch must increase by one if its primary is another node or another boot, and may
    /// increase by one if the primary is unchanged.
    pub fn validate_after(&self, previous: &Self) -> Result<(), Invalid> {
        let reject = |reason: String| Err(Invalid::Follows(reason));
        if (self.cluster, self.generation) != (previous.cluster, previous.generation) {
            return reject("another cluster or generation".into());
        }
        if self.version != previous.version.next() {
            return reject(format!("version {} after {}", self.version, previous.version));
        }
        if self.steps != previous.steps {
            return Err(Invalid::Outdated);
        }
        if self.term < previous.term {
            return reject(format!("term {} after {}", self.term, previous.term));
        }

        for group in &previous.groups {
            let same = |new: &GroupPlan| {
                new.spec.partitions == group.spec.partitions && new.spec.partitioner == group.spec.partitioner
            };
            if !self.group(group.id).is_some_and(same) {
                return reject(format!("the group {:?} changed its partitions", group.id));
            }
        }

        for (partition, new) in self.partitions() {
            let Some(old) = previous.assignment(partition) else { continue };
            let previous_primary = previous.primary(old).map(Member::id);
            let next_primary = self.primary(new).map(Member::id);
            // A partition without a primary keeps its epoch, and its next primary gets the next one. This holds even if that
            // is the boot that served before, because it has stopped in the meantime.
            let wanted = if next_primary.is_some() && next_primary != previous_primary {
                old.epoch.next()
            } else {
                old.epoch
            };
            let renewed = next_primary.is_some() && new.epoch == old.epoch.next();
            if new.epoch != wanted && !renewed {
                return reject(format!("{partition} has epoch {} after {}", new.epoch, old.epoch));
            }

            let revision = if new.epoch == old.epoch { old.revision } else { Revision::ZERO };
            if (&new.members, new.high, new.revision) != (&old.members, old.high, revision) {
                return Err(Invalid::Members { partition });
            }
        }
        Ok(())
    }
}
