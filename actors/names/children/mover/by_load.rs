//! The mover's part in placement by load, and in an operator's move to a named node.

use tumen_core::cluster::placement::pins::Pins;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::load::{Balancer, LoadMove, MovableUnit, Proposal, Surroundings};
use tumen_core::names::Name;
use tumen_core::names::children::commands::fitting_hosts;
use tumen_core::names::children::pace::MoveResults;
use tumen_core::names::children::placement::PlacementStrategy;
use tumen_core::names::children::planner::{ChildFacts, Move, MoveOrder};
use tumen_core::names::children::shards;

use super::Mover;
use crate::names::children::directory_agent::member_facts;

impl Mover {
    /// Returns the pins in force.
    pub fn pins(&self) -> Pins {
        let Some(snapshot) = self.link.snapshots.newest() else { return Pins::default() };
        Pins::of(self.configuration.view().configuration(), &snapshot.members)
    }

    /// Plans the moves for the loads that a balancer has seen. No child goes to a node that is unfit for its kind.
    pub async fn propose(&self, balancer: &Balancer, snapshot: &Snapshot, moves_primaries: bool) -> Proposal {
        let mut children: Vec<_> = balancer.children().filter_map(|name| self.facts_of(name)).collect();
        if !children.is_empty() {
            // A child in a long call would decline its move, so others go in its place.
            let busy = self.busy_children().await;
            children.iter_mut().for_each(|child| child.is_pinned |= busy.contains(&child.name));
        }

        let mut members = member_facts(snapshot);
        for member in &mut members {
            let unfit = self.table.start_log().unfit_kinds(&member.node);
            member.kinds.retain(|kind| !unfit.contains(kind));
        }

        balancer.propose(&Surroundings {
            snapshot,
            members: &members,
            children: &children,
            pins: &self.pins(),
            moves_primaries,
        })
    }

    /// Carries out the children's moves of a proposal, as optional ones.
    pub async fn follow_load(&self, proposed: &[LoadMove]) -> MoveResults {
        let mut moves = Vec::new();
        for LoadMove { subject, from, to, .. } in proposed {
            if let MovableUnit::Child(name) = subject
                && let Some(child) = self.facts_of(name)
                && child.node.as_ref() == Some(from)
            {
                let order = MoveOrder { name: child.name, number: child.number, to: Some(to.clone()) };
                moves.push(Move {
                    order,
                    kind: child.spec.kind.clone(),
                    from: from.clone(),
                    is_forced: false,
                });
            }
        }
        self.carry_out(moves).await
    }

    /// Checks that a child may be pinned to a node. Returns whether it has to move there.
    ///
    /// # Errors
    /// A readable reason why the child can't be pinned there.
    pub fn check_pin(&self, snapshot: &Snapshot, name: &Name, to: &NodeBoot) -> Result<bool, &'static str> {
        let Some(ChildFacts { node: Some(node), spec, .. }) = self.facts_of(name) else {
            return Err("it does not run at present; retry when it does");
        };
        let chooses = matches!(spec.strategy(), PlacementStrategy::Own(_) | PlacementStrategy::UniformActive);
        if chooses && shards::parse(name).is_none() {
            return Err("its placement chooses its node; start it with another placement");
        }
        if !fitting_hosts(&member_facts(snapshot), &spec).iter().any(|host| host.node == *to) {
            return Err(
                "that node takes no children, or lacks the child's kind, labels or zone; see `tumen nodes`",
            );
        }
        Ok(node != *to)
    }

    fn facts_of(&self, name: &Name) -> Option<ChildFacts> {
        let claim = self.table.claim(name)?;
        Some(ChildFacts::new(name.clone(), claim.number, claim.child()?))
    }
}
