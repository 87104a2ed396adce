//! Invariants that must hold at every moment. They are checked continuously, in tests and in production.
//!
//! ```text
//! a partition is served ─▶ one_primary        one boot per partition and epoch; at any moment, one boot per partition
//! a snapshot is known   ─▶ version_monotone   no snapshot follows a newer one, and each version has one snapshot
//!                       ─▶ epoch_monotone     no partition returns to an older epoch, or to an older revision of an epoch
//! replicas are known    ─▶ copies_distinct    no node has two replicas of one partition
//!                       ─▶ copies_as_wanted   as many as wanted, or as many as there are nodes for them
//!                       ─▶ zones_apart        in as many zones as possible
//! requests ended        ─▶ ledger_balanced    no request was lost or ended twice
//!                       ─▶ ledger_closed      at rest, no request is open
//! a child runs          ─▶ one_instance       its directory has no other holder for its name
//! ```
//!
//! Observations go in. Violations are counted and described. This module takes no action on them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

use crate::SortedMap;
use crate::cluster::membership::member::{Member, Status, Zone};
use crate::cluster::placement::directory_replicas;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::{Epoch, Generation, GroupId, NodeBoot, NodeName, PartitionId, Revision, Version};
use crate::partitions::fence::Fence;
use crate::partitions::request_stats::Counts;
use crate::sorting::CollectOrdered;
use crate::time::MonotonicTime;

/// Number of violations that are kept as text. All violations are counted.
pub const VIOLATIONS_KEPT: usize = 64;

/// Number of epochs and serving intervals of a partition, and of snapshots, that are remembered.
const REMEMBERED_MAX: usize = 16;

/// One of the invariants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Invariant {
    /// At most one boot serves a partition under one epoch, and at most one at any moment.
    OnePrimary,
    /// No node applies a snapshot after a newer one, and each version has exactly one snapshot.
    VersionMonotone,
    /// The epoch of a partition never falls, nor does its revision within one epoch.
    EpochMonotone,
    /// The replicas of a partition are on different nodes.
    CopiesDistinct,
    /// A partition at rest has the wanted number of replicas, or one on every node that may hold one.
    CopiesAsWanted,
    /// A partition at rest has its replicas in as many zones as possible.
    ZonesApart,
    /// No request was lost, and none completed twice.
    LedgerBalanced,
    /// Without any callers, no request is open.
    LedgerClosed,
    /// Each running child is the instance that its directory has under its name.
    OneInstance,
}

impl Invariant {
    /// All invariants.
    pub const ALL: [Self; 9] = [
        Self::OnePrimary,
        Self::VersionMonotone,
        Self::EpochMonotone,
        Self::CopiesDistinct,
        Self::CopiesAsWanted,
        Self::ZonesApart,
        Self::LedgerBalanced,
        Self::LedgerClosed,
        Self::OneInstance,
    ];

    /// Name of the invariant for programs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OnePrimary => "one_primary",
            Self::VersionMonotone => "version_monotone",
            Self::EpochMonotone => "epoch_monotone",
            Self::CopiesDistinct => "copies_distinct",
            Self::CopiesAsWanted => "copies_as_wanted",
            Self::ZonesApart => "zones_apart",
            Self::LedgerBalanced => "ledger_balanced",
            Self::LedgerClosed => "ledger_closed",
            Self::OneInstance => "one_instance",
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// Text that describes the observation.
    pub seen: String,
}

/// Time during which a boot believed that it may serve, on a clock that all observed boots share. Boots on different
/// machines have no common clock, so omit it there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServingInterval {
    /// Start of the interval.
    pub from: MonotonicTime,
    /// End of the interval, exclusive.
    pub until: MonotonicTime,
}

impl ServingInterval {
    fn overlaps(&self, other: &Self) -> bool {
        self.from < other.until && other.from < self.until
    }
}

/// Location of a replica, or a possible one. A node without a zone counts as a zone of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaLocation<'a> {
    /// The node.
    pub node: &'a NodeName,
    /// Its zone, if one is configured.
    pub zone: Option<&'a Zone>,
}

impl<'a> ReplicaLocation<'a> {
    fn of(member: &'a Member) -> Self {
        Self { node: member.name(), zone: member.info.zone.as_ref() }
    }

    fn zone(&self) -> (Option<&'a Zone>, Option<&'a NodeName>) {
        (self.zone, self.zone.is_none().then_some(self.node))
    }
}

/// The replicas of one partition, and their required placement.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaPlacement<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// Locations of the replicas.
    pub locations: &'a [ReplicaLocation<'a>],
    /// Wanted number of replicas.
    pub wanted: u32,
    /// Nodes that may hold a replica.
    pub eligible: &'a [ReplicaLocation<'a>],
    /// True if the replicas must be spread over zones.
    pub spread_over_zones: bool,
    /// True if no replica is missing or being created. Otherwise only [`Invariant::CopiesDistinct`] is checked.
    pub is_settled: bool,
}

