//! Selection of a node for a child.
//!
//! ```text
//!  a mover has named a node ─▶ that node
//!  failed on a node, and may stay ─▶ that node
//!  no node has its required labels ─▶ it waits
//!  otherwise its placement ─┬▶ a node
//!                           ├▶ no node ─▶ first start: refused after `choose_within`; a later start waits
//!                           └▶ a fault ─▶ first start: refused immediately; a later start uses the placement by name
//! ```

use std::sync::Arc;

use super::{Action, MemberFacts, StartCommands, Task};
use crate::ids::{Kind, NodeBoot};
use crate::names::children::placement::{Candidate, PlacementRequest, PlacementStrategy};
use crate::names::children::placement_registry::{PlacementError, PlacementRegistry};
use crate::names::children::shards;
use crate::names::children::specification::Specification;
use crate::names::name::Name;
use crate::names::registry::claim::{Child, ChildStatus, Reason};
use crate::names::registry::directory::{Change, Directory};
use crate::time::MonotonicTime;

/// Result of the selection.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Selection {
    /// This node.
    Node(NodeBoot),
    /// No node can run the child at present, for this reason.
    NoNode(String),
    /// The user's own placement failed.
    PlacementFailed(PlacementError),
}

/// Returns the members that accept a child: they have its kind and its required labels. Those of weight 0 do so only if no
/// other member has both, so that a restart of the other nodes leaves no children on a witness.
pub fn allowed_hosts<'a>(members: &'a [MemberFacts], spec: &Specification) -> Vec<&'a MemberFacts> {
    let needs = spec.needs();
    let mut hosts: Vec<_> =
        members.iter().filter(|member| member.has_kind(&spec.kind) && needs.allows(&member.traits)).collect();
    let is_pinned = hosts.iter().all(|member| member.weight == 0);
    hosts.retain(|member| member.accepts_children && (member.weight > 0 || is_pinned));
    hosts
}

/// Returns those of the [`allowed_hosts`] that meet most of the child's preferences.
pub fn fitting_hosts<'a>(members: &'a [MemberFacts], spec: &Specification) -> Vec<&'a MemberFacts> {
    let mut hosts = allowed_hosts(members, spec);
    keep_preferred(&mut hosts, spec);
    hosts
}

/// Returns a human-readable description of the node that a child waits for, if it requires labels and no member accepts
/// it.
pub fn missing_labels(members: &[MemberFacts], spec: &Specification) -> Option<String> {
    let required = &spec.needs().requires;
    if required.is_empty() || !allowed_hosts(members, spec).is_empty() {
        return None;
    }
    let noun = if required.len() == 1 { "label" } else { "labels" };
    Some(format!(
        "no member with the {noun} {} and a factory for {} accepts children at present",
        required.join(", "),
        spec.kind
    ))
}

fn keep_preferred(hosts: &mut Vec<&MemberFacts>, spec: &Specification) {
    let needs = spec.needs();
    let best = hosts.iter().map(|host| needs.score(&host.traits)).max();
    hosts.retain(|host| Some(needs.score(&host.traits)) == best);
}

impl MemberFacts {
    fn has_kind(&self, kind: &Kind) -> bool {
        self.kinds.binary_search(kind).is_ok()
    }
}

/// Returns whether a placement may look at the number of children on each node.
const fn counts_children(placing: &PlacementStrategy) -> bool {
    matches!(placing, PlacementStrategy::LeastLoaded | PlacementStrategy::Own(_))
}

/// The members and the placements from which a directory's primary selects nodes.
#[derive(Clone, Debug)]
pub struct NodeChooser {
    pub(super) members: Vec<MemberFacts>,
    pub(super) placements: PlacementRegistry,
}

