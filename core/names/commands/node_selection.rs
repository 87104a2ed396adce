//! Selection of a node for a child.
//!
//! ```text
//!  failed on a node, and may stay ─▶ that node
//!  otherwise its placement ─┬▶ a node
//!                           ├▶ no node ─▶ first start: refused after `choose_within`; a later start waits
//!                           └▶ a fault ─▶ first start: refused immediately; a later start uses the placement by name
//! ```

use super::{Effect, MemberFacts, StartCommands, Task};
use crate::ids::{Kind, NodeBoot};
use crate::names::claim::{Child, Reason};
use crate::names::directory::{Change, Directory};
use crate::names::name::Name;
use crate::names::placement::{Candidate, PlacementRequest, PlacementStrategy};
use crate::names::placement_registry::PlacementError;
use crate::time::Moment;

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

/// Returns the members that accept children of a kind. Those of weight 0 do so only if no other member has the kind, so that
/// a restart of the other nodes leaves no children on a witness.
pub fn possible_hosts<'a>(
    members: &'a [MemberFacts],
    kind: &'a Kind,
) -> impl Iterator<Item = &'a MemberFacts> {
    let with_kind = members.iter().filter(move |member| member.kinds.binary_search(kind).is_ok());
    let is_pinned = with_kind.clone().all(|member| member.weight == 0);
    with_kind.filter(move |member| member.accepts_children && (member.weight > 0 || is_pinned))
}

impl StartCommands {
    /// The change to log for a child that waits for a node, or the time of the next attempt.
    pub(super) fn place_child(
        &self,
        now: Moment,
        directory: &Directory,
        name: &Name,
        task: Task,
        effects: &mut Vec<Effect>,
    ) -> Result<Change, Moment> {
        let Some((number, child)) =
            directory.get(name).and_then(|claim| Some((claim.number, claim.child()?)))
        else {
            return Err(Moment::MAX);
        };

        let assigned = |node| Change::Assigned { name: name.clone(), number, node };
        let refused = |why: String| {
            let reason = Reason::StartFailed(why);
            Change::Released { name: name.clone(), number, reason }
        };

        let is_first = self.is_first_start(name, child);
        match self.pick_node(directory, name, child, &child.spec.placing) {
            Selection::Node(node) => Ok(assigned(node)),
            // The caller still waits for the first start. It receives the error, and the name becomes free.
            Selection::PlacementFailed(fault) if is_first => Ok(refused(fault.to_string())),
            Selection::PlacementFailed(fault) => {
                let selection = self.pick_node(directory, name, child, &PlacementStrategy::Uniform);
                let Selection::Node(node) = selection else { return Err(Moment::MAX) };
                effects.push(Effect::DefaultPlacementUsed { name: name.clone(), why: fault });
                Ok(assigned(node))
            }
            Selection::NoNode(why) if is_first && now >= task.since + self.config.choose_within => {
                Ok(refused(format!("no node was selected: {why}")))
            }
            Selection::NoNode(_) if is_first => Err(task.since + self.config.choose_within),
            // A user's placement may depend on more than the members, so it is asked again after a while.
            Selection::NoNode(_) if matches!(child.spec.placing, PlacementStrategy::Own(_)) => {
                Err(now + self.config.choose_within)
            }
            // The next attempt follows when a member joins that can run the child.
            Selection::NoNode(_) => Err(Moment::MAX),
        }
    }

    /// Selects a node for a child that has to move, if one is available. Uses the placement by name if the child's own
    /// placement fails.
    pub(super) fn pick_with_fallback(
        &self,
        directory: &Directory,
        name: &Name,
    ) -> (Option<NodeBoot>, Vec<Effect>) {
        let Some(child) = directory.get(name).and_then(|claim| claim.child()) else {
            return (None, Vec::new());
        };

        match self.pick_node(directory, name, child, &child.spec.placing) {
            Selection::Node(node) => (Some(node), Vec::new()),
            Selection::NoNode(_) => (None, Vec::new()),
            Selection::PlacementFailed(why) => {
                match self.pick_node(directory, name, child, &PlacementStrategy::Uniform) {
                    Selection::Node(node) => {
                        (Some(node), vec![Effect::DefaultPlacementUsed { name: name.clone(), why }])
                    }
                    Selection::NoNode(_) | Selection::PlacementFailed(_) => (None, Vec::new()),
                }
            }
        }
    }

    /// Returns why no node is selected for a child.
    pub(super) fn why_unplaced(&self, directory: &Directory, name: &Name, child: &Child) -> Option<String> {
        match self.pick_node(directory, name, child, &child.spec.placing) {
            Selection::Node(_) => None,
            Selection::NoNode(why) => Some(why),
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
        let is_fit = |member: &&MemberFacts| {
            self.serves(&member.node) && history.is_none_or(|it| !it.unfit_nodes.contains(&member.node))
        };
        let all: Vec<Candidate<'_>> = (possible_hosts(&self.members, kind).filter(is_fit))
            .map(|member| Candidate {
                node: &member.node,
                weight: member.weight.max(1),
                children: directory.count_on(&member.node),
            })
            .collect();
        if all.is_empty() {
            return Selection::NoNode(format!(
                "no member with a factory for {kind} accepts children at present"
            ));
        }

        let Some(history) = history else { return self.ask_placement(directory, name, placing, &all) };
        if let Some(node) = history.stays_on(self.config.local_restarts)
            && all.iter().any(|it| it.node == node)
        {
            return Selection::Node(node.clone());
        }

        let mut preferred = all.clone();
        for node in history.avoided_nodes() {
            if preferred.len() > 1 {
                preferred.retain(|it| it.node != node);
            }
        }
        match self.ask_placement(directory, name, placing, &preferred) {
            // A user's placement may accept only a node on which the child has failed.
            Selection::NoNode(_) if preferred.len() < all.len() => {
                self.ask_placement(directory, name, placing, &all)
            }
            selection => selection,
        }
    }

    fn ask_placement(
        &self,
        directory: &Directory,
        name: &Name,
        placing: &PlacementStrategy,
        candidates: &[Candidate<'_>],
    ) -> Selection {
        let there = self.members.iter().filter(|member| member.serves).count();
        let number = directory.get(name).map_or(0, |claim| claim.number.0);
        let members = self.members.len();
        let request = PlacementRequest { name, number, candidates, there, members };

        match self.placements.pick(placing, &request) {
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

    /// True if the node may receive commands. A returning node receives none while the log still has to record its
    /// removal, which frees its names.
    pub(super) fn serves(&self, node: &NodeBoot) -> bool {
        self.is_member(node) && !self.removing.contains(node)
    }

    pub(super) fn is_member(&self, node: &NodeBoot) -> bool {
        let at = self.members.binary_search_by(|member| member.node.node.cmp(&node.node));
        at.is_ok_and(|at| self.members[at].node == *node && self.members[at].serves)
    }
}
