//! One node's view of its cluster: the newest snapshot that it knows, restricted to what the node can confirm.
//!
//! ```text
//!  lease, time ─▶ LeaseWatch ─┐
//!  sessions ──────────────────┴─▶ Connectivity ─┐
//!  newest snapshot, lost partitions ────────────┴─▶ LocalView ─▶ HTTP, metrics, health, events, Rust API
//! ```
//!
//! A node that is isolated from the majority of the voters receives no newer snapshot, so its snapshot may list dead
//! nodes as up. Such a node confirms nothing about other nodes: no partition counts as served, and a member without a
//! session counts as unreachable. A node that holds a lease shows the committed snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::membership::member::{Member, Status};
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::{ClusterId, Epoch, NodeBoot, NodeName, PartitionId};
use crate::time::MonotonicTime;
use crate::wire::StableHasher;

/// Time after losing its lease at which a node counts as isolated. An election takes less time.
const ISOLATED_AFTER: Duration = Duration::from_millis(500);
/// Replaces `ISOLATED_AFTER` for a node that has not had a lease in its cluster yet, because the first lease takes
/// longer.
const NEVER_LEASED_AFTER: Duration = Duration::from_secs(2);

static NO_BOOTS: BTreeSet<NodeBoot> = BTreeSet::new();
static NO_LOSSES: BTreeMap<PartitionId, Epoch> = BTreeMap::new();

/// Decides when a node without a lease counts as isolated.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseWatch {
    cluster: Option<ClusterId>,
    had_lease: bool,
    unleased_since: Option<MonotonicTime>,
}

impl LeaseWatch {
    /// Runs one check, and returns whether the node is isolated. `cluster` is the cluster of its newest snapshot. A
    /// node without a snapshot never counts as isolated.
    pub fn check(&mut self, now: MonotonicTime, cluster: Option<ClusterId>, leased: bool) -> bool {
        if cluster != self.cluster || cluster.is_none() {
            *self = Self { cluster, ..Self::default() };
        }

        if leased {
            self.had_lease = true;
            self.unleased_since = None;
            return false;
        }

        let since = *self.unleased_since.get_or_insert(now);
        let limit = if self.had_lease { ISOLATED_AFTER } else { NEVER_LEASED_AFTER };
        cluster.is_some() && now.since(since) >= limit
    }
}

/// The nodes that one node reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connectivity {
    /// True if the node is isolated from the majority of the voters; see [`LeaseWatch`].
    pub cut_off: bool,
    /// The boots that it has a session with, and its own.
    pub reached: BTreeSet<NodeBoot>,
}

impl Connectivity {
    /// Returns the node's view of a snapshot with these lost partitions.
    pub const fn view<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        lost: &'a BTreeMap<PartitionId, Epoch>,
    ) -> LocalView<'a> {
        LocalView::new(snapshot, self.cut_off, &self.reached, lost)
    }
}

/// One snapshot, restricted to what one node can confirm at one moment.
#[derive(Clone, Copy, Debug)]
pub struct LocalView<'a> {
    snapshot: &'a Snapshot,
    cut_off: bool,
    reached: &'a BTreeSet<NodeBoot>,
    lost: &'a BTreeMap<PartitionId, Epoch>,
}

impl<'a> From<&'a Snapshot> for LocalView<'a> {
    /// The committed snapshot, without restrictions.
    fn from(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, cut_off: false, reached: &NO_BOOTS, lost: &NO_LOSSES }
    }
}

impl<'a> LocalView<'a> {
    /// Creates the view of a node. `reached` holds the boots that it reaches, its own among them, and `lost` the lost
    /// partitions.
    pub const fn new(
        snapshot: &'a Snapshot,
        cut_off: bool,
        reached: &'a BTreeSet<NodeBoot>,
        lost: &'a BTreeMap<PartitionId, Epoch>,
    ) -> Self {
        Self { snapshot, cut_off, reached, lost }
    }