impl NodeChooser {
    /// Returns the change that assigns a child which was just added, so that both share one log entry. `None` leaves the
    /// child to [`StartCommands`], which handles all that can make a first start wait or fail.
    ///
    /// The directory may have uncommitted changes, and gets an index if the placement counts children.
    pub fn assign_added(&self, directory: &mut Directory, name: &Name) -> Option<Change> {
        let claim = directory.get(name)?;
        let child =
            claim.child().filter(|child| child.status == ChildStatus::Waiting && child.restarts == 0)?;
        let is_in_set = shards::is_guard(&child.spec) || shards::set_of(name).is_some();
        if is_in_set || directory.tree_record(name).is_some_and(|it| it.phase.delays_start()) {
            return None;
        }

        let claim_number = claim.number;
        let spec = Arc::clone(&child.spec);
        if counts_children(spec.strategy()) {
            directory.ensure_index();
        }
        let mut hosts = allowed_hosts(&self.members, &spec);
        hosts.retain(|member| member.serves);
        keep_preferred(&mut hosts, &spec);
        if hosts.is_empty() {
            return None;
        }

        let Selection::Node(node) = self.ask(directory, name, spec.strategy(), &hosts) else { return None };
        Some(Change::Assigned { name: name.clone(), claim_number, node })
    }

    fn ask(
        &self,
        directory: &Directory,
        name: &Name,
        placing: &PlacementStrategy,
        hosts: &[&MemberFacts],
    ) -> Selection {
        let traits: Vec<_> = hosts.iter().map(|member| &member.traits).collect();
        let candidates: Vec<Candidate<'_>> = (hosts.iter())
            .map(|member| Candidate {
                node: &member.node,
                weight: member.weight.max(1),
                children: if counts_children(placing) { directory.count_on(&member.node) } else { 0 },
            })
            .collect();

        let there = self.members.iter().filter(|member| member.serves).count();
        let number = directory.get(name).map_or(0, |claim| claim.number.0);
        let members = self.members.len();
        let request = PlacementRequest { name, number, candidates: &candidates, there, members };

        match self.placements.pick(placing, &request, &traits) {
            Ok(Some(at)) => match candidates.get(at) {
                Some(candidate) => Selection::Node(candidate.node.clone()),
                None => Selection::NoNode(format!("placement {placing} returned no present node")),
            },
            Ok(None) => {
                let count = candidates.len();
                Selection::NoNode(format!(
                    "placement {placing} selected none of {count} candidates, with {there} of {members} members present"
                ))
            }
            Err(fault) => Selection::PlacementFailed(fault),
        }
    }
}

impl StartCommands {
    /// Returns the members and placements that this state machine uses at present.
    pub const fn chooser(&self) -> &Arc<NodeChooser> {
        &self.chooser
    }

    /// The change to log for a child that waits for a node, or the time of the next attempt.
    pub(super) fn place_child(
        &self,
        now: MonotonicTime,
        directory: &Directory,
        name: &Name,
        task: Task,
        actions: &mut Vec<Action>,
    ) -> Result<Change, MonotonicTime> {
        let Some((claim_number, child)) =
            directory.get(name).and_then(|claim| Some((claim.number, claim.child()?)))
        else {
            return Err(MonotonicTime::MAX);
        };

        let assigned = |node| Change::Assigned { name: name.clone(), claim_number, node };
        let rejected = |cause: String| {
            let reason = Reason::StartFailed(cause);
            Change::Released { name: name.clone(), claim_number, reason }
        };

        let is_first = self.is_first_start(name, child);
        match self.pick_node(directory, name, child, child.spec.strategy()) {
            Selection::Node(node) => Ok(assigned(node)),
            // The caller still waits for the first start. It receives the error, and the name becomes free.
            Selection::PlacementFailed(fault) if is_first => Ok(rejected(fault.to_string())),
            Selection::PlacementFailed(fault) => {
                let selection = self.pick_node(directory, name, child, &PlacementStrategy::Uniform);
                let Selection::Node(node) = selection else { return Err(MonotonicTime::MAX) };
                actions.push(Action::DefaultPlacementUsed { name: name.clone(), reason: fault });
                Ok(assigned(node))
            }
            // A node with the labels may join at any time, so even a first start waits.
            Selection::NoNode(_) if missing_labels(&self.chooser.members, &child.spec).is_some() => {
                Err(MonotonicTime::MAX)
            }
            Selection::NoNode(cause) if is_first && now >= task.since + self.config.choose_within => {
                Ok(rejected(format!("no node was selected: {cause}")))
            }
            Selection::NoNode(_) if is_first => Err(task.since + self.config.choose_within),
            // A user's placement may depend on more than the members, so it is asked again after a while.
            Selection::NoNode(_) if matches!(child.spec.strategy(), PlacementStrategy::Own(_)) => {
                Err(now + self.config.choose_within)
            }
            // The next attempt follows when a member joins that can run the child.
            Selection::NoNode(_) => Err(MonotonicTime::MAX),
        }
    }

