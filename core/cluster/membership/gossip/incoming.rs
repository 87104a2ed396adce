//! Handles the packets that membership receives over its sessions.
//!
//! # Problem
//! Reports about a node arrive late, twice and in any order, and some are about a process that exited long ago. All nodes must
//! still reach the same list. foca decides that for one identity, but it searches its whole list for each update, and knows neither
//! restarts nor a limit on the number of nodes.
//!
//! # Example
//! This node knows B as alive, with boot 7, revival 0 and incarnation 2. These updates arrive:
//!
//! | Update | Result |
//! |---|---|
//! | suspected, incarnation 1 | dropped: B has refuted that already, by taking incarnation 2 |
//! | suspected, incarnation 2 | applied. B is told immediately, and responds with incarnation 3 |
//! | down | applied, and final for this identity |
//! | alive, incarnation 3 | dropped. B learns that it counts as down, and takes revival 1 |
//! | alive, revival 1 | applied, because it is a later identity |
//! | down, boot 6 | dropped: it is about B's previous process |
//!
//! # Rule
//! Each packet passes three steps. Its sender must be within its rate, and speak in its own name. Then only the updates that are
//! *new* remain: a later boot or revival wins, and within one identity SWIM's order decides. At last foca applies these, and each
//! node that has something to refute is told.
//!
//! A hello also compares the two lists by their hashes. A newcomer gets the whole list immediately, so that it need not
//! wait for gossip.

use std::collections::BTreeSet;
use std::time::Duration;

use foca::Member;

use super::identity::Identity;
use super::packet::{self, Gossip, Hello, PacketError, RawIdentity, Update};
use super::{Action, Cause, Liveness, Membership, Source, Timer};
use crate::ids::{Boot, NodeBoot, NodeName};
use crate::time::MonotonicTime;

impl Membership {
    /// Limits the number of packets per second that are accepted from one node.
    pub(super) fn check_rate(&mut self, now: MonotonicTime, from: &NodeName) -> Result<(), PacketError> {
        let max = self.config.packets_per_second_max;
        let session = self.sessions.get_mut(from).ok_or_else(|| PacketError::NoSession(from.clone()))?;
        let busy_until = session.busy_until.max(now) + Duration::from_secs(1) / max;
        if busy_until.since(now) > Duration::from_secs(1) {
            return Err(PacketError::TooOften { from: from.clone(), max });
        }
        session.busy_until = busy_until;
        Ok(())
    }

    /// A node may send packets only in its own name.
    fn check_sender(&self, from: &NodeName, claimed: &RawIdentity<'_>) -> Result<(), PacketError> {
        let boot = self.sessions.get(from).map_or(Boot::ZERO, |session| session.boot);
        let from = NodeBoot::new(from.clone(), boot);
        if claimed.belongs_to(&from) { Ok(()) } else { Err(PacketError::Impostor { from }) }
    }

    pub(super) fn receive_hello(
        &mut self,
        now: MonotonicTime,
        from: &NodeName,
        hello: &Hello<'_>,
    ) -> Result<(), PacketError> {
        self.check_sender(from, &hello.identity)?;
        let is_newcomer = hello.known_count <= 1;
        let is_unknown = self.known_nodes.get(from).is_none_or(|known| {
            let has_restarted = known.identity.boot() < hello.identity.boot;
            let has_revived = known.identity.revival() < hello.identity.revival;
            has_restarted || (has_revived && is_newcomer)
        });

        let update = Update::alive(hello.identity, hello.incarnation);
        if self.is_new(&update) {
            let identity = hello.identity.decode()?;
            if !self.known_nodes.contains_key(from) {
                self.make_room(1)?;
            }
            self.swim.apply(vec![Member::new(identity, update.incarnation, update.state)], true)?;
            self.apply_swim_changes(now, Cause::Packet { from: from.as_str() });
        }

        let entry = self.known_nodes.get(from);
        if entry.is_some_and(|known| {
            known.state != Liveness::Alive && known.identity.boot() == hello.identity.boot
        }) {
            // The node does not know its state in this node's list, and only the node itself can refute that state.
            self.send_members(from, false, std::slice::from_ref(from));
            return Ok(());
        }

        // The first node that a newcomer contacts sends it the whole list, and announces the newcomer to all others. If the
        // newcomer knows as much as others do, another node has introduced it and announces it.
        if is_unknown && is_newcomer {
            self.schedule_update(now, from.clone());
        }
        let has_other_list = hello.digest != self.digest.hash;
        if is_newcomer && has_other_list {
            self.send_list(now, from, false);
        }

        // Two clusters met, or the newcomer was introduced a moment ago and will have received the rest by then.
        let behind = u64::from(hello.known_count) * 2 < u64::from(self.digest.count);
        if !is_newcomer && has_other_list && (is_unknown || behind) && !self.compare_scheduled {
            self.compare_scheduled = true;
            self.schedule(now + self.config.gossip_interval, Timer::CompareLists { with: from.clone() });
        }
        Ok(())
    }