/// Number of checks and violations of one invariant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Number of checks.
    pub observations: u64,
    /// Number of violations.
    pub violations: u64,
}

/// Summary of all checks so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Number of violations. Any value above zero is a bug in tumen.
    pub violations: u64,
    /// Counters by the name of the invariant. A reader may receive unknown names from a newer version.
    pub invariants: BTreeMap<String, Tally>,
    /// Descriptions of the first [`VIOLATIONS_KEPT`] violations.
    pub seen: Vec<Violation>,
}

#[derive(Clone, Debug, Default)]
struct ServingHistory {
    /// Boots that served under the newest fences.
    boots: SortedMap<(Generation, Epoch), NodeBoot>,
    /// Times of serving, the newest last.
    intervals: VecDeque<(NodeBoot, ServingInterval)>,
}

/// Order of snapshots: by generation, version, and number of steps.
type SnapshotOrder = (Generation, Version, u64);

/// Newest snapshot and epochs that one node acted on.
#[derive(Clone, Debug, Default)]
struct AppliedState {
    snapshot: SnapshotOrder,
    epochs: SortedMap<PartitionId, (Epoch, Revision)>,
}

/// Checker of the invariants, with the observations that it needs for comparison.
#[derive(Clone, Debug, Default)]
pub struct InvariantChecker {
    tallies: [Tally; Invariant::ALL.len()],
    violations: Vec<Violation>,
    serving: SortedMap<PartitionId, ServingHistory>,
    applied: SortedMap<NodeName, AppliedState>,
    /// Hashes of the newest snapshots.
    hashes: SortedMap<SnapshotOrder, u64>,
}

impl InvariantChecker {
    /// Creates a checker without observations.
    pub fn new() -> Self {
        Self::default()
    }

    /// `boot` serves a partition, or continues to. `believed` is the interval in which it believes so, if all boots
    /// share a clock.
    pub fn handle_serving(&mut self, fence: Fence, boot: &NodeBoot, believed: Option<ServingInterval>) {
        let history = self.serving.entry(fence.partition).or_default();
        let mut violation = history.handle_fence(fence, boot);
        if let Some(interval) = believed {
            violation = violation.or(history.handle_interval(fence.partition, boot, interval));
        }
        self.record_check(Invariant::OnePrimary, violation);
    }

    /// `node` applies a snapshot. `is_settled`: no replica is missing or being created. For workers with replicated state,
    /// only members of the replica set are checked.
    pub fn handle_applied(&mut self, node: &NodeName, snapshot: &Snapshot, is_settled: bool) {
        self.check_version(node, snapshot);
        self.check_epochs(node, snapshot);
        self.handle_assignments(snapshot, is_settled);
    }

    /// Checks the placement of all partitions' replicas in a snapshot. `is_settled` is as in [`Self::handle_applied`].
    pub fn handle_assignments(&mut self, snapshot: &Snapshot, is_settled: bool) {
        let is_settled = is_settled && snapshot.members.iter().all(|member| member.status == Status::Up);
        let may_hold = |member: &&Member| member.info.weight > 0 && member.status.may_lead();
        for group in &snapshot.groups {
            let is_left_out = |member: &Member| group.id == GroupId::Users && snapshot.leaves_out(member);
            let holders = snapshot.members.iter().filter(may_hold).filter(|member| !is_left_out(member));
            let eligible: Vec<_> = holders.map(ReplicaLocation::of).collect();
            let wanted = group.spec.replication;
            let spread_over_zones = group.spec.strategy == "balanced"
                && !directory_replicas::follow_voters(group.id, &group.spec);

            for (index, assignment) in (0..).zip(&group.assignments) {
                let partition = PartitionId { group: group.id, index };
                let counts =
                    |place: &ReplicaLocation<'_>| !group.spec.replicated || assignment.is_in_sync(place.node);
                let all_locations =
                    assignment.copies.iter().map(|at| ReplicaLocation::of(&snapshot.members[*at as usize]));
                let locations: Vec<_> = all_locations.filter(counts).collect();
                self.handle_placement(&ReplicaPlacement {
                    partition,
                    locations: &locations,
                    wanted,
                    eligible: &eligible,
                    spread_over_zones,
                    is_settled,
                });
            }
        }
    }

    /// A node has compared its running children with their directories. `stray` describes one that they don't have.
    pub fn handle_instances(&mut self, stray: Option<String>) {
        self.record_check(Invariant::OneInstance, stray);
    }

