//! What the cluster needs of its nodes. Each need has the form "so many of these nodes", so one rule evaluates all of
//! them.

mod exit;

use std::sync::Arc;

pub use self::exit::Exit;
use super::facts::Facts;
use super::report::{Consequence, ConsequenceKind, StopCheck, Tolerance};
use crate::SortedMap;
use crate::cluster::deploys::programs::{PartitionKind, Programs};
use crate::cluster::health::zones;
use crate::cluster::membership::member::{Member, NodeInfo, child_kinds_of};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{GroupId, NodeName, PartitionId};
use crate::table::entities::WORKER_KIND;

/// Number of partitions, kinds or labels that a message names.
const NAMED_MAX: usize = 4;

/// All that a cluster needs to serve everything.
#[derive(Clone, Debug)]
pub struct Needs {
    snapshot: Arc<Snapshot>,
    needs: Vec<Need>,
}

#[derive(Clone, Debug)]
struct Need {
    subject: NeedTarget,
    /// The present members that can meet the need, as indices into the snapshot's members.
    nodes: Vec<usize>,
    /// Number of them that must remain.
    least: usize,
    /// True if the cluster continues automatically after a pause, even with fewer of these members.
    has_takeover: bool,
}

#[derive(Clone, Debug)]
enum NeedTarget {
    AnyNode,
    Majority { voters: usize },
    Partition { id: PartitionId, seal_quorum: usize, primary: Option<usize> },
    Kind(String),
    Label(String),
    Relay { between: [usize; 2] },
}

impl Needs {
    /// Derives the needs from what a voter knows.
    pub fn of(facts: &Facts) -> Self {
        let snapshot = &facts.snapshot;
        let is_present: Vec<bool> = snapshot.members.iter().map(|member| facts.is_present(member)).collect();
        let mut needs = Self { snapshot: Arc::clone(snapshot), needs: Vec::new() };

        needs.add_one_of(NeedTarget::AnyNode, &is_present, &|node| node.weight > 0);
        needs.add_majority(facts, &is_present);
        needs.add_partitions(facts, &is_present);
        needs.add_kinds_and_labels(&is_present);
        needs.add_relays(facts, &is_present);
        needs
    }

    /// Returns what stops and what is lost if these nodes fail.
    pub fn without(&self, nodes: &[NodeName]) -> StopCheck {
        let ends: Vec<bool> = self.snapshot.members.iter().map(|it| nodes.contains(it.name())).collect();

        let mut unmet: SortedMap<ConsequenceKind, Vec<&Need>> = SortedMap::new();
        for need in &self.needs {
            if let Some(kind) = need.consequence(&ends) {
                unmet.entry(kind).or_default().push(need);
            }
        }

        let consequences = unmet.iter().map(|(code, needs)| Consequence {
            code: *code,
            count: if *code == ConsequenceKind::Takeover { 1 } else { needs.len() },
            message: self.describe(*code, needs, &ends),
        });
        let mut nodes = nodes.to_vec();
        nodes.sort();
        nodes.dedup();

        let ok = unmet.keys().all(|kind| *kind == ConsequenceKind::Takeover);
        StopCheck { ok, nodes, consequences: consequences.collect() }
    }

    /// Returns how many nodes and zones may fail.
    pub fn tolerance(&self) -> Tolerance {
        self.tolerance_of(|_| true)
    }

    /// As [`Self::tolerance`], for votes and replicas only. The cluster places these, and the operator is responsible
    /// for the rest.
    pub(super) fn tolerance_of_quorums(&self) -> Tolerance {
        self.tolerance_of(|subject| {
            !matches!(subject, NeedTarget::Kind(_) | NeedTarget::Label(_) | NeedTarget::Relay { .. })
        })
    }

    /// Describes the first need that tolerates fewer failures than `wanted`.
    pub(super) fn limit(&self, wanted: Tolerance) -> Option<String> {
        let mut needs = self.needs.iter().filter(|need| !need.has_takeover);
        let need = needs.find(|need| self.tolerance_of_need(need).is_below(wanted))?;

        let nodes: Vec<String> = need.nodes.iter().map(|at| place(&self.snapshot.members[*at])).collect();
        let nodes = if nodes.is_empty() { "none is left".to_owned() } else { nodes.join(", ") };
        Some(format!("{} needs {} of these nodes: {nodes}", self.name(need), need.least))
    }

