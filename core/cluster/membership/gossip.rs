//! Membership: discovers the nodes of a cluster, and suspects those that do not respond. It makes no decisions for the
//! cluster.
//!
//! ```text
//!  session up ──▶ Hello ⇄ Hello ──▶ unknown here? the newcomer receives the whole list immediately,
//!                                   and all others receive the newcomer
//!  SWIM (foca)    probe ──no answer──▶ Suspected ──`suspicion`──▶ Down ──`forget_after`──▶ forgotten
//!  session down ─────────────────────▶ Suspected ──`suspicion`──▶ Down
//!                                          └──the node refutes──▶ Alive
//!  every `sync_interval`: compares the hash of its list with another node's; the lists follow if they differ
//! ```
//!
//! A false alarm restarts nothing, because only the committed member list permits promoting a replica, rebuilding it
//! elsewhere, or releasing a name. A node that was marked as down by mistake learns of it, increments its *revival*
//! counter, and is alive again.
//!
//! SWIM with suspicion: Das, Gupta, Motivala 2002; comparing lists: Hashicorp's memberlist.

mod codec;
mod config;
mod identity;
mod incoming;
mod outgoing;
mod packet;
mod swim;
mod view;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use foca::Member;

use self::identity::Identity;
use self::packet::Packet;
use self::swim::Swim;
use crate::SortedMap;
use crate::cluster::membership::member::NodeInfo;
use crate::ids::{Boot, NodeBoot, NodeName};
use crate::random::SeededRng;
use crate::time::MonotonicTime;

pub use self::config::{Config, ConfigError, PACKET_LEN_MAX};
pub use self::packet::{IDENTITY_LEN_MAX, PacketError};
pub use self::view::{Liveness, ObservedNode, Source, View};

/// Next action of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send `packet` over the session with `to`. If that session is gone, drop it.
    Send {
        /// The receiver.
        to: NodeName,
        /// The packet. Its response, if any, goes to [`Membership::handle_packet`].
        packet: Bytes,
    },
    /// Call [`Membership::handle_timer`] at this time. It replaces the time that was requested before.
    WakeAt(MonotonicTime),
    /// The node's view has changed.
    ViewChanged(Arc<View>),
    /// Keep a session with `node` open, which listens at `address`. Dial it repeatedly until [`Action::Forget`].
    Dial {
        /// The node.
        node: NodeName,
        /// The address that it announces, as `host:port`.
        address: String,
    },
    /// Stop dialling `node`.
    Forget {
        /// The node.
        node: NodeName,
    },
}

/// The sum of the hashes of some nodes, and their number.
#[derive(Clone, Copy, Debug, Default)]
struct Digest {
    hash: u64,
    count: u32,
}

/// The membership of one node. Events enter through `handle_*`, which return effects.
pub struct Membership {
    config: Config,
    swim: Swim,
    rng: SeededRng,
    /// All other known nodes, those that are down included.
    known_nodes: SortedMap<NodeName, KnownNode>,
    sessions: SortedMap<NodeName, Session>,
    /// Nodes that an operator removed from this node's view, until a newer boot of them appears.
    marked_down: SortedMap<NodeName, Boot>,
    /// Nodes whose state will be sent to all others in the next packet.
    unsent_updates: BTreeSet<NodeName>,
    timers: SortedMap<(MonotonicTime, u64), Timer>,
    timers_created: u64,
    /// True if a [`Timer::CompareLists`] is set.
    compare_scheduled: bool,
    /// The wake-up that was last requested.
    requested_wake: Option<MonotonicTime>,
    superseded_by: Option<NodeBoot>,
    has_left: bool,
    /// Hash over the identities of the nodes that count as alive, this one included, and their number.
    digest: Digest,
    /// Nodes of the next view, this one included.
    nodes: Vec<ObservedNode>,
    view_changed: bool,
    view: Arc<View>,
    actions: Vec<Action>,
}

/// Another node, with the same state as in foca.
#[derive(Clone, Debug)]
struct KnownNode {
    identity: Identity,
    incarnation: u16,
    state: Liveness,
    since: MonotonicTime,
    source: Source,
    dialled: bool,
}

#[derive(Clone, Debug)]
struct Session {
    boot: Boot,
    /// Time at which the sender's rate limit is fully restored (the generic cell rate algorithm, ITU-T I.371).
    busy_until: MonotonicTime,
    /// Time at which the whole list was last sent. The list is large.
    list_sent_at: Option<MonotonicTime>,
}

