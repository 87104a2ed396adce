//! Properties that must hold at every moment, and after the end of all faults.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen_core::ids::{NodeBoot, Version};
use tumen_core::names::children::running_children::InstanceId;
use tumen_core::names::name::Name;
use tumen_core::names::registry::claim::{ChildStatus, Owner};
use tumen_core::supervision::Exit;

use super::network::Message;
use super::nodes::leaves;
use super::{DIRECTORY, NODES, World};

impl World {
    pub(super) fn check(&self) -> Result<(), String> {
        let mut answering: BTreeMap<&Name, Vec<(&NodeBoot, InstanceId)>> = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| node.leased) {
            for (id, instance) in node.instances.iter().filter(|(_, instance)| instance.actor.is_some()) {
                answering.entry(&instance.name).or_default().push((&node.id, *id));
            }
        }
        match answering.into_iter().find(|(_, instances)| instances.len() > 1) {
            Some((name, instances)) => Err(format!("{name} answers twice: {instances:?}")),
            None => Ok(()),
        }
    }

    /// Clears all faults: every node returns, no message is lost any longer, and time passes.
    pub(super) fn end_faults(&mut self) -> Result<(), String> {
        self.previous = None;
        for round in 0..4_000 {
            self.now += Duration::from_millis(50);
            for at in 0..NODES {
                self.nodes[at].frozen = false;
                (0..50).for_each(|_| self.learn_snapshot(at));
                let ids: Vec<InstanceId> = self.nodes[at].instances.keys().copied().collect();
                for id in ids {
                    let instance = self.nodes[at].instances[&id].clone();
                    let node = &mut self.nodes[at];
                    let actions = match (instance.actor, instance.ending) {
                        (None, _) => {
                            node.actors += 1;
                            let actor = node.actors;
                            node.instances.get_mut(&id).unwrap().actor = Some(actor);
                            node.children.handle_started(id, actor)
                        }
                        (Some(_), true) => {
                            node.instances.remove(&id);
                            node.children.handle_ended(id, Exit::Normal, None)
                        }
                        (Some(_), false) => Vec::new(),
                    };
                    self.perform_node_actions(at, actions);
                }
                let snapshot = self.snapshots.last().unwrap().clone();
                let node = &mut self.nodes[at];
                if snapshot.get(&node.id) != Some(&true) && node.instances.is_empty() {
                    let mut snapshot = snapshot;
                    node.leased = true;
                    snapshot.retain(|id, _| id.node != node.id.node);
                    snapshot.insert(node.id.clone(), true);
                    self.snapshots.push(snapshot);
                }
                let actions = self.nodes[at].children.handle_tick();
                self.perform_node_actions(at, actions);
            }
            for message in std::mem::take(&mut self.network) {
                match message {
                    Message::Commands(to, batch) => {
                        if let Some(at) = self.nodes.iter().position(|node| node.id == to) {
                            self.deliver_commands(at, batch);
                        }
                    }
                    Message::Report(from, response) => {
                        let now = self.now;
                        let primary = self.primary.as_mut().unwrap();
                        let actions =
                            primary.commands.handle_report(now, &primary.committed, &from, response);
                        self.perform(actions, false);
                    }
                    Message::Claim(..) => {}
                }
                self.check()?;
            }
            let newest = self.snapshots.len() - 1;
            let now = self.now;
            let members = self.members(newest);
            let primary = self.primary.as_mut().unwrap();
            let actions =
                primary.commands.handle_members(now, &primary.committed, Version(newest as u64), members);
            self.perform(actions, false);
            while self.commit_index < self.log.len() {
                self.commit_index += 1;
                self.apply_up_to(self.commit_index);
            }
            let primary = self.primary.as_mut().unwrap();
            let actions = primary.commands.handle_tick(now, &primary.committed);
            self.perform(actions, false);
            self.move_from_leaving_node();
            self.check()?;
            if round % 40 == 39 && self.check_complete().is_ok() {
                return Ok(());
            }
        }
        self.check_complete()
    }

    pub(super) fn check_complete(&self) -> Result<(), String> {
        let committed = &self.primary.as_ref().unwrap().committed;
        let mut running = 0;
        for (name, claim) in committed.iter() {
            match &claim.owner {
                Owner::Child(child) => {
                    let ChildStatus::Running { holder } = &child.status else {
                        return Err(format!("{name} does not run: {claim:?}"));
                    };
                    let id = InstanceId { directory: DIRECTORY, number: claim.number };
                    let there = self.nodes.iter().find(|node| node.id == holder.node);
                    let there = there.and_then(|node| node.instances.get(&id)).ok_or_else(|| {
                        format!("the directory lists {name} as {holder}, which does not run")
                    })?;
                    if there.actor != Some(holder.actor) {
                        return Err(format!(
                            "the directory lists {name} as {holder}, but the node has {there:?}"
                        ));
                    }
                    let newest = self.snapshots.len() - 1;
                    let other = self.members(newest).iter().any(|it| it.accepts_children);
                    if other && leaves(newest, &holder.node) {
                        return Err(format!("{name} runs on {holder}, which is about to go"));
                    }
                    running += 1;
                }
                Owner::Actor(holder) => {
                    let node = self.nodes.iter().find(|node| node.id == holder.node);
                    if node.and_then(|node| node.held.get(name)) != Some(&holder.actor) {
                        return Err(format!(
                            "the directory lists {name} as held by {holder}, which does not hold it"
                        ));
                    }
                }
            }
        }
        let all: usize = self.nodes.iter().map(|node| node.instances.len()).sum();
        if all != running {
            return Err(format!("{all} instances run, {running} should"));
        }
        if self.nodes.iter().any(|node| node.children.len() != node.instances.len()) {
            return Err("a node counts other instances than it has".into());
        }
        Ok(())
    }
}