    pub(super) fn receive_gossip(
        &mut self,
        now: MonotonicTime,
        from: &NodeName,
        gossip: &Gossip<'_>,
    ) -> Result<(), PacketError> {
        self.check_sender(from, &gossip.src)?;
        if gossip.indirect_peer.is_some_and(|indirect_peer| indirect_peer.name == self.name().as_str()) {
            return Err(PacketError::Malformed("an indirect probe of the one who is asked"));
        }

        let sender = Update::alive(gossip.src, gossip.src_incarnation);
        let new_updates = self.filter_new_updates(&gossip.updates, Some(&sender))?;
        let changed = new_updates.iter().chain(Some(&sender).filter(|sender| self.is_new(sender)));
        let changed =
            changed.filter_map(|update| NodeName::new(update.identity.name).ok()).collect::<Vec<_>>();
        let concerns_this_node =
            new_updates.iter().any(|update| update.identity.name == self.name().as_str());

        self.swim.handle_data(&packet::encode_filtered(gossip, &new_updates))?;
        self.swim.actions.changed_nodes.extend(changed);
        self.apply_swim_changes(now, Cause::Packet { from: from.as_str() });

        self.notify_suspected(&new_updates);
        if concerns_this_node {
            self.send_hello(from.clone());
        }
        Ok(())
    }

    pub(super) fn receive_members(
        &mut self,
        now: MonotonicTime,
        from: &NodeName,
        members: &[Update<'_>],
    ) -> Result<(), PacketError> {
        let new_updates = self.filter_new_updates(members, None)?;
        if new_updates.is_empty() {
            return Ok(());
        }

        let concerns_this_node =
            new_updates.iter().any(|update| update.identity.name == self.name().as_str());
        let members = new_updates
            .iter()
            .map(|update| Ok(Member::new(update.identity.decode()?, update.incarnation, update.state)))
            .collect::<Result<Vec<_>, PacketError>>()?;

        // The sender of a list sends it to all nodes. So an alive node in it needs no additional gossip, and every other
        // state does.
        let quiet =
            |member: &Member<Identity>| member.state() == foca::State::Alive && member.incarnation() == 0;
        let (quiet, loud) = members.into_iter().partition(quiet);
        self.swim.apply(quiet, false)?;
        self.swim.apply(loud, true)?;
        self.apply_swim_changes(now, Cause::Packet { from: from.as_str() });

        self.notify_suspected(&new_updates);
        if concerns_this_node {
            self.send_hello(from.clone());
        }
        Ok(())
    }

    pub(super) fn receive_leave(
        &mut self,
        now: MonotonicTime,
        from: &NodeName,
        raw: RawIdentity<'_>,
    ) -> Result<(), PacketError> {
        self.check_sender(from, &raw)?;
        let Some(known) = self.known_nodes.get(from) else { return Ok(()) };
        let gone = Member::new(known.identity.clone(), known.incarnation, foca::State::Down);
        self.swim.apply(vec![gone], true)?;
        self.apply_swim_changes(now, Cause::Packet { from: from.as_str() });
        if let Some(known) = self.known_nodes.get_mut(from) {
            known.state = Liveness::Left;
            known.source = Source::Itself;
            known.dialled = false;
        }
        // Its next boot dials its own seeds. If it is a seed of this node, it is still dialled as that.
        self.actions.push(Action::Forget { node: from.clone() });
        self.update_view(from);
        Ok(())
    }

    /// Returns the readable updates that change anything. Each of the others would cost foca a search.
    fn filter_new_updates<'a>(
        &mut self,
        updates: &[Update<'a>],
        sender: Option<&Update<'a>>,
    ) -> Result<Vec<Update<'a>>, PacketError> {
        let mut new_updates = Vec::new();
        let mut unknown_names = BTreeSet::new();
        for update in sender.into_iter().chain(updates) {
            if update.identity.name == self.name().as_str() {
                self.receive_own_state(update)?;
            }
            if self.is_new(update) {
                update.identity.decode()?;
                if !self.known_nodes.contains_key(update.identity.name)
                    && update.identity.name != self.name().as_str()
                {
                    unknown_names.insert(update.identity.name);
                }
                new_updates.push(*update);
            }
        }

        if !unknown_names.is_empty() {
            self.make_room(unknown_names.len())?;
        }
        // foca's header already contains the sender.
        let skipped = usize::from(sender.is_some_and(|sender| self.is_new(sender)));
        Ok(new_updates.split_off(skipped))
    }

