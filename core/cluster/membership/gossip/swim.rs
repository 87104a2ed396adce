//! Wrapper around foca. It collects the packets that foca wants to send and the timers that it wants to set.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use foca::{Foca, Member, NoCustomBroadcast, Notification};

use super::codec::Codec;
use super::config::Config;
use super::identity::Identity;
use super::packet::{self, PacketError};
use crate::ids::NodeName;
use crate::random::SeededRng;

/// foca with its random numbers and its collected requests.
pub(super) struct Swim {
    foca: Foca<Identity, Codec, SeededRng, NoCustomBroadcast>,
    pub(super) actions: SwimActions,
    transmissions: u8,
}

/// Requests of foca that were not handled yet.
#[derive(Default)]
pub(super) struct SwimActions {
    pub(super) sends: Vec<(Identity, Bytes)>,
    pub(super) timers: Vec<(Duration, foca::Timer<Identity>)>,
    /// Nodes whose state may have changed.
    pub(super) changed_nodes: BTreeSet<NodeName>,
    /// True if the node took a new identity, because others had marked it as down.
    pub(super) identity_renewed: bool,
    /// The node's own incarnation, as last sent.
    incarnation: u16,
}

impl Swim {
    pub(super) fn new(identity: Identity, config: &Config, seed: u64) -> Self {
        let config = config.swim(1);
        let transmissions = config.max_transmissions.get();
        let foca = Foca::new(identity, config, SeededRng(seed), Codec);
        Self { foca, actions: SwimActions::default(), transmissions }
    }

    /// Handles a packet of foca's own, after it was checked and filtered.
    pub(super) fn handle_data(&mut self, data: &[u8]) -> Result<(), PacketError> {
        self.foca.handle_data(data, &mut self.actions).map_err(|error| rejected(&error))
    }

    pub(super) fn handle_timer(&mut self, timer: foca::Timer<Identity>) {
        // An error means that timers fired out of order, which the next round of probes repairs.
        let _ = self.foca.handle_timer(timer, &mut self.actions);
    }

    /// Applies states that were learned in another way. With `gossip`, they are also passed on.
    pub(super) fn apply(&mut self, members: Vec<Member<Identity>>, gossip: bool) -> Result<(), PacketError> {
        self.actions.changed_nodes.extend(members.iter().map(|member| member.id().name().clone()));
        self.foca.apply_many(members.into_iter(), gossip, &mut self.actions).map_err(|error| rejected(&error))
    }

    /// Takes a newer identity than `revival`, which another node still reports for this node.
    pub(super) fn revive_after(&mut self, revival: u64) -> Result<(), PacketError> {
        let identity = self.foca.identity().revived_after(revival);
        self.actions.identity_renewed = true;
        self.foca.change_identity(identity, &mut self.actions).map_err(|error| rejected(&error))
    }

    /// Announces that the node leaves, and stops taking part.
    pub(super) fn leave(&mut self) {
        // Only the encoding could fail, and this identity was encoded before.
        let _ = self.foca.leave_cluster(&mut self.actions);
    }

    /// Forgets a node that is down.
    pub(super) fn forget(&mut self, identity: Identity) {
        self.handle_timer(foca::Timer::RemoveDown(identity));
    }

    /// Adapts foca to the size of the cluster, so that it passes updates on often enough.
    pub(super) fn adapt_to_size(&mut self, config: &Config, nodes: usize) {
        let config = config.swim(nodes);
        if config.max_transmissions.get() != self.transmissions {
            self.transmissions = config.max_transmissions.get();
            // foca rejects only changed intervals, and these are unchanged.
            let _ = self.foca.set_config(config);
        }
    }

    pub(super) fn identity(&self) -> &Identity {
        self.foca.identity()
    }

    pub(super) fn incarnation(&self) -> u16 {
        self.actions.incarnation
    }

    /// All other nodes that foca knows, those that are down included.
    pub(super) fn members(&self) -> impl Iterator<Item = &Member<Identity>> {
        self.foca.iter_membership_state()
    }
}

fn rejected(error: &foca::Error) -> PacketError {
    PacketError::Rejected(error.to_string())
}

impl foca::Runtime<Identity> for SwimActions {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(node) | Notification::MemberDown(node) | Notification::Rename(_, node) => {
                self.changed_nodes.insert(node.name().clone());
            }
            Notification::Rejoin(_) => self.identity_renewed = true,
            Notification::Active | Notification::Idle | Notification::Defunct => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        if let Some(incarnation) = packet::header_incarnation(data) {
            self.incarnation = incarnation;
        }
        self.sends.push((to, packet::swim(data)));
    }

    fn submit_after(&mut self, event: foca::Timer<Identity>, after: Duration) {
        // foca sends no notification when it suspects a node, but it sets this timer.
        if let foca::Timer::ChangeSuspectToDown { member_id, .. } = &event {
            self.changed_nodes.insert(member_id.name().clone());
        }
        self.timers.push((after, event));
    }
}