#[derive(Clone, Debug)]
enum Timer {
    Swim(foca::Timer<Identity>),
    /// The session with this identity was closed. The node is down unless it was reported alive since.
    SessionLost {
        identity: Identity,
        incarnation: u16,
    },
    SendUpdates,
    /// Compare lists with an unknown node that knows as many nodes as this one, because two clusters may have met.
    CompareLists {
        with: NodeName,
    },
    Sync,
}

/// Cause of an update, for [`KnownNode::source`].
#[derive(Clone, Copy)]
enum Cause<'a> {
    Packet { from: &'a str },
    Timer,
    Session,
}

impl Membership {
    /// Creates the membership of a node that knows no other node yet. Its view contains the node itself.
    ///
    /// If the same boot creates another membership later, that one is newer, so `now` must not go back. The new membership
    /// takes over the nodes that were alive in `previous`, the last view of the one before it, until they report otherwise or
    /// stay silent. Nodes that an operator removed stay removed.
    ///
    /// # Errors
    /// A setting is out of range, or `info` has more than [`IDENTITY_LEN_MAX`] bytes.
    pub fn new(
        config: Config,
        info: NodeInfo,
        previous: Option<&View>,
        seed: u64,
        now: MonotonicTime,
    ) -> Result<(Self, Vec<Action>), ConfigError> {
        config.check()?;
        let texts = [Some(&*info.address), info.http.as_deref(), info.zone.as_ref().map(|zone| &*zone.0)];
        let len = texts.into_iter().flatten().map(str::len).sum::<usize>() + info.services_len() + 256;
        if len > IDENTITY_LEN_MAX {
            let must = format!("at most {IDENTITY_LEN_MAX} bytes in all: addresses, zone and services");
            return Err(ConfigError { knob: "node", value: format!("{len} bytes long"), must });
        }

        let info = Arc::new(info);
        let mut rng = SeededRng(seed);
        let view = View::alone(info.clone(), now);
        let swim = Swim::new(Identity::new(info, now.as_nanos()), &config, rng.draw());
        let mut membership = Self {
            config,
            swim,
            rng,
            known_nodes: SortedMap::new(),
            sessions: SortedMap::new(),
            marked_down: SortedMap::new(),
            unsent_updates: BTreeSet::new(),
            timers: SortedMap::new(),
            timers_created: 0,
            compare_scheduled: false,
            requested_wake: None,
            superseded_by: None,
            has_left: false,
            digest: Digest { hash: 0, count: 1 },
            nodes: view.nodes.clone(),
            view_changed: false,
            view: Arc::new(view),
            actions: Vec::new(),
        };

        membership.digest.hash = membership.swim.identity().hash();
        membership.schedule_sync(now);
        if let Some(previous) = previous {
            membership.take_over(now, previous);
        }

        let actions = membership.take_actions(now);
        Ok((membership, actions))
    }

    /// A session with `peer` opened.
    pub fn handle_session_up(&mut self, now: MonotonicTime, peer: &NodeInfo) -> Vec<Action> {
        let name = peer.name();
        let boot = peer.boot();
        if self.has_left || name == self.name() {
            return self.take_actions(now);
        }
        // Two boots of one node may both have a session for a while. The newer one counts.
        if self.sessions.get(name).is_some_and(|session| session.boot > boot) {
            return self.take_actions(now);
        }

        self.sessions.insert(name.clone(), Session { boot, busy_until: now, list_sent_at: None });
        self.send_hello(name.clone());
        self.take_actions(now)
    }

    /// The session with `peer` was closed. The node becomes suspected, because its process may have exited too.
    pub fn handle_session_down(&mut self, now: MonotonicTime, peer: &NodeBoot) -> Vec<Action> {
        if self.has_left || self.sessions.get(&peer.node).is_none_or(|session| session.boot != peer.boot) {
            return self.take_actions(now);
        }

        self.sessions.remove(&peer.node);
        if let Some(known) = self.known_nodes.get(&peer.node)
            && known.identity.boot() == peer.boot
            && known.state.is_alive()
        {
            let identity = known.identity.clone();
            let incarnation = known.incarnation;
            let suspect = Member::new(identity.clone(), incarnation, foca::State::Suspect);
            let _ = self.swim.apply(vec![suspect], true);
            self.schedule_update(now, peer.node.clone());
            self.schedule(now + self.config.suspicion, Timer::SessionLost { identity, incarnation });
            self.apply_swim_changes(now, Cause::Session);
        }

        self.take_actions(now)
    }

