//! Nodes and their instances, which start and fail, freeze and continue, are removed and return.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use tumen_core::ids::{Epoch, NodeBoot, NodeName, Version};
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::running_children::{
    self, BatchPosition, ChildStartError, CommandBatch, InstanceId, RunningChildren,
};
use tumen_core::names::name::Name;
use tumen_core::supervision::Exit;

use super::network::Message;
use super::{Flaw, NODES, World, kind};

#[derive(Clone, Debug)]
pub(super) struct Instance {
    pub(super) name: Name,
    pub(super) actor: Option<u64>,
    pub(super) ending: bool,
}

pub(super) struct Node {
    pub(super) id: NodeBoot,
    pub(super) children: RunningChildren,
    pub(super) instances: BTreeMap<InstanceId, Instance>,
    /// Names that its actors hold, as far as they know.
    pub(super) held: BTreeMap<Name, u64>,
    /// True if the instances on this node may answer.
    pub(super) leased: bool,
    pub(super) frozen: bool,
    /// Version of the newest snapshot that it has applied.
    pub(super) snapshot: Version,
    pub(super) actors: u64,
}

impl World {
    pub(super) fn deliver_commands(&mut self, at: usize, mut batch: CommandBatch) {
        if self.flaw == Flaw::PositionsIgnored {
            self.boots += 1;
            batch.position = BatchPosition { epoch: Epoch(u64::MAX), number: self.boots };
        }
        let node = &mut self.nodes[at];
        let held = node.held.clone();
        let actions = node.children.handle_commands(batch, |name, actor| held.get(name) == Some(&actor));
        self.perform_node_actions(at, actions);
    }

    pub(super) fn perform_node_actions(&mut self, at: usize, actions: Vec<running_children::Action>) {
        for action in actions {
            let node = &mut self.nodes[at];
            match action {
                running_children::Action::Spawn { instance, name, .. } => {
                    node.instances.insert(instance, Instance { name, actor: None, ending: false });
                }
                running_children::Action::Stop { instance, .. } => {
                    if let Some(instance) = node.instances.get_mut(&instance) {
                        instance.ending = true;
                    }
                }
                running_children::Action::Report { report: response, .. } => {
                    let from = node.id.clone();
                    self.network.push(Message::Report(from, response));
                }
                running_children::Action::Renumber { .. } => unreachable!("nobody goes to another side here"),
                running_children::Action::AllStopped => {}
            }
        }
    }

    /// An instance starts, crashes, or stops after a command.
    pub(super) fn advance_instance(&mut self) {
        let at = self.pick();
        if self.nodes[at].frozen || self.nodes[at].instances.is_empty() {
            return;
        }
        let nth = self.rng.random_range(0..self.nodes[at].instances.len());
        let (id, instance) =
            self.nodes[at].instances.iter().nth(nth).map(|(id, i)| (*id, i.clone())).unwrap();
        let fails = self.chance(8);
        let node = &mut self.nodes[at];
        let actions = match (instance.actor, instance.ending) {
            (None, _) if fails => {
                node.instances.remove(&id);
                node.children.handle_not_started(id, ChildStartError::Failed("by chance".into()))
            }
            (None, _) => {
                node.actors += 1;
                let actor = node.actors;
                node.instances.get_mut(&id).unwrap().actor = Some(actor);
                self.seen.started += 1;
                node.children.handle_started(id, actor)
            }
            (Some(_), true) => {
                node.instances.remove(&id);
                node.children.handle_ended(id, Exit::Normal, Some(Bytes::from_static(b"state")))
            }
            (Some(_), false) if fails => {
                node.instances.remove(&id);
                self.seen.failed += 1;
                node.children.handle_ended(id, Exit::Failed("by chance".into()), None)
            }
            (Some(_), false) => Vec::new(),
        };
        self.perform_node_actions(at, actions);
    }

    pub(super) fn freeze_or_thaw(&mut self) {
        let at = self.pick();
        self.nodes[at].frozen = !self.nodes[at].frozen;
    }

    /// A frozen node loses its lease and is removed by a snapshot, or a node without remaining instances becomes a
    /// member again.
    pub(super) fn remove_or_return(&mut self) {
        let at = self.pick();
        let mut snapshot = self.snapshots.last().unwrap().clone();
        let keeps = self.flaw == Flaw::KeepsWhenRemoved;
        let node = &mut self.nodes[at];
        if node.frozen && node.leased && snapshot.values().filter(|serves| **serves).count() > 1 {
            node.leased = false;
            snapshot.insert(node.id.clone(), false);
            self.snapshots.push(snapshot);
            self.seen.removed += 1;
        } else if !node.frozen && !node.leased && (snapshot.get(&node.id) != Some(&true)) {
            let is_applied =
                !snapshot.contains_key(&node.id) || node.snapshot.0 as usize == self.snapshots.len() - 1;
            if is_applied && (node.instances.is_empty() || keeps) {
                node.leased = true;
                snapshot.retain(|id, _| id.node != node.id.node);
                snapshot.insert(node.id.clone(), true);
                self.snapshots.push(snapshot);
                self.seen.returned += 1;
            }
        }
    }

    pub(super) fn crash(&mut self) {
        let at = self.pick();
        let id = self.next_boot(at);
        let previous = std::mem::replace(&mut self.nodes[at].id, id);
        let node = &mut self.nodes[at];
        node.children = RunningChildren::default();
        node.instances.clear();
        node.held.clear();
        (node.leased, node.frozen, node.snapshot) = (false, false, Version::ZERO);
        self.seen.crashes += 1;
        let mut snapshot = self.snapshots.last().unwrap().clone();
        if snapshot.insert(previous, false) == Some(true) {
            self.snapshots.push(snapshot);
        }
    }

    pub(super) fn learn_snapshot(&mut self, at: usize) {
        let newest = self.snapshots.len() - 1;
        let node = &mut self.nodes[at];
        if node.frozen || node.snapshot.0 as usize >= newest {
            return;
        }
        // The node applies every snapshot in order, from its own log. It must not act on skipped ones.
        let keeps = self.flaw == Flaw::KeepsWhenRemoved;
        let next = if keeps { newest } else { node.snapshot.0 as usize + 1 };
        node.snapshot = Version(next as u64);
        let serves = self.snapshots[next].get(&node.id) == Some(&true);
        if !serves && !keeps {
            node.held.clear();
        }
        if serves || !keeps {
            let actions = node.children.handle_membership(Version(next as u64), serves);
            self.perform_node_actions(at, actions);
        }
    }
}

/// True if the node is leaving in this snapshot. In every third snapshot one node is.
pub(super) fn leaves(snapshot: usize, node: &NodeBoot) -> bool {
    snapshot.is_multiple_of(3) && node.node.as_str() == format!("n{}", snapshot / 3 % NODES)
}

impl World {
    pub(super) fn members(&self, snapshot: usize) -> Vec<MemberFacts> {
        let facts = |(node, serves): (&NodeBoot, &bool)| MemberFacts {
            node: node.clone(),
            weight: 100,
            kinds: vec![kind()],
            traits: Default::default(),
            unbalanced_kinds: Vec::new(),
            serves: *serves,
            accepts_children: *serves && !leaves(snapshot, node),
        };
        // The newest boot of a node is the member.
        let newest: BTreeMap<&NodeName, (&NodeBoot, &bool)> =
            self.snapshots[snapshot].iter().map(|(node, serves)| (&node.node, (node, serves))).collect();
        newest.into_values().map(facts).collect()
    }
}