    /// `node` received a snapshot, whether it applies it or not. All snapshots of one version must be the same.
    pub fn handle_received(&mut self, node: &NodeName, snapshot: &Snapshot) {
        let violation = self.find_conflicting_hash(node, snapshot);
        self.record_check(Invariant::VersionMonotone, violation);
    }

    /// Checks that the primaries in this snapshot are the only ones with their epochs.
    pub fn handle_primaries(&mut self, snapshot: &Snapshot) {
        let generation = snapshot.generation;
        let primaries = snapshot.partitions();
        for (partition, Assignment { epoch, .. }) in primaries {
            if let Some((boot, _)) = snapshot.primary_of(partition) {
                self.handle_serving(Fence { generation, partition, epoch: *epoch }, boot, None);
            }
        }
    }

    /// The observing node joined another cluster. Earlier observations no longer apply, but the counted violations
    /// stay.
    pub fn handle_cluster_changed(&mut self) {
        self.serving.clear();
        self.applied.clear();
        self.hashes.clear();
    }

    /// Checks the locations of a partition's replicas.
    pub fn handle_placement(&mut self, placement: &ReplicaPlacement<'_>) {
        let ReplicaPlacement { partition, locations, wanted, eligible, spread_over_zones, is_settled } =
            *placement;
        let nodes: BTreeSet<_> = locations.iter().map(|place| place.node).collect();
        let has_duplicates = nodes.len() < locations.len();
        self.record_check(
            Invariant::CopiesDistinct,
            has_duplicates
                .then(|| format!("{partition} has {} replicas on {} nodes", locations.len(), nodes.len())),
        );

        if !is_settled {
            return;
        }

        let expected = (wanted as usize).min(eligible.len());
        let other = nodes.len() != expected;
        self.record_check(
            Invariant::CopiesAsWanted,
            other.then(|| {
                let found = nodes.len();
                let holders = eligible.len();
                format!(
                    "{partition} has {found} replicas, expected {expected} ({wanted} wanted, {holders} nodes)"
                )
            }),
        );

        if spread_over_zones {
            let most = most_in_one_zone(locations);
            let least = least_in_one_zone(eligible, locations.len());
            let crowded = most > least;
            self.record_check(
                Invariant::ZonesApart,
                crowded
                    .then(|| format!("{partition} has {most} replicas in one zone, {least} are necessary")),
            );
        }
    }

    /// Checks the request statistics of a partition. `is_idle`: no client sends requests.
    pub fn handle_counts(&mut self, partition: PartitionId, counts: &Counts, is_idle: bool) {
        let unbalanced = !counts.is_balanced();
        self.record_check(
            Invariant::LedgerBalanced,
            unbalanced.then(|| format!("{partition}: more requests ended than were open: {counts:?}")),
        );

        if is_idle {
            let open = counts.open();
            let what = || format!("{partition} has {open} open requests without calls");
            self.record_check(Invariant::LedgerClosed, (open > 0).then(what));
        }
    }

    /// Number of violations. Any value above zero is a bug in tumen.
    pub fn violations(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.violations).sum()
    }

    /// Number of checks of an invariant.
    pub const fn observations(&self, invariant: Invariant) -> u64 {
        self.tallies[invariant as usize].observations
    }

    /// Number of violations of an invariant.
    pub const fn violations_of(&self, invariant: Invariant) -> u64 {
        self.tallies[invariant as usize].violations
    }

    /// Descriptions of the first [`VIOLATIONS_KEPT`] violations.
    pub fn seen(&self) -> &[Violation] {
        &self.violations
    }

    fn check_version(&mut self, node: &NodeName, snapshot: &Snapshot) {
        let order = (snapshot.generation, snapshot.version, snapshot.steps);
        let applied = self.applied.entry(node.clone()).or_default();
        let previous = std::mem::replace(&mut applied.snapshot, order);
        let violation = if order < previous {
            Some(format!("{node} applied {} after {}", describe(order), describe(previous)))
        } else {
            self.find_conflicting_hash(node, snapshot)
        };
        self.record_check(Invariant::VersionMonotone, violation);
    }

    fn find_conflicting_hash(&mut self, node: &NodeName, snapshot: &Snapshot) -> Option<String> {
        let order = (snapshot.generation, snapshot.version, snapshot.steps);
        let hash = *self.hashes.entry(order).or_insert(snapshot.hash);
        while self.hashes.len() > REMEMBERED_MAX {
            self.hashes.pop_first();
        }
        let differs = hash != snapshot.hash;
        differs.then(|| format!("{} is {hash:016x}, and {:016x} for {node}", describe(order), snapshot.hash))
    }

    fn check_epochs(&mut self, node: &NodeName, snapshot: &Snapshot) {
        let applied = self.applied.entry(node.clone()).or_default();
        let mut violations = Vec::new();
        for (partition, assignment) in snapshot.partitions() {
            let epoch = assignment.epoch;
            let revision = assignment.revision;
            let previous = applied.epochs.insert(partition, (epoch, revision)).unwrap_or_default();
            violations.push(((epoch, revision) < previous).then(|| {
                let (old_epoch, old_revision) = previous;
                format!(
                    "{partition} has epoch {epoch}.{revision} after {old_epoch}.{old_revision} for {node}"
                )
            }));
        }

        violations.into_iter().for_each(|violation| self.record_check(Invariant::EpochMonotone, violation));
    }

    /// Summary of all checks so far.
    pub fn report(&self) -> Report {
        let tallies = Invariant::ALL.map(|one| (one.name().to_owned(), self.tallies[one as usize]));
        Report {
            violations: self.violations(),
            invariants: tallies.into_iter().collect_map(),
            seen: self.violations.clone(),
        }
    }

    fn record_check(&mut self, invariant: Invariant, violation: Option<String>) {
        let tally = &mut self.tallies[invariant as usize];
        tally.observations += 1;
        let Some(seen) = violation else { return };
        tally.violations += 1;
        if self.violations.len() < VIOLATIONS_KEPT {
            self.violations.push(Violation { invariant, seen });
        }
    }
}

