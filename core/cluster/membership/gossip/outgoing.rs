//! Sends membership updates to other nodes, and follows foca's state.

use std::sync::Arc;

use super::{
    Action, Cause, Digest, KnownNode, Liveness, Membership, MonotonicTime, NodeName, ObservedNode, Source,
    Timer, View, packet,
};
use crate::cluster::membership::gossip::identity::Identity;
use crate::wire::stable_hash;
use foca::Member;

impl Membership {
    /// Takes over the nodes that the previous `Membership` of this boot knew. Their revivals are unknown, so each
    /// starts with the lowest revival until the node sends its own.
    pub(super) fn take_over(&mut self, now: MonotonicTime, previous: &View) {
        // An operator's marks stay valid. The previous `Membership` knew the removed nodes, so this one must know them
        // too.
        let is_marked_down = |node: &&ObservedNode| node.source == Source::Operator;
        self.marked_down = previous
            .nodes
            .iter()
            .filter(is_marked_down)
            .map(|node| (node.name().clone(), node.info.boot()))
            .collect();
        let others = previous.nodes.iter().filter(|node| node.state.is_alive() || is_marked_down(node));
        let others = others.filter(|node| node.name() != self.name());
        let members = others.map(|node| Member::alive(Identity::new(node.info.clone(), 0))).collect();
        let mut view = (*self.view).clone();
        view.number = previous.number;
        self.view = Arc::new(view);
        // Only the encoding could fail, and these identities were encoded before.
        let _ = self.swim.apply(members, false);
        self.apply_swim_changes(now, Cause::Session);
    }

    /// If timers fire much too late, this node was frozen or starved. It could receive no response during that time, so
    /// all its timers are postponed by the lost time.
    pub(super) fn postpone_timers(&mut self, now: MonotonicTime) {
        let Some(((due, _), _)) = self.timers.first_key_value() else { return };
        let delay = now.since(*due);
        if delay > self.config.frozen_after() {
            let timers = std::mem::take(&mut self.timers);
            self.timers =
                timers.into_iter().map(|((at, number), timer)| ((at + delay, number), timer)).collect();
        }
    }

    /// A session was closed a while ago. If the node was not reported alive since, it is down.
    pub(super) fn handle_session_timeout(
        &mut self,
        now: MonotonicTime,
        identity: Identity,
        incarnation: u16,
    ) {
        let Some(known) = self.known_nodes.get(identity.name()) else { return };
        let unchanged = known.identity == identity && known.incarnation == incarnation;
        if unchanged && known.state == Liveness::Suspected && !self.sessions.contains_key(identity.name()) {
            let name = identity.name().clone();
            let _ = self.swim.apply(vec![Member::new(identity, incarnation, foca::State::Down)], true);
            self.apply_swim_changes(now, Cause::Session);
            self.schedule_update(now, name);
        }
    }

    /// Sends the state of `name` to all others within a moment.
    pub(super) fn schedule_update(&mut self, now: MonotonicTime, name: NodeName) {
        if self.unsent_updates.is_empty() {
            self.schedule(now + self.config.news_window, Timer::SendUpdates);
        }
        self.unsent_updates.insert(name);
    }

    pub(super) fn send_updates(&mut self) {
        let updated = std::mem::take(&mut self.unsent_updates);
        let members =
            || updated.iter().filter_map(|name| self.known_nodes.get(name)).map(KnownNode::as_update);
        let packets = packet::members(false, members());
        for (to, session) in &self.sessions {
            // A newcomer needs no update about its own arrival. An older boot of the same node does.
            let same_boot = |known: &KnownNode| known.identity.boot() == session.boot;
            if updated.len() == 1 && updated.contains(to) && self.known_nodes.get(to).is_some_and(same_boot) {
                continue;
            }
            let sends = packets.iter().map(|packet| Action::Send { to: to.clone(), packet: packet.clone() });
            self.actions.extend(sends);
        }
    }

    pub(super) fn compare_lists(&mut self, with: NodeName) {
        if self.sessions.contains_key(&with) {
            self.actions.push(Action::Send { to: with, packet: packet::sync(self.digest.hash) });
        }
    }

    /// Sends the whole list, this node first. A list is large, so it is sent at most once per probe interval, however
    /// often a hostile node requests it.
    pub(super) fn send_list(&mut self, now: MonotonicTime, to: &NodeName, wants_reply: bool) {
        let interval = self.config.probe_interval;
        let Some(session) = self.sessions.get_mut(to) else { return };
        if session.list_sent_at.is_some_and(|at| now.since(at) < interval) {
            return;
        }
        session.list_sent_at = Some(now);
        let names: Vec<_> = self.known_nodes.keys().cloned().collect();
        self.send_members(to, wants_reply, &names);
    }