    /// Selects a node for a child that has to move, if one is available. Uses the placement by name if the child's own
    /// placement fails.
    pub(super) fn pick_with_fallback(
        &self,
        directory: &Directory,
        name: &Name,
    ) -> (Option<NodeBoot>, Vec<Action>) {
        let Some(child) = directory.get(name).and_then(|claim| claim.child()) else {
            return (None, Vec::new());
        };

        match self.pick_node(directory, name, child, child.spec.strategy()) {
            Selection::Node(node) => (Some(node), Vec::new()),
            Selection::NoNode(_) => (None, Vec::new()),
            Selection::PlacementFailed(reason) => {
                match self.pick_node(directory, name, child, &PlacementStrategy::Uniform) {
                    Selection::Node(node) => {
                        (Some(node), vec![Action::DefaultPlacementUsed { name: name.clone(), reason }])
                    }
                    Selection::NoNode(_) | Selection::PlacementFailed(_) => (None, Vec::new()),
                }
            }
        }
    }

    /// Returns why no node is selected for a child.
    pub(super) fn reason_unplaced(
        &self,
        directory: &Directory,
        name: &Name,
        child: &Child,
    ) -> Option<String> {
        match self.pick_node(directory, name, child, child.spec.strategy()) {
            Selection::Node(_) => None,
            Selection::NoNode(reason) => Some(reason),
            Selection::PlacementFailed(fault) => Some(fault.to_string()),
        }
    }

    /// Selects a node for a child. After the first failures this is the node on which it failed.
    fn pick_node(
        &self,
        directory: &Directory,
        name: &Name,
        child: &Child,
        placing: &PlacementStrategy,
    ) -> Selection {
        let history = self.histories.get(name);
        let kind = &child.spec.kind;
        let mut all = allowed_hosts(&self.chooser.members, &child.spec);
        all.retain(|member| {
            self.serves(&member.node) && history.is_none_or(|it| !it.unfit_nodes.contains(&member.node))
        });
        if all.is_empty() {
            return Selection::NoNode(format!(
                "no member with a factory for {kind} accepts children at present"
            ));
        }

        if let Some(target) = self.targets.get(name)
            && let Some(host) = all.iter().find(|it| it.node == *target)
        {
            return self.chooser.ask(directory, name, placing, &[*host]);
        }
        if let Some(node) = history.and_then(|it| it.stays_on(self.config.local_restarts))
            && all.iter().any(|it| it.node == *node)
        {
            return Selection::Node(node.clone());
        }

        // Failures count first, so that a child does not keep failing on the only node that it prefers.
        let mut preferred = all.clone();
        for node in history.into_iter().flat_map(|it| it.avoided_nodes()) {
            if preferred.len() > 1 {
                preferred.retain(|it| it.node != *node);
            }
        }
        keep_preferred(&mut preferred, &child.spec);

        match self.chooser.ask(directory, name, placing, &preferred) {
            // A user's placement may accept only a node on which the child has failed, or which it does not prefer.
            Selection::NoNode(_) if preferred.len() < all.len() => {
                self.chooser.ask(directory, name, placing, &all)
            }
            selection => selection,
        }
    }

    /// True if this member is missing a label that the child requires.
    pub(super) fn lacks_labels(&self, node: &NodeBoot, spec: &Specification) -> bool {
        let needs = spec.needs();
        !needs.requires.is_empty()
            && self.serves(node)
            && self.chooser.members.iter().any(|member| member.node == *node && !needs.allows(&member.traits))
    }

    /// True if the node may receive commands. A returning node receives none while the log still has to record its
    /// removal, which frees its names.
    pub(super) fn serves(&self, node: &NodeBoot) -> bool {
        self.is_member(node) && !self.removing.contains(node)
    }

    pub(super) fn is_member(&self, node: &NodeBoot) -> bool {
        let at = self.chooser.members.binary_search_by(|member| member.node.node.cmp(&node.node));
        at.is_ok_and(|at| self.chooser.members[at].node == *node && self.chooser.members[at].serves)
    }
}