    /// The committed snapshot.
    pub const fn snapshot(&self) -> &'a Snapshot {
        self.snapshot
    }

    /// Returns whether the node is isolated from the majority of the voters.
    pub const fn is_isolated(&self) -> bool {
        self.cut_off
    }

    /// Returns whether a member may serve according to the snapshot, but this node is isolated and can't reach it.
    pub fn is_unreachable(&self, id: &NodeBoot, status: Status) -> bool {
        self.cut_off && status.may_serve() && !self.reached.contains(id)
    }

    /// Returns whether a member is present, as far as the node can tell.
    pub fn is_present(&self, member: &Member) -> bool {
        member.status.may_serve() && !self.is_unreachable(member.id(), member.status)
    }

    /// State of a member, for people and programs: `up`, `silent`, `leaving`, `away`, `lost`, `unreachable` or `restarted`.
    pub fn state_of(&self, id: &NodeBoot, status: Status) -> &'static str {
        let is_unreachable = self.is_unreachable(id, status);
        if (is_unreachable || status == Status::Lost) && self.has_restarted(id) {
            "restarted"
        } else if is_unreachable {
            "unreachable"
        } else if self.snapshot.member(id.node.as_str()).is_some_and(|it| self.snapshot.is_silent(it)) {
            "silent"
        } else {
            status.name()
        }
    }

    /// Returns whether the node reaches a newer boot of a member, and no longer the member's own.
    pub fn has_restarted(&self, id: &NodeBoot) -> bool {
        self.reached.range(id..).next().is_some_and(|next| next.node == id.node && next != id)
    }

    /// The member that is primary of an assignment. Always `None` on an isolated node, because it cannot know.
    pub fn primary(&self, assignment: &Assignment) -> Option<&'a Member> {
        if self.cut_off { None } else { self.snapshot.primary(assignment) }
    }

    /// The members that hold the other replicas of an assignment, without its [`primary`](Self::primary), in order.
    pub fn replicas(&self, assignment: &'a Assignment) -> impl Iterator<Item = &'a Member> + use<'a> {
        let snapshot = self.snapshot;
        let others = assignment.copies.iter().skip(usize::from(self.primary(assignment).is_some()));
        others.map(move |at| &snapshot.members[*at as usize])
    }

    /// Returns whether a partition is lost: too few of its replicas are left to determine what was written.
    pub fn is_lost(&self, partition: PartitionId, assignment: &Assignment) -> bool {
        self.lost.get(&partition) == Some(&assignment.epoch)
    }

    /// The member that serves a partition, if anybody does: its primary, unless the partition is lost.
    pub fn served_by(&self, partition: PartitionId, assignment: &Assignment) -> Option<&'a Member> {
        let primary = self.primary(assignment)?;
        if self.is_lost(partition, assignment) { None } else { Some(primary) }
    }

    /// Returns the leader `last_known`, the last one that the node learned of. An isolated node returns it only if it
    /// reaches that leader, and never returns itself.
    pub fn leader(&self, me: &NodeName, last_known: Option<NodeName>) -> Option<NodeName> {
        let reaches =
            |leader: &NodeName| leader != me && self.reached.iter().any(|boot| boot.node == *leader);
        last_known.filter(|leader| !self.cut_off || reaches(leader))
    }

    /// Returns a number that changes with everything that the view shows. It is the snapshot's hash if the view adds
    /// nothing.
    pub fn tag(&self) -> u64 {
        let restarted = || self.snapshot.members.iter().filter(|member| self.has_restarted(member.id()));
        if !self.cut_off && self.lost.is_empty() && restarted().next().is_none() {
            return self.snapshot.hash;
        }

        let mut all = StableHasher::new();
        all.write_u64(self.snapshot.hash);
        for (partition, epoch) in self.lost {
            all.write_u64(partition.group as u64);
            all.write_u64(u64::from(partition.index));
            all.write_u64(epoch.0);
        }

        if self.cut_off {
            all.write_str("cut off");
            for member in self.snapshot.members.iter().filter(|member| !self.is_present(member)) {
                all.write_str(member.name().as_str());
            }
        }
        restarted().for_each(|member| all.write_u64(member.info.boot().0));
        all.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::member::{NodeInfo, WEIGHT_DEFAULT};
    use crate::cluster::placement::snapshot::{GroupPlan, Mode};
    use crate::ids::{Boot, ClusterName, Generation, GroupId, Revision, Term, Version};
    use crate::names;
    use crate::time::UnixMillis;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn boot(n: u64) -> NodeBoot {
        NodeBoot::new(NodeName::new(&format!("node-{n}")).unwrap(), Boot(n))
    }

    /// `node-1` to `node-3`, of which the last is away. There are four partitions: one for each node, and one without
    /// replicas.
    fn snapshot() -> Snapshot {
        let member = |n| {
            let info = NodeInfo {
                id: boot(n),
                address: "127.0.0.1:7101".into(),
                http: None,
                zone: None,
                weight: WEIGHT_DEFAULT,
                services: Vec::new(),
                protocol: 1,
            };
            Member { info, status: if n == 3 { Status::Away } else { Status::Up } }
        };
        let assignment = |copies: &[u32]| Assignment {
            epoch: Epoch(1),
            revision: Revision::ZERO,
            copies: copies.to_vec(),
            ..Assignment::default()
        };
        let spec =
            crate::cluster::placement::snapshot::GroupSpec { partitions: 4, ..names::group_spec(Mode::Sync) };
        let assignments =
            vec![assignment(&[0, 1]), assignment(&[1, 0]), assignment(&[2, 0]), assignment(&[])];
        Snapshot {
            cluster: ClusterId(7),
            name: ClusterName::new("shop").unwrap(),
            generation: Generation::ZERO,
            version: Version(1),
            steps: 0,
            term: Term(1),
            leader: boot(2).node,
            members: (1..=3).map(member).collect(),
            groups: vec![GroupPlan { id: GroupId::Users, spec, assignments }],
            computed_at: UnixMillis(0),
            hash: 0,
        }
        .sealed()
    }

    #[test]
    fn a_node_counts_as_cut_off_once_an_election_would_be_over() {
        let mut watch = LeaseWatch::default();
        let shop = Some(ClusterId(7));
        assert!(
            !watch.check(at(0), None, false) && !watch.check(at(9_000), None, false),
            "it has no cluster"
        );
        assert!(!watch.check(at(10_000), shop, false) && !watch.check(at(11_900), shop, false));
        assert!(watch.check(at(12_000), shop, false), "it should have had its first lease by now");
        assert!(!watch.check(at(12_100), shop, true));
        assert!(!watch.check(at(20_000), shop, false) && !watch.check(at(20_499), shop, false));
        assert!(!watch.check(at(20_500), shop, true), "another leader was elected");
        assert!(!watch.check(at(20_600), shop, false));
        assert!(watch.check(at(21_100), shop, false) && watch.check(at(90_000), shop, false));
        assert!(!watch.check(at(90_100), Some(ClusterId(8)), false), "it is in another cluster");
    }

    #[test]
    fn a_node_that_is_cut_off_vouches_for_nothing_that_others_do() {
        let snapshot = snapshot();
        let none = BTreeMap::new();
        let states = |view: LocalView<'_>| {
            view.snapshot().members.iter().map(|one| view.state_of(one.id(), one.status)).collect()
        };
        let served = |view: LocalView<'_>| {
            view.snapshot().partitions().filter(|(id, one)| view.served_by(*id, one).is_some()).count()
        };
        let me = boot(1).node;
        let other = boot(2).node;
        let connectivity = Connectivity { cut_off: false, reached: [boot(1)].into() };
        let leased = connectivity.view(&snapshot, &none);
        let shown: Vec<&str> = states(leased);
        assert_eq!((shown, served(leased)), (vec!["up", "up", "away"], 2), "the voters know better");
        assert_eq!(
            (leased.tag(), leased.leader(&me, Some(other.clone()))),
            (snapshot.hash, Some(other.clone()))
        );

        let connectivity = Connectivity { cut_off: true, ..connectivity.clone() };
        let alone = connectivity.view(&snapshot, &none);
        let shown: Vec<&str> = states(alone);
        assert_eq!((shown, served(alone)), (vec!["up", "unreachable", "away"], 0));
        assert_eq!(alone.replicas(&snapshot.users().assignments[0]).count(), 2, "each copy is listed once");
        assert_eq!([&me, &other].map(|one| alone.leader(&me, Some(one.clone()))), [None, None]);
        let with_one = Connectivity { cut_off: true, reached: [boot(1), boot(2)].into() };
        let with_one = with_one.view(&snapshot, &none);
        let shown: Vec<&str> = states(with_one);
        assert_eq!((shown, served(with_one)), (vec!["up", "up", "away"], 0));
        assert_eq!(with_one.leader(&me, Some(other.clone())), Some(other));
        let tags: BTreeSet<u64> = [leased, alone, with_one].iter().map(LocalView::tag).collect();
        assert_eq!(tags.len(), 3, "whoever keeps an answer learns of each change");
    }

    #[test]
    fn a_lost_partition_is_not_served_under_the_epoch_in_which_it_was_lost() {
        let snapshot = snapshot();
        let first = PartitionId::user(0);
        let connectivity = Connectivity::default();
        for (epoch, is_served) in [(Epoch(1), false), (Epoch(0), true)] {
            let lost = BTreeMap::from([(first, epoch)]);
            let view = connectivity.view(&snapshot, &lost);
            let assignment = snapshot.assignment(first).unwrap();
            assert_eq!(view.served_by(first, assignment).is_some(), is_served);
            assert!(view.primary(assignment).is_some(), "it is still the one to ask");
            assert_ne!(view.tag(), snapshot.hash);
        }
    }
}