    /// Sends the known state of some nodes, this node first.
    pub(super) fn send_members(&mut self, to: &NodeName, wants_reply: bool, names: &[NodeName]) {
        let this = (self.swim.identity(), self.swim.incarnation(), foca::State::Alive);
        let others = names.iter().filter_map(|name| self.known_nodes.get(name)).map(KnownNode::as_update);
        let packets = packet::members(wants_reply, std::iter::once(this).chain(others));
        self.actions.extend(packets.into_iter().map(|packet| Action::Send { to: to.clone(), packet }));
    }

    pub(super) fn send_hello(&mut self, to: NodeName) {
        let Digest { hash, count } = self.digest;
        let packet = packet::hello(self.swim.identity(), self.swim.incarnation(), hash, count);
        self.actions.push(Action::Send { to, packet });
    }

    pub(super) fn forget_expired(&mut self, now: MonotonicTime) {
        let is_expired =
            |known: &KnownNode| !known.state.is_alive() && now.since(known.since) >= self.config.forget_after;
        let names: Vec<_> = self
            .known_nodes
            .iter()
            .filter(|(_, known)| is_expired(known))
            .map(|(name, _)| name.clone())
            .collect();
        names.iter().for_each(|name| self.forget(name));
    }

    pub(super) fn forget(&mut self, name: &NodeName) {
        if let Some(known) = self.known_nodes.remove(name) {
            self.swim.forget(known.identity);
            self.marked_down.remove(name);
            self.actions.push(Action::Forget { node: name.clone() });
            self.update_view(name);
        }
    }

    pub(super) fn schedule_sync(&mut self, now: MonotonicTime) {
        let interval = self.config.sync_interval;
        let half = u64::try_from(interval.as_nanos() / 2).unwrap_or(u64::MAX);
        // The random part spreads the comparisons. Otherwise, nodes that were started together would always compare at the
        // same moment.
        let jitter = std::time::Duration::from_nanos(self.rng.below(half));
        self.schedule(now + interval - interval / 4 + jitter, Timer::Sync);
    }

    pub(super) fn schedule(&mut self, at: MonotonicTime, timer: Timer) {
        self.timers_created += 1;
        self.timers.insert((at, self.timers_created), timer);
    }

    /// Applies the present state of foca's members, and its requests.
    pub(super) fn apply_swim_changes(&mut self, now: MonotonicTime, cause: Cause<'_>) {
        if std::mem::take(&mut self.swim.actions.identity_renewed) {
            // The new identity must be announced, because nodes drop packets that are addressed to another identity than
            // theirs.
            let _ = self.swim.apply(Vec::new(), false);
            let others = self
                .known_nodes
                .values()
                .map(KnownNode::digest_part)
                .fold(0_u64, |sum, (hash, _)| sum.wrapping_add(hash));
            self.digest.hash = others.wrapping_add(self.swim.identity().hash());
            self.sessions.keys().cloned().collect::<Vec<_>>().into_iter().for_each(|to| self.send_hello(to));
        }

        let changed = std::mem::take(&mut self.swim.actions.changed_nodes);
        if changed.is_empty() {
            return;
        }

        let name_hashes: Vec<_> = changed.iter().map(|name| stable_hash(name.as_str().as_bytes())).collect();
        let is_changed = |member: &&Member<Identity>| {
            name_hashes.contains(&member.id().name_hash()) && changed.contains(member.id().name())
        };
        let members: Vec<_> = if name_hashes.len() <= 8 {
            self.swim.members().filter(is_changed).cloned().collect()
        } else {
            // Unchanged members are applied again, which has no effect.
            self.swim.members().cloned().collect()
        };

        for member in members {
            let name = member.id().name();
            let source = match cause {
                Cause::Packet { from } if from == name.as_str() => Source::Itself,
                Cause::Packet { .. } => Source::Gossip,
                Cause::Timer => Source::Probe,
                Cause::Session => Source::Session,
            };
            self.apply_swim_member(now, &member, source);
        }
    }

