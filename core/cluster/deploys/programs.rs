//! The kinds of workers and entities in each member's program, and which kinds a member is missing compared with the
//! others.
//!
//! Only members with a weight above 0 are compared, because the others run no partition.

use crate::SortedMap;
use crate::cluster::membership::member::{Member, NodeInfo, workers_of};
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{Mode, Snapshot};
use crate::table::entities::WORKER_KIND;

/// A kind that runs in the users' partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionKind<'a> {
    /// A kind of worker, which may be the one that runs all entities.
    Worker(&'a str),
    /// A kind of entity.
    Entity(&'a str),
}

impl PartitionKind<'_> {
    /// The built-in kind of worker that runs all entities.
    pub const ENTITY_WORKER: Self = Self::Worker(WORKER_KIND);
}

impl NodeInfo {
    /// Returns whether the node's program has a kind. A node that runs entities and doesn't list them counts as having all.
    pub fn runs(&self, kind: PartitionKind<'_>) -> bool {
        match kind {
            PartitionKind::Worker(name) => self.hosts_worker(name),
            PartitionKind::Entity(name) => match self.listed_entities() {
                Some(mut listed) => listed.any(|listed| listed == name),
                None => self.runs(PartitionKind::Worker(WORKER_KIND)),
            },
        }
    }

    /// Returns whether the node's program has neither workers nor entities.
    pub fn runs_nothing(&self) -> bool {
        self.partition_kinds().next().is_none()
    }

    fn partition_kinds(&self) -> impl Iterator<Item = PartitionKind<'_>> {
        let entities = self.listed_entities().into_iter().flatten();
        workers_of(self).map(PartitionKind::Worker).chain(entities.map(PartitionKind::Entity))
    }
}

/// The kinds of a cluster, each with the number of members that have it.
#[derive(Debug)]
pub struct Programs<'a>(SortedMap<PartitionKind<'a>, usize>);

impl<'a> Programs<'a> {
    /// Collects the kinds of these members.
    pub fn of(members: &'a [Member]) -> Self {
        let mut hosts = SortedMap::new();
        for kind in holders(members).flat_map(NodeInfo::partition_kinds) {
            hosts.entry(kind).or_insert_with(|| holders(members).filter(|node| node.runs(kind)).count());
        }
        Self(hosts)
    }

    /// Returns whether one of these members is missing a kind that another has.
    pub fn differ(members: &'a [Member]) -> bool {
        let Some(first) = holders(members).next() else { return false };
        // This runs in each failover, so the common case builds no table.
        if holders(members).all(|node| node.partition_kinds().eq(first.partition_kinds())) {
            return false;
        }
        let all = holders(members).count();
        Self::of(members).0.values().any(|hosts| *hosts < all)
    }

    /// All kinds, sorted.
    pub fn kinds(&self) -> impl Iterator<Item = PartitionKind<'a>> {
        self.0.keys().copied()
    }

    /// Number of members that have a kind.
    pub fn hosts(&self, kind: PartitionKind<'a>) -> usize {
        self.0.get(&kind).copied().unwrap_or_default()
    }

    /// The kinds that a node is missing, sorted.
    pub fn lacking_on(&self, node: &NodeInfo) -> Vec<PartitionKind<'a>> {
        self.0.keys().copied().filter(|kind| !node.runs(*kind)).collect()
    }

    /// Measures how much a node is missing. Each missing kind counts once for each member that has it, so that of two
    /// unrelated programs the more common one has the smaller deficit.
    pub fn deficit(&self, node: &NodeInfo) -> usize {
        self.0.iter().filter(|(kind, _)| !node.runs(**kind)).map(|(_, hosts)| hosts).sum()
    }
}

fn holders(members: &[Member]) -> impl Iterator<Item = &NodeInfo> {
    members.iter().map(|member| &member.info).filter(|node| node.weight > 0)
}

impl Snapshot {
    /// The members that aren't caller-only nodes.
    pub fn servers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.info.is_caller())
    }

    /// Returns whether any member that can host partitions has registered this kind.
    pub fn runs(&self, kind: PartitionKind<'_>) -> bool {
        holders(&self.members).any(|node| node.runs(kind))
    }

    /// Returns whether a member gets no replicas of the user partitions, because it has no kind that could
    /// run in them.
    pub fn leaves_out(&self, member: &Member) -> bool {
        let index = self.member_index(member.name().as_str());
        member.info.runs_nothing()
            && !holders(&self.members).all(NodeInfo::runs_nothing)
            && !self.users().assignments.iter().any(|assignment| {
                assignment.is_in_sync(member.name())
                    || assignment.copies.iter().any(|at| Some(*at as usize) == index)
            })
    }

    /// Describes the calls that fail because a member hasn't registered a kind. Returns `None` if other
    /// members serve all of those calls.
    pub fn calls_failing_without(&self, member: &Member, kind: PartitionKind<'_>) -> Option<String> {
        let users = self.users();
        let primaries = users.assignments.iter().filter_map(|assignment| self.primary(assignment));
        let led = primaries.filter(|primary| primary.id() == member.id()).count();
        if led > 0 {
            return Some(format!("its calls fail in {led} of {} partitions", users.assignments.len()));
        }
        if self.leaves_out(member) {
            return None;
        }
        match kind {
            PartitionKind::Worker(WORKER_KIND) | PartitionKind::Entity(_) => None,
            PartitionKind::Worker(_) => {
                let mut hosts = holders(&self.members).filter(|node| node.runs(kind));
                let may_be_strong = hosts.all(|node| node.shows(Mark::StrongKind));
                (may_be_strong && users.spec.mode != Mode::Strong)
                    .then(|| "all its calls fail if its own mode is `strong`".to_owned())
            }
        }
    }
}
