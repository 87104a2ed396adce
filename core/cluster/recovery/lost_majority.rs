//! Recovers a cluster that has lost a majority of its voters for good: an operator picks one survivor, and the cluster
//! continues from that node's data.
//!
//! ```text
//! generation 0   version 57   epoch 4 ──▶ generation 1   version 1000057   epoch 1000004   the survivor is the only member
//!      │                                      ▲
//!      └─ a node that is still of this one ───┘ stops serving, sets its data aside, and joins as a new node
//! ```
//!
//! The cluster keeps its id, its name, its partitions and its configuration. All versions, epochs and terms jump far
//! ahead, so that the new generation uses no number that the old one used, even if some of the old nodes still run for
//! a while.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::cluster::configuration::{Configuration, Inherited};
use crate::cluster::consensus::control::{BootstrapRecord, ControlState};
use crate::cluster::consensus::lease;
use crate::cluster::membership::greeting::ClusterSummary;
use crate::cluster::membership::member::{Member, NodeInfo, Status, record_newest_format};
use crate::cluster::membership::sides;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{Assignment, GroupPlan, Snapshot};
use crate::cluster::recovery::accepted_losses::{AcceptedLosses, LOSSES_MAX};
use crate::cluster::replication::replica_set::{Record, ReplicaId};
use crate::ids::{
    ClusterId, ConfigVersion, Epoch, Generation, LogPosition, NodeName, PartitionId, Revision, StoreId, Term,
    Version,
};
use crate::sorting::CollectOrdered;
use crate::time::UnixMillis;

/// Increase of versions, epochs and terms. Nodes of the old generation that still run would have to elect as many primaries
/// before two logs could have different entries under one number.
pub const LEAP: u64 = 1_000_000;

/// The cluster and the generation to which a node or its data belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's generation.
    pub generation: Generation,
}

impl Lineage {
    /// Returns whether `other` is a later generation of the same cluster. If so, a node of this generation
    /// stops serving and joins the later generation.
    pub fn is_succeeded_by(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.generation < other.generation
    }

    /// How often the cluster has been recovered. This count is one half of the generation's number. The other
    /// half distinguishes two recoveries from the same generation.
    pub const fn recoveries(&self) -> u64 {
        self.generation.0 >> 32
    }
}

impl From<&ClusterSummary> for Lineage {
    fn from(belonging: &ClusterSummary) -> Self {
        Self { cluster: belonging.id, generation: belonging.generation }
    }
}

impl From<&Snapshot> for Lineage {
    fn from(snapshot: &Snapshot) -> Self {
        Self { cluster: snapshot.cluster, generation: snapshot.generation }
    }
}

/// A node's replica of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldReplica {
    /// The partition.
    pub partition: PartitionId,
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Store ids of previous replicas whose bytes this replica read from disk.
    pub former_store_ids: Vec<StoreId>,
    /// Position of the last entry in the replica's log.
    pub last: LogPosition,
    /// True if the replica is in sync, as far as the node knows.
    pub is_in_sync: bool,
    /// True if the node was the partition's primary and had opened it. Then no other replica has more.
    pub was_primary: bool,
}

/// Share of a partition's acknowledged writes that a recovery keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kept {
    /// All of them.
    All,
    /// All writes that reached this replica. The last ones may be missing, because the lost replicas could acknowledge
    /// without it.
    Most,
    /// The writes that this replica had received before it fell behind or was replaced.
    Some,
    /// None, because the node has no replica. The partition restarts empty.
    Nothing,
}

/// One partition after a recovery from one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remains {
    /// The partition.
    pub partition: PartitionId,
    /// Share of its writes that is kept.
    pub kept: Kept,
    /// Position of the last entry that is kept.
    pub last: Option<LogPosition>,
    /// Another reachable node that has more, with the position of its last entry.
    pub better: Option<(NodeName, LogPosition)>,
}