    /// A packet arrived over the session with `from`.
    ///
    /// # Errors
    /// The packet was dropped and nothing changed.
    pub fn handle_packet(
        &mut self,
        now: MonotonicTime,
        from: &NodeName,
        packet: &[u8],
    ) -> Result<Vec<Action>, PacketError> {
        if self.has_left {
            return Ok(self.take_actions(now));
        }
        self.check_rate(now, from)?;

        match Packet::read(packet)? {
            Packet::Swim(gossip) => self.receive_gossip(now, from, &gossip)?,
            Packet::Hello(hello) => self.receive_hello(now, from, &hello)?,
            Packet::Members { wants_reply, members } => {
                self.receive_members(now, from, &members)?;
                if wants_reply {
                    self.send_list(now, from, false);
                }
            }
            Packet::Sync { digest } => {
                if digest != self.digest.hash {
                    self.send_list(now, from, true);
                }
            }
            Packet::Leave(raw) => self.receive_leave(now, from, raw)?,
        }

        Ok(self.take_actions(now))
    }

    /// The time of an [`Action::WakeAt`] has come. A call that is too early or repeated does no harm.
    pub fn handle_timer(&mut self, now: MonotonicTime) -> Vec<Action> {
        // If the call was too early, the wake-up is requested again.
        self.requested_wake = None;
        self.postpone_timers(now);

        while self.timers.first_key_value().is_some_and(|((due, _), _)| *due <= now)
            && let Some((_, timer)) = self.timers.pop_first()
        {
            match timer {
                Timer::Swim(timer) => {
                    self.swim.handle_timer(timer);
                    self.apply_swim_changes(now, Cause::Timer);
                }
                Timer::SessionLost { identity, incarnation } => {
                    self.handle_session_timeout(now, identity, incarnation);
                }
                Timer::SendUpdates => self.send_updates(),
                Timer::CompareLists { with } => {
                    self.compare_scheduled = false;
                    self.compare_lists(with);
                }
                Timer::Sync => {
                    self.forget_expired(now);
                    let at = usize::try_from(self.rng.below(self.sessions.len() as u64)).unwrap_or_default();
                    if let Some(with) = self.sessions.keys().nth(at).cloned() {
                        self.compare_lists(with);
                    }
                    self.schedule_sync(now);
                }
            }
        }

        self.take_actions(now)
    }

    /// An operator marks `node` as up, with its address if `address` is given. This reverts [`Self::handle_marked_down`]. A
    /// repeated call changes nothing.
    pub fn handle_marked_up(
        &mut self,
        now: MonotonicTime,
        node: &NodeName,
        address: Option<String>,
    ) -> Vec<Action> {
        if self.has_left || node == self.name() {
            return self.take_actions(now);
        }

        let was_down = self.marked_down.remove(node).is_some();
        let known = self.known_nodes.get(node).map(|known| known.identity.info().address.clone());
        let address = if was_down { address.or(known) } else { address };
        if let Some(address) = address
            && !self.sessions.contains_key(node)
        {
            self.actions.push(Action::Dial { node: node.clone(), address });
        }

        self.update_view(node);
        self.take_actions(now)
    }

    /// An operator marks `node` as down. It leaves this node's view, whatever others report, until
    /// [`Self::handle_marked_up`] or until a newer boot of it appears. A node cannot remove itself from its own view,
    /// and an unknown name cannot be removed. A repeated call changes nothing.
    pub fn handle_marked_down(&mut self, now: MonotonicTime, node: &NodeName) -> Vec<Action> {
        if let Some(known) = self.known_nodes.get(node) {
            let boot = known.identity.boot();
            if self.marked_down.insert(node.clone(), boot) != Some(boot) {
                self.actions.push(Action::Forget { node: node.clone() });
            }
        }
        self.update_view(node);
        self.take_actions(now)
    }

    /// This node leaves. It notifies all others, and ignores all later events.
    pub fn handle_leave(&mut self, now: MonotonicTime) -> Vec<Action> {
        if !self.has_left {
            let goodbye = packet::leave(self.swim.identity());
            self.swim.leave();
            // All nodes receive the departure from this node itself, instead of detecting a death.
            self.swim.actions.sends.clear();
            let to_all = self.sessions.keys().cloned();
            self.actions.extend(to_all.map(|to| Action::Send { to, packet: goodbye.clone() }));

            self.has_left = true;
            self.timers.clear();
        }
        self.take_actions(now)
    }

    /// The node's present view.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    fn name(&self) -> &NodeName {
        self.swim.identity().name()
    }
}