impl ServingHistory {
    fn handle_fence(&mut self, fence: Fence, boot: &NodeBoot) -> Option<String> {
        let other = self.boots.entry((fence.generation, fence.epoch)).or_insert_with(|| boot.clone());
        let violation = (other != boot).then(|| format!("{fence} is served by {other} and by {boot}"));
        while self.boots.len() > REMEMBERED_MAX {
            self.boots.pop_first();
        }
        violation
    }

    fn handle_interval(
        &mut self,
        partition: PartitionId,
        boot: &NodeBoot,
        new: ServingInterval,
    ) -> Option<String> {
        let clashes = |(other, at): &&(NodeBoot, ServingInterval)| other != boot && at.overlaps(&new);
        let violation = self.intervals.iter().find(clashes).map(|(other, at)| {
            let from = at.from.max(new.from);
            let until = at.until.min(new.until);
            format!("{partition} is served by {other} and by {boot} from {from} to {until}")
        });

        let is_continued = |(last, at): &&mut (NodeBoot, ServingInterval)| {
            last == boot && at.from <= new.from && new.from <= at.until
        };
        match self.intervals.back_mut().filter(is_continued) {
            // The lease was renewed.
            Some((_, at)) => at.until = at.until.max(new.until),
            None => self.intervals.push_back((boot.clone(), new)),
        }
        while self.intervals.len() > REMEMBERED_MAX {
            self.intervals.pop_front();
        }
        violation
    }
}

/// True if no replica is missing or being created in this snapshot: the replica set of each partition equals the wanted
/// replicas.
pub fn is_settled(snapshot: &Snapshot) -> bool {
    snapshot.groups.iter().filter(|group| group.spec.replicated).all(|group| {
        group.assignments.iter().all(|assignment| {
            let wanted = |node: &NodeName| {
                assignment.copies.iter().any(|at| snapshot.members[*at as usize].name() == node)
            };
            assignment.members.len() == assignment.copies.len()
                && assignment.members.iter().all(|replica| wanted(&replica.node))
        })
    })
}

fn zone_sizes(places: &[ReplicaLocation<'_>]) -> Vec<usize> {
    let mut sizes = BTreeMap::new();
    places.iter().for_each(|place| *sizes.entry(place.zone()).or_insert(0) += 1);
    sizes.into_values().collect()
}

fn most_in_one_zone(places: &[ReplicaLocation<'_>]) -> usize {
    zone_sizes(places).into_iter().max().unwrap_or(0)
}

/// Smallest possible number of replicas in the fullest zone, if the replicas are spread over the nodes that may hold
/// one.
fn least_in_one_zone(eligible: &[ReplicaLocation<'_>], replicas: usize) -> usize {
    let sizes = zone_sizes(eligible);
    let capacity = |most: usize| sizes.iter().map(|size| most.min(*size)).sum::<usize>();
    (0..replicas).find(|most| capacity(*most) >= replicas).unwrap_or(replicas)
}

fn describe((generation, version, steps): SnapshotOrder) -> String {
    format!("snapshot {generation}.{version} step {steps}")
}

impl Serialize for InvariantChecker {
    /// `{"violations": 0, "invariants": {"one_primary": {"observations": 7, "violations": 0}, …}, "seen": []}`
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.report().serialize(serializer)
    }
}

#[cfg(test)]
mod tests;