    fn tolerance_of(&self, counts: fn(&NeedTarget) -> bool) -> Tolerance {
        let needs = self.needs.iter().filter(|need| !need.has_takeover && counts(&need.subject));
        needs.map(|need| self.tolerance_of_need(need)).fold(Tolerance::MAX, Tolerance::min)
    }

    fn tolerance_of_need(&self, need: &Need) -> Tolerance {
        let zones = need.nodes.iter().map(|at| self.snapshot.members[*at].info.zone.as_ref());
        Tolerance {
            nodes: need.nodes.len().saturating_sub(need.least),
            zones: zones::spare(zones, need.least),
        }
    }

    fn add_majority(&mut self, facts: &Facts, is_present: &[bool]) {
        let active = facts.voters.values().filter(|name| facts.active_voters.contains(*name));
        let nodes = active.filter_map(|name| self.snapshot.member_index(name.as_str()));
        let voters = facts.voters.len();

        self.needs.push(Need {
            subject: NeedTarget::Majority { voters },
            nodes: nodes.filter(|at| is_present[*at]).collect(),
            least: voters / 2 + 1,
            has_takeover: facts.survives_minority(),
        });
    }

    /// A partition that has never opened has no data, and needs only some node.
    fn add_partitions(&mut self, facts: &Facts, is_present: &[bool]) {
        let snapshot = &*facts.snapshot;
        for group in snapshot.groups.iter().filter(|group| group.spec.replicated) {
            let floor = facts.floor.in_group(snapshot, group.id);
            let has_takeover = group.id == GroupId::Names && facts.reopens_directories();

            for (index, assignment) in (0..).zip(&group.assignments).filter(|(_, it)| !it.members.is_empty())
            {
                let id = PartitionId { group: group.id, index };
                let record = assignment.record();
                let primary = assignment.copies.first().map(|at| *at as usize);

                let counted = record.members.iter().filter_map(|it| snapshot.member_index(it.node.as_str()));
                let nodes =
                    counted.filter(|at| is_present[*at] && facts.has_data(&snapshot.members[*at], id));
                self.needs.push(Need {
                    subject: NeedTarget::Partition { id, seal_quorum: record.seal_quorum(), primary },
                    nodes: nodes.collect(),
                    least: record.lowest_write_quorum(floor),
                    has_takeover,
                });
            }
        }
    }

    fn add_kinds_and_labels(&mut self, is_present: &[bool]) {
        let snapshot = Arc::clone(&self.snapshot);
        for kind in Programs::of(&snapshot.members).kinds() {
            let (PartitionKind::Worker(name) | PartitionKind::Entity(name)) = kind;
            if name != WORKER_KIND {
                self.add_one_of(NeedTarget::Kind(name.to_owned()), is_present, &|it| {
                    it.weight > 0 && it.runs(kind)
                });
            }
        }

        let mut children: Vec<&str> = snapshot.servers().flat_map(|it| child_kinds_of(&it.info)).collect();
        children.sort_unstable();
        children.dedup();
        for kind in children {
            self.add_one_of(NeedTarget::Kind(kind.to_owned()), is_present, &|it| {
                child_kinds_of(it).any(|own| own == kind)
            });
        }

        let mut labels: Vec<String> = snapshot.servers().flat_map(|it| it.info.labels().0).collect();
        labels.sort();
        labels.dedup();
        for label in labels {
            self.add_one_of(NeedTarget::Label(label.clone()), is_present, &|it| it.labels().contains(&label));
        }
    }

    /// Two nodes without a direct link need a third node that reaches both, because a message passes through at most
    /// one relay.
    fn add_relays(&mut self, facts: &Facts, is_present: &[bool]) {
        for [one, other] in &facts.broken_links {
            let index_of = |name: &NodeName| self.snapshot.member_index(name.as_str());
            let Some(between) = index_of(one).zip(index_of(other)) else { continue };

            self.add_one_of(NeedTarget::Relay { between: between.into() }, is_present, &|it| {
                facts.are_linked(it.name(), one) && facts.are_linked(it.name(), other)
            });
        }
    }

