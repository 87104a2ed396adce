//! Messages in flight, which may be lost, duplicated and delayed.

use bytes::Bytes;
use rand::RngExt;
use tumen_core::ids::NodeBoot;
use tumen_core::names::children::running_children::{CommandBatch, NodeReport};
use tumen_core::names::name::Name;
use tumen_core::names::registry::claim::ActorAddress;

use super::World;

#[derive(Clone)]
pub(super) enum Message {
    Commands(NodeBoot, CommandBatch),
    Report(NodeBoot, NodeReport),
    /// A claim in flight: the holder and the name.
    Claim(ActorAddress, Name),
}

impl World {
    pub(super) fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.random_range(0..self.network.len());
        let message = if self.chance(10) { self.network[at].clone() } else { self.network.swap_remove(at) };
        if self.chance(12) {
            return;
        }
        match message {
            Message::Commands(to, batch) => {
                let Some(at) = self.nodes.iter().position(|node| node.id == to && !node.frozen) else {
                    return;
                };
                self.deliver_commands(at, batch);
            }
            Message::Report(from, response) => {
                let now = self.now;
                let primary = self.primary.as_mut().unwrap();
                let actions = primary.commands.handle_report(now, &primary.committed, &from, response);
                self.perform(actions, false);
            }
            Message::Claim(holder, name) => {
                let snapshot = self.snapshots.last().unwrap();
                let is_member = |node: &NodeBoot| snapshot.get(node) == Some(&true);
                let checked = self.working.validate_claim(&name, &holder, &Bytes::new(), is_member);
                if let Ok(changes) = checked {
                    changes.into_iter().for_each(|change| self.append(change));
                    // The actor learns of its name immediately. A late notice would be equivalent to a late claim.
                    if let Some(node) = self.nodes.iter_mut().find(|node| node.id == holder.node) {
                        node.held.insert(name, holder.actor);
                    }
                }
            }
        }
    }
}