/// Computes the result of a recovery from one node for each replicated partition. `me` holds that node's replicas, and
/// `others` those of other reachable nodes. `waits_for_replicas` returns whether a write is acknowledged only once other
/// replicas have it.
pub fn remaining_partitions(
    snapshot: &Snapshot,
    me: &[HeldReplica],
    others: &[(NodeName, Vec<HeldReplica>)],
    waits_for_replicas: impl Fn(PartitionId) -> bool,
) -> Vec<Remains> {
    let by_partition = |held: &[HeldReplica]| -> BTreeMap<PartitionId, HeldReplica> {
        held.iter().map(|held| (held.partition, held.clone())).collect_map()
    };
    let mine = by_partition(me);
    let others = others.iter().map(|(node, held)| (node, by_partition(held))).collect::<Vec<_>>();

    let mut all = Vec::new();
    for group in snapshot.groups.iter().filter(|group| group.spec.replicated) {
        for (index, assignment) in (0..).zip(&group.assignments) {
            let partition = PartitionId { group: group.id, index };
            let here = mine.get(&partition);
            let last = here.map(|held| held.last);
            let better = others
                .iter()
                .filter_map(|(node, held)| Some(((*node).clone(), held.get(&partition)?.last)))
                .filter(|(_, theirs)| Some(*theirs) > last && *theirs > LogPosition::ZERO)
                .max_by(|(a, one), (b, other)| one.cmp(other).then_with(|| b.cmp(a)));
            let kept = here.map_or(Kept::Nothing, |held| {
                kept_share(&assignment.record(), held, waits_for_replicas(partition))
            });
            all.push(Remains { partition, kept, last, better });
        }
    }
    all
}

/// Returns another reachable node that has the newest replicas of more partitions than `me`, if there is one. Among
/// equals, fewer `damaged` replicas decide.
pub fn best_survivor(
    me: &NodeName,
    mine: &[HeldReplica],
    others: &[(NodeName, Vec<HeldReplica>)],
    damaged: &BTreeMap<NodeName, BTreeSet<PartitionId>>,
) -> Option<NodeName> {
    let all = || std::iter::once((me, mine)).chain(others.iter().map(|(node, held)| (node, &**held)));
    let mut newest: SortedMap<PartitionId, LogPosition> = SortedMap::new();
    for held in all().flat_map(|(_, held)| held) {
        let known = newest.entry(held.partition).or_default();
        *known = held.last.max(*known);
    }
    let newest_count = |held: &[HeldReplica]| {
        let is_newest = |held: &&HeldReplica| {
            held.last > LogPosition::ZERO && newest.get(&held.partition) == Some(&held.last)
        };
        held.iter().filter(is_newest).count()
    };
    let damaged_count = |node: &NodeName| damaged.get(node).map_or(0, BTreeSet::len);
    let best = all()
        .min_by_key(|(node, held)| (Reverse(newest_count(held)), damaged_count(node), *node != me, *node))?;
    (best.0 != me).then(|| best.0.clone())
}

/// Determines how much of a partition one replica alone keeps. `record` may be older than the one that the replica received
/// last.
fn kept_share(record: &Record, held: &HeldReplica, waits_for_replicas: bool) -> Kept {
    if held.was_primary {
        return Kept::All;
    }
    let committed_store_id = record.life_on(&held.replica.node);
    if committed_store_id.is_some_and(|store_id| held.former_store_ids.contains(&store_id)) {
        // This replica was read from the disk of an in-sync one after a crash. Entries that were not on disk yet are gone.
        return Kept::Most;
    }
    if !held.is_in_sync && !record.contains(&held.replica) {
        // A partition that never opened cannot be missing any entry.
        return if record.is_unopened() { Kept::All } else { Kept::Some };
    }
    let mut members = record.members.clone();
    if !record.contains(&held.replica) {
        members.retain(|replica| replica.node != held.replica.node);
        members.push(held.replica.clone());
    }
    let high = record.high.max(u32::try_from(members.len()).unwrap_or(u32::MAX));
    let record = Record { members, high, ..record.clone() };
    if waits_for_replicas && record.seal_quorum() <= 1 { Kept::All } else { Kept::Most }
}