    /// Adds the need of one node that `fits`.
    fn add_one_of(&mut self, subject: NeedTarget, is_present: &[bool], fits: &dyn Fn(&NodeInfo) -> bool) {
        let members = &self.snapshot.members;
        let nodes = (0..members.len()).filter(|at| is_present[*at] && fits(&members[*at].info)).collect();
        self.needs.push(Need { subject, nodes, least: 1, has_takeover: false });
    }

    fn name(&self, need: &Need) -> String {
        match &need.subject {
            NeedTarget::AnyNode => "the cluster".to_owned(),
            NeedTarget::Majority { voters: 1 } => "the majority of 1 voter".to_owned(),
            NeedTarget::Majority { voters } => format!("the majority of {voters} voters"),
            NeedTarget::Partition { id, .. } => self.snapshot.name_of(*id),
            NeedTarget::Kind(kind) => format!("the kind {kind}"),
            NeedTarget::Label(label) => format!("the label {label}"),
            NeedTarget::Relay { between } => {
                let [one, other] = between.map(|at| self.snapshot.members[at].name());
                format!("the cut link between {one} and {other}")
            }
        }
    }

    fn describe(&self, kind: ConsequenceKind, needs: &[&Need], ends: &[bool]) -> String {
        let names: Vec<String> = needs.iter().take(NAMED_MAX).map(|need| self.name(need)).collect();
        let names = match needs.len().saturating_sub(NAMED_MAX) {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        };

        match kind {
            ConsequenceKind::NoNode => "no node that can host partitions would be left".to_owned(),
            ConsequenceKind::NoMajority => format!(
                "the cluster would serve nothing: {names} is {}, and {} would be left",
                needs[0].least,
                needs[0].remaining(ends)
            ),
            ConsequenceKind::PartitionsLost | ConsequenceKind::DirectoriesLost => {
                format!("{names} would be lost, unless nodes return with their disks")
            }
            ConsequenceKind::PartitionsStalled | ConsequenceKind::DirectoriesStalled => {
                format!("{names} would have too few replicas to accept writes")
            }
            ConsequenceKind::KindsWithoutNode | ConsequenceKind::LabelsWithoutNode => {
                format!("{names} would have no node")
            }
            ConsequenceKind::LinksWithoutRelay => {
                format!("{names} would have no relay, so those nodes could not reach each other")
            }
            ConsequenceKind::Takeover => {
                "the cluster would pause until the remaining nodes take over, and the last changes to names, children and \
                 configuration could be lost"
                    .to_owned()
            }
        }
    }
}

impl Need {
    fn remaining(&self, ends: &[bool]) -> usize {
        self.nodes.iter().filter(|at| !ends[**at]).count()
    }

    /// `ends` is true for each member that fails. Returns `None` if the need is still met.
    fn consequence(&self, ends: &[bool]) -> Option<ConsequenceKind> {
        let remaining = self.remaining(ends);
        if remaining >= self.least {
            return None;
        }
        if matches!(self.subject, NeedTarget::Relay { between } if between.iter().any(|at| ends[*at])) {
            return None;
        }
        if self.has_takeover {
            return Some(ConsequenceKind::Takeover);
        }

        Some(match self.subject {
            NeedTarget::AnyNode => ConsequenceKind::NoNode,
            NeedTarget::Majority { .. } => ConsequenceKind::NoMajority,
            NeedTarget::Kind(_) => ConsequenceKind::KindsWithoutNode,
            NeedTarget::Label(_) => ConsequenceKind::LabelsWithoutNode,
            NeedTarget::Relay { .. } => ConsequenceKind::LinksWithoutRelay,
            NeedTarget::Partition { id, seal_quorum, primary } => {
                // A primary that stays has all writes. A new one must seal S replicas (R2).
                let keeps_primary = primary.is_some_and(|at| self.nodes.contains(&at) && !ends[at]);
                match (id.group, keeps_primary || remaining >= seal_quorum) {
                    (GroupId::Users, true) => ConsequenceKind::PartitionsStalled,
                    (GroupId::Users, false) => ConsequenceKind::PartitionsLost,
                    (GroupId::Names, true) => ConsequenceKind::DirectoriesStalled,
                    (GroupId::Names, false) => ConsequenceKind::DirectoriesLost,
                }
            }
        })
    }
}

/// A member's name with its zone.
fn place(member: &Member) -> String {
    match &member.info.zone {
        Some(zone) => format!("{} ({zone})", member.name()),
        None => member.name().to_string(),
    }
}