    fn apply_swim_member(&mut self, now: MonotonicTime, member: &Member<Identity>, source: Source) {
        let identity = member.id().clone();
        let incarnation = member.incarnation();
        let name = identity.name().clone();
        let state = match member.state() {
            foca::State::Alive => Liveness::Alive,
            foca::State::Suspect => Liveness::Suspected,
            foca::State::Down => Liveness::Down,
        };

        let before = self.known_nodes.get(&name).cloned();
        let known = match &before {
            Some(before) if before.identity == identity => {
                // foca has no state for a node that left, and marks it as down.
                let same = before.state == state || before.state == Liveness::Left && state == Liveness::Down;
                let updated = KnownNode { state, since: now, source, ..before.clone() };
                KnownNode { incarnation, ..if same { before.clone() } else { updated } }
            }
            before => {
                let same_address =
                    |before: &KnownNode| before.identity.info().address == identity.info().address;
                let dialled = before.as_ref().is_some_and(|before| before.dialled && same_address(before));
                KnownNode { identity, incarnation, state, since: now, source, dialled }
            }
        };

        if self.marked_down.get(&name).is_some_and(|boot| *boot != known.identity.boot()) {
            self.marked_down.remove(&name);
        }
        if self.sessions.get(&name).is_some_and(|session| session.boot < known.identity.boot()) {
            self.schedule_update(now, name.clone());
        }

        let (removed_hash, removed_count) = before.as_ref().map_or((0, 0), KnownNode::digest_part);
        let (added_hash, added_count) = known.digest_part();
        self.digest.hash = self.digest.hash.wrapping_sub(removed_hash).wrapping_add(added_hash);
        self.digest.count = self.digest.count - removed_count + added_count;
        self.known_nodes.insert(name.clone(), known);
        self.update_view(&name);

        if let Some(known) = self.known_nodes.get_mut(&name)
            && known.state.is_alive()
            && !known.dialled
            && !self.marked_down.contains_key(&name)
        {
            known.dialled = true;
            let address = known.identity.info().address.clone();
            self.actions.push(Action::Dial { node: name, address });
        }
    }

    /// Updates the entry of `name` in the next view.
    pub(super) fn update_view(&mut self, name: &NodeName) {
        let node = self.known_nodes.get(name).map(|known| self.observed_node(name, known));
        let position = self.nodes.binary_search_by(|node| node.name().cmp(name));
        match (position, node) {
            (Ok(at), _) if self.nodes[at].id() == self.swim.identity().id() => return,
            (Ok(at), Some(node)) if self.nodes[at] == node => return,
            (Ok(at), Some(node)) => self.nodes[at] = node,
            (Ok(at), None) => drop(self.nodes.remove(at)),
            (Err(at), Some(node)) => self.nodes.insert(at, node),
            (Err(_), None) => return,
        }
        self.view_changed = true;
    }

    fn observed_node(&self, name: &NodeName, known: &KnownNode) -> ObservedNode {
        let info = known.identity.info().clone();
        let marked_down = self.marked_down.contains_key(name);
        let (state, source) =
            if marked_down { (Liveness::Down, Source::Operator) } else { (known.state, known.source) };
        ObservedNode { info, state, since: known.since, source }
    }

    fn publish_view(&mut self) {
        self.swim.adapt_to_size(&self.config, usize::try_from(self.digest.count).unwrap_or(usize::MAX));
        let view = View {
            this: self.view.this.clone(),
            number: self.view.number + 1,
            nodes: self.nodes.clone(),
            superseded_by: self.superseded_by.clone(),
        };
        self.view = Arc::new(view);
        self.actions.push(Action::ViewChanged(self.view.clone()));
    }

    /// Returns the collected effects: foca's requests, then this node's own, then the next wake-up.
    pub(super) fn take_actions(&mut self, now: MonotonicTime) -> Vec<Action> {
        for (after, timer) in std::mem::take(&mut self.swim.actions.timers) {
            self.schedule(now + after, Timer::Swim(timer));
        }
        for (to, packet) in std::mem::take(&mut self.swim.actions.sends) {
            // A node without a session is probed through others.
            if self.sessions.get(to.name()).is_some_and(|session| session.boot == to.boot()) {
                self.actions.push(Action::Send { to: to.name().clone(), packet });
            }
        }
        if std::mem::take(&mut self.view_changed) {
            self.publish_view();
        }
        let next = self.timers.first_key_value().map(|((at, _), _)| *at);
        if next != self.requested_wake
            && let Some(at) = next
        {
            self.requested_wake = next;
            self.actions.push(Action::WakeAt(at));
        }
        std::mem::take(&mut self.actions)
    }
}

impl KnownNode {
    /// Its part of the hash over the live nodes, and of their number.
    fn digest_part(&self) -> (u64, u32) {
        if self.state.is_alive() { (self.identity.hash(), 1) } else { (0, 0) }
    }

    /// Its state, as it is sent to others.
    fn as_update(&self) -> (&Identity, u16, foca::State) {
        let state = match self.state {
            Liveness::Alive => foca::State::Alive,
            Liveness::Suspected => foca::State::Suspect,
            Liveness::Down | Liveness::Left => foca::State::Down,
        };
        (&self.identity, self.incarnation, state)
    }
}