    /// Returns whether an update can change anything here, by the order of SWIM's section 4.2.
    fn is_new(&self, update: &Update<'_>) -> bool {
        use foca::State::{Alive, Down, Suspect};
        if update.identity.name == self.name().as_str() {
            let this = self.swim.identity();
            let is_this_identity =
                (update.identity.boot, update.identity.revival) == (this.boot(), this.revival());
            return is_this_identity && update.state != Alive;
        }
        // The death of an unknown node changes nothing. If nodes passed it on, they would keep the dead in memory forever.
        let Some(known) = self.known_nodes.get(update.identity.name) else { return update.state != Down };
        let known_identity = (known.identity.boot(), known.identity.revival());
        if (update.identity.boot, update.identity.revival) != known_identity {
            return (update.identity.boot, update.identity.revival) > known_identity;
        }
        match (known.state, update.state) {
            (Liveness::Down | Liveness::Left, _) => false,
            (_, Down) => true,
            (Liveness::Alive, Suspect) => update.incarnation >= known.incarnation,
            (Liveness::Alive | Liveness::Suspected, Alive | Suspect) => {
                update.incarnation > known.incarnation
            }
        }
    }

    /// Another node reports another boot or revival of this very node.
    fn receive_own_state(&mut self, update: &Update<'_>) -> Result<(), PacketError> {
        let boot = self.swim.identity().boot();
        let revival = self.swim.identity().revival();
        if update.identity.boot > boot {
            let other = update.identity.decode()?.id().clone();
            if self.superseded_by.as_ref().is_none_or(|known| *known < other) {
                self.superseded_by = Some(other);
                self.view_changed = true;
            }
        } else if update.identity.boot == boot && update.identity.revival > revival {
            self.swim.revive_after(update.identity.revival)?;
        }
        Ok(())
    }

    /// Notifies a suspected node immediately if it is connected, because it alone can refute the suspicion.
    fn notify_suspected(&mut self, updates: &[Update<'_>]) {
        for update in updates.iter().filter(|update| update.state == foca::State::Suspect) {
            let connected = self.sessions.get_key_value(update.identity.name).map(|(name, _)| name.clone());
            if let Some(name) = connected {
                self.send_members(&name, false, std::slice::from_ref(&name));
            }
        }
    }

    /// Frees capacity for this number of new nodes, by forgetting those that have been down for longest.
    fn make_room(&mut self, count: usize) -> Result<(), PacketError> {
        let max = self.config.nodes_max;
        while self.known_nodes.len() + 1 + count > max {
            let oldest = self.known_nodes.iter().filter(|(_, known)| !known.state.is_alive());
            let Some((name, _)) = oldest.min_by_key(|(_, known)| known.since) else {
                return Err(PacketError::TooManyNodes { max });
            };
            self.forget(&name.clone());
        }
        Ok(())
    }
}