impl ControlState {
    /// Returns the state with which the next generation begins. `survivor` is its only member, and only its replicas are in
    /// sync. `previous_snapshot` is the newest one that it knows, which may be newer than the one that it committed itself.
    ///
    /// `random` is a number that distinguishes this recovery from another one, in case an operator recovers from two
    /// nodes.
    #[must_use]
    pub fn recovered(
        &self,
        previous_snapshot: &Snapshot,
        survivor: &NodeInfo,
        held: &[HeldReplica],
        term: Term,
        random: u64,
        now: UnixMillis,
    ) -> Self {
        let generation = sides::next_generation(previous_snapshot.generation, ClusterId(random));
        let replicas: SortedMap<PartitionId, &ReplicaId> =
            held.iter().map(|held| (held.partition, &held.replica)).collect();
        let assignment = |partition: PartitionId, previous: &Assignment| {
            let replica = replicas.get(&partition).map(|replica| (*replica).clone());
            Assignment {
                epoch: Epoch(previous.epoch.0 + LEAP),
                revision: Revision::ZERO,
                copies: if survivor.weight > 0 { vec![0] } else { Vec::new() },
                high: u32::from(replica.is_some()),
                members: replica.into_iter().collect(),
            }
        };
        let group = |group: &GroupPlan| {
            let assignments = (0..).zip(&group.assignments);
            let assignments = assignments
                .map(|(index, previous)| assignment(PartitionId { group: group.id, index }, previous))
                .collect();
            GroupPlan { id: group.id, spec: group.spec.clone(), assignments }
        };

        let mut members = vec![Member { info: survivor.clone(), status: Status::Up }];
        record_newest_format(&mut members);
        previous_snapshot.cluster_version().without_outdated_nodes().record_in(&mut members);
        if let Some(lease) = lease::Setting::recorded_in(previous_snapshot) {
            lease.record_in(&mut members);
        }
        // Without disks no replica can be quarantined.
        if !previous_snapshot.members.iter().all(|member| member.info.shows(Mark::InMemory)) {
            losses_after_recovery(previous_snapshot, held).record_in(&mut members);
        }

        let snapshot = Snapshot {
            generation,
            version: Version(previous_snapshot.version.0 + LEAP),
            term,
            leader: survivor.name().clone(),
            members,
            groups: previous_snapshot.groups.iter().map(group).collect(),
            computed_at: previous_snapshot.next_time(now),
            ..previous_snapshot.clone()
        };

        let bootstrapped_at =
            self.bootstrap.as_ref().map_or(UnixMillis(0), |bootstrap| bootstrap.bootstrapped_at);
        let bootstrap = BootstrapRecord {
            id: previous_snapshot.cluster,
            name: previous_snapshot.name.clone(),
            bootstrapped_at,
            generation,
            groups: previous_snapshot.groups.iter().map(|group| (group.id, group.spec.clone())).collect(),
        };
        Self {
            bootstrap: Some(bootstrap),
            snapshot: Some(Arc::new(snapshot.sealed())),
            configuration: Arc::new(with_leapt_versions(&self.configuration)),
        }
    }
}

/// Returns a snapshot from which a recovery begins `next`, if it takes that generation as its random number. The survivor may
/// have missed generations in between, so the numbers leap once for each.
pub fn predecessor_of(next: Lineage, known: &Snapshot) -> Snapshot {
    let missed = next.recoveries().saturating_sub(Lineage::from(known).recoveries() + 1);
    let mut snapshot = known.clone();
    snapshot.generation.0 += missed << 32;
    snapshot.version.0 += missed * LEAP;
    snapshot.term.0 += missed * LEAP;
    for assignment in snapshot.groups.iter_mut().flat_map(|group| &mut group.assignments) {
        assignment.epoch.0 += missed * LEAP;
    }
    snapshot
}

/// Records where the survivor's logs end. Later entries in the data that other nodes quarantine are then known to be
/// lost.
fn losses_after_recovery(previous: &Snapshot, held: &[HeldReplica]) -> AcceptedLosses {
    let ends = held.iter().map(|held| (held.partition, held.last)).collect_map();
    let mut losses = AcceptedLosses::recorded_in(previous);
    for (index, assignment) in (0..).zip(&previous.users().assignments).take(LOSSES_MAX) {
        let partition = PartitionId::user(index);
        let kept = ends.get(&partition).copied().unwrap_or_default();
        losses.add(partition, kept, Epoch(assignment.epoch.0 + LEAP));
    }
    losses
}

/// Returns the same values under a version that no node knows yet. A node that followed the changes so far then requests all
/// values.
fn with_leapt_versions(configuration: &Configuration) -> Configuration {
    let mut next = Configuration::default();
    for piece in configuration.pieces(u64::MAX) {
        let version = ConfigVersion(piece.version.0 + LEAP);
        // The piece fitted before the recovery, so it fits now.
        next.inherit(&Inherited { version, ..piece });
    }
    next
}

#[cfg(test)]
mod tests;
