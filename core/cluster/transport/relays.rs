//! Relayed sessions. Two nodes that cannot connect to each other open a session through a third one that reaches both.
//!
//! ```text
//!   a                          relay                        b
//!   ├─ Find{b} ─────────────────▶│                          │    only the smaller name searches
//!   │◀──────────────── Found{b} ─┤                          │
//!   ├─ Forward{b, Open} ────────▶├─ Deliver{a, Open} ──────▶│    both check the other's greeting
//!   │◀────── Deliver{b, Accept} ─┤◀───── Forward{a, Accept} ┤
//! ```
//!
//! The relay keeps no state. It forwards over direct sessions only, and never forwards a `Deliver`, so no frame can
//! loop. The two endpoints number their messages, and a gap closes the session. A direct session replaces a relayed
//! one.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{SILENT_AFTER, SilenceDetector, silence_limit};
use crate::SortedMap;
use crate::backoff::Backoff;
use crate::cluster::membership::greeting::Greeting;
use crate::cluster::membership::member::NodeInfo;
use crate::ids::{NodeBoot, NodeName};
use crate::time::MonotonicTime;

/// Interval between the heartbeats of a relayed session, and the first interval between searches.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);
/// Longest interval between two searches.
const FIND_EVERY_MAX: Duration = Duration::from_secs(2);
/// Number of nodes that one search queries.
const ASKED_MAX: usize = 3;
/// Time in which a node that others reach is expected to connect directly. It exceeds a dial and the wait before it.
const DIRECT_WITHIN: Duration = Duration::from_millis(2500);
/// Time after the failure of a session in which a relay is used without waiting for a direct one.
const URGENT_FOR: Duration = Duration::from_secs(1);

/// Message between a node and a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// Queries whether the receiver can relay to this node. The response is [`Frame::Found`], or none.
    Find(NodeName),
    /// The sender has a direct session with this boot, which accepts relayed sessions.
    Found(NodeBoot),
    /// Pass the message on to this boot.
    Forward(NodeBoot, Message),
    /// This boot sent the message.
    Deliver(NodeBoot, Message),
}

/// Message between the two endpoints of a relayed session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Id of the session. The opening boot never uses one twice.
    pub session: u64,
    /// The content.
    pub content: Content,
}

/// Content of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Answered by [`Content::Accept`] or [`Content::Close`].
    Open(Box<Greeting>),
    /// The session is up.
    Accept(Box<Greeting>),
    /// A message of the control lane.
    Cast {
        /// Its number in the session, from 1.
        number: u64,
        /// Its channel.
        channel: u8,
        /// Its bytes.
        body: Bytes,
    },
    /// The sender is alive.
    Heartbeat {
        /// Number of its last [`Content::Cast`].
        sent: u64,
    },
    /// The session does not exist, or no longer does. Never answered.
    Close,
}

impl Frame {
    /// Returns whether [`Relays::handle_frame`] needs this node's greeting for the frame.
    pub const fn needs_greeting(&self) -> bool {
        matches!(
            self,
            Self::Found(_) | Self::Deliver(_, Message { content: Content::Open(_) | Content::Accept(_), .. })
        )
    }
}

/// The route to the other endpoint of a relayed session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The other end.
    pub peer: NodeBoot,
    /// The relay.
    pub via: NodeName,
    /// Id of the session.
    pub session: u64,
}

impl Route {
    fn frame(&self, content: Content) -> Frame {
        Frame::Forward(self.peer.clone(), Message { session: self.session, content })
    }

    fn send(&self, content: Content) -> Action {
        Action::Send { to: self.via.clone(), frame: self.frame(content) }
    }
}

/// Why a relayed session was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The peer or the relay closed it, the relay is gone, or a message is missing.
    Closed,
    /// No message arrived in time.
    Silence,
    /// Another session with the peer replaces it.
    Replaced,
    /// This node closed the session on request.
    Disconnected,
    /// This node stops.
    Stopped,
}

/// Next action of the transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a frame over a direct session. It may be lost.
    Send {
        /// The receiver.
        to: NodeName,
        /// The frame.
        frame: Frame,
    },
    /// A relayed session begins, with the peer's greeting.
    Up(Route, Box<Greeting>),
    /// A relayed session was closed.
    Down(Route, End),
    /// Pass a message to the handler of its channel.
    Receive {
        /// The sender.
        from: NodeName,
        /// Its channel.
        channel: u8,
        /// Its bytes.
        body: Bytes,
    },
}

#[derive(Debug)]
struct Relayed {
    route: Route,
    sent: u64,
    received: u64,
    silence: SilenceDetector,
    is_disconnected: bool,
}

/// The search for a relay to one node.
#[derive(Debug)]
struct Search {
    next_at: MonotonicTime,
    wait: Duration,
    urgent_until: MonotonicTime,
    sighting: Option<Sighting>,
    /// The session that is being opened.
    opening: Option<Route>,
}

/// A boot that relays have reached without interruption.
#[derive(Debug)]
struct Sighting {
    peer: NodeBoot,
    via: NodeName,
    first: MonotonicTime,
    last: MonotonicTime,
}

/// One node's relayed sessions, and its work as a relay.
#[derive(Debug)]
pub struct Relays {
    me: NodeName,
    /// The direct sessions.
    direct: SortedMap<NodeName, NodeBoot>,
    /// Nodes that this one dials, and whose names are greater.
    wanted: BTreeSet<NodeName>,
    searches: SortedMap<NodeName, Search>,
    sessions: SortedMap<NodeName, Relayed>,
    next_heartbeat: MonotonicTime,
    /// Silence after which a relayed session is closed.
    silent_after: Duration,
    last_session: u64,
    /// Number of searches so far. It selects the nodes to ask.
    search_count: usize,
    is_stopped: bool,
}

impl Relays {
    /// Creates the state of a node without sessions.
    pub const fn new(me: NodeName) -> Self {
        Self {
            me,
            direct: SortedMap::new(),
            wanted: BTreeSet::new(),
            searches: SortedMap::new(),
            sessions: SortedMap::new(),
            next_heartbeat: MonotonicTime::ZERO,
            silent_after: SILENT_AFTER,
            last_session: 0,
            search_count: 0,
            is_stopped: false,
        }
    }

    /// The cluster's lease has this length.
    pub fn handle_lease(&mut self, lease: Duration) {
        self.silent_after = silence_limit(SILENT_AFTER, lease);
        for (_, session) in self.sessions.iter_mut() {
            session.silence.set_limit(self.silent_after, HEARTBEAT_EVERY);
        }
    }

    /// This node wants a session with `node`. Returns true if that is new.
    pub fn handle_known(&mut self, now: MonotonicTime, node: &NodeName) -> bool {
        let is_new = self.me < *node && self.wanted.insert(node.clone());
        if is_new {
            self.begin_search(now, node, false);
        }
        is_new
    }

    /// This node no longer wants a new session with `node`.
    pub fn handle_forgotten(&mut self, node: &NodeName) {
        self.wanted.remove(node);
        self.searches.remove(node);
    }

    /// A direct session begins. Carry out the effects before it is announced.
    pub fn handle_direct_up(&mut self, now: MonotonicTime, peer: &NodeInfo) -> Vec<Action> {
        self.direct.insert(peer.name().clone(), peer.id.clone());
        self.searches.remove(peer.name());
        self.end(now, peer.name(), End::Replaced)
    }

    /// A direct session was closed. `was_silent` is true if the reason was that no messages arrived.
    pub fn handle_direct_down(
        &mut self,
        now: MonotonicTime,
        peer: &NodeName,
        was_silent: bool,
    ) -> Vec<Action> {
        self.direct.remove(peer);
        self.begin_search(now, peer, was_silent);
        self.end_all(now, |session| (session.route.via == *peer).then_some(End::Closed))
    }

    /// The next tick closes the relayed session with this boot, if there is one.
    pub fn handle_disconnect(&mut self, peer: &NodeBoot) {
        if let Some(session) = self.sessions.get_mut(&peer.node).filter(|it| it.route.peer == *peer) {
            session.is_disconnected = true;
        }
    }

    /// This node stops. It closes its relayed sessions, and accepts no others.
    pub fn handle_stop(&mut self, now: MonotonicTime) -> Vec<Action> {
        self.is_stopped = true;
        self.searches.clear();
        self.end_all(now, |_| Some(End::Stopped))
    }

    /// A frame arrived over a direct session. `greeting` is this node's, if [`Frame::needs_greeting`].
    pub fn handle_frame(
        &mut self,
        now: MonotonicTime,
        from: &NodeBoot,
        frame: Frame,
        greeting: Option<Greeting>,
    ) -> Vec<Action> {
        let reply = |frame| Action::Send { to: from.node.clone(), frame };
        match frame {
            _ if self.is_stopped => Vec::new(),
            Frame::Find(node) => {
                self.relay_for(&node).cloned().map(Frame::Found).map(reply).into_iter().collect()
            }
            Frame::Found(peer) => {
                greeting.and_then(|ours| self.handle_found(now, &from.node, peer, ours)).into_iter().collect()
            }
            Frame::Forward(to, message) if self.relay_for(&to.node) == Some(&to) => {
                vec![Action::Send { to: to.node, frame: Frame::Deliver(from.clone(), message) }]
            }
            Frame::Forward(_, Message { content: Content::Close, .. }) => Vec::new(),
            Frame::Forward(to, Message { session, .. }) => {
                vec![reply(Frame::Deliver(to, Message { session, content: Content::Close }))]
            }
            Frame::Deliver(peer, Message { session, content }) => {
                self.handle_message(now, Route { peer, via: from.node.clone(), session }, content, greeting)
            }
        }
    }

    /// Call this at the time of [`Self::wake_at`], and after [`Self::handle_disconnect`].
    pub fn handle_tick(&mut self, now: MonotonicTime) -> Vec<Action> {
        let mut actions = self.end_all(now, |session| session.is_disconnected.then_some(End::Disconnected));
        if now >= self.next_heartbeat {
            self.next_heartbeat = now + HEARTBEAT_EVERY;
            actions.extend(
                self.end_all(now, |session| session.silence.handle_heartbeat().then_some(End::Silence)),
            );
            actions
                .extend(self.sessions.values().map(|it| it.route.send(Content::Heartbeat { sent: it.sent })));
        }
        actions.extend(self.search(now));
        actions
    }

    /// Numbers a message for `to`, and passes it to `send` with the relay's name. A message that `send` rejects leaves no gap.
    /// `None`: there is no relayed session with `to`.
    pub fn cast<E>(
        &mut self,
        to: &NodeName,
        channel: u8,
        body: Bytes,
        send: impl FnOnce(&NodeName, &Frame) -> Result<(), E>,
    ) -> Option<Result<(), E>> {
        let Relayed { route, sent, .. } = self.sessions.get_mut(to)?;
        let frame = route.frame(Content::Cast { number: *sent + 1, channel, body });
        Some(send(&route.via, &frame).map(|()| *sent += 1))
    }

    /// Time of the next tick. `None` while all wanted sessions are direct.
    pub fn wake_at(&self) -> Option<MonotonicTime> {
        let heartbeat = (!self.sessions.is_empty()).then_some(self.next_heartbeat);
        self.searches.values().map(|search| search.next_at).chain(heartbeat).min()
    }

    /// Returns the boot of `node` that this node can forward to.
    fn relay_for(&self, node: &NodeName) -> Option<&NodeBoot> {
        self.direct.get(node)
    }

    fn begin_search(&mut self, now: MonotonicTime, node: &NodeName, is_urgent: bool) {
        let has_session = self.direct.contains_key(node) || self.sessions.contains_key(node);
        if has_session || self.is_stopped || !self.wanted.contains(node) {
            return;
        }
        let (next_at, urgent_until) =
            if is_urgent { (now, now + URGENT_FOR) } else { (now + HEARTBEAT_EVERY, MonotonicTime::ZERO) };
        let search = Search { next_at, wait: HEARTBEAT_EVERY, urgent_until, sighting: None, opening: None };
        self.searches.insert(node.clone(), search);
    }

    fn search(&mut self, now: MonotonicTime) -> Vec<Action> {
        let relays: Vec<&NodeName> = self.direct.values().map(|relay| &relay.node).collect();
        let mut actions = Vec::new();
        for (node, search) in self.searches.iter_mut().filter(|(_, search)| search.next_at <= now) {
            search.next_at = now + search.wait;
            search.opening = None;
            search.wait = Backoff::new(HEARTBEAT_EVERY, FIND_EVERY_MAX).next(search.wait);
            search.sighting.take_if(|seen| now.since(seen.last) > SILENT_AFTER * 2);
            self.search_count += 1;
            let first = self.search_count * ASKED_MAX % relays.len().max(1);
            let next = relays.iter().copied().cycle().skip(first).take(ASKED_MAX);
            let asked: BTreeSet<&NodeName> = next.chain(search.sighting.as_ref().map(|it| &it.via)).collect();
            let find = |to: &NodeName| Action::Send { to: to.clone(), frame: Frame::Find(node.clone()) };
            actions.extend(asked.into_iter().map(find));
        }
        actions
    }

    fn handle_found(
        &mut self,
        now: MonotonicTime,
        via: &NodeName,
        peer: NodeBoot,
        ours: Greeting,
    ) -> Option<Action> {
        let search = self.searches.get_mut(&peer.node).filter(|search| search.opening.is_none())?;
        let first = search.sighting.take().filter(|seen| seen.peer == peer).map_or(now, |seen| seen.first);
        search.sighting = Some(Sighting { peer: peer.clone(), via: via.clone(), first, last: now });
        if now >= search.urgent_until && now.since(first) < DIRECT_WITHIN {
            search.next_at = now + HEARTBEAT_EVERY;
            search.wait = HEARTBEAT_EVERY;
            return None;
        }
        self.last_session += 1;
        search.next_at = now + SILENT_AFTER;
        let route = search.opening.insert(Route { peer, via: via.clone(), session: self.last_session });
        Some(route.send(Content::Open(Box::new(ours))))
    }

    fn handle_message(
        &mut self,
        now: MonotonicTime,
        route: Route,
        content: Content,
        ours: Option<Greeting>,
    ) -> Vec<Action> {
        let from = route.peer.node.clone();
        let Some(session) = self.sessions.get_mut(&from).filter(|session| session.route == route) else {
            return self.handle_opening(now, route, content, ours);
        };
        session.silence.handle_received();
        match content {
            Content::Cast { number, channel, body } if number == session.received + 1 => {
                session.received = number;
                vec![Action::Receive { from, channel, body }]
            }
            Content::Heartbeat { sent } if sent <= session.received => Vec::new(),
            _ => self.end(now, &from, End::Closed),
        }
    }

    /// Handles a message that belongs to no present session.
    fn handle_opening(
        &mut self,
        now: MonotonicTime,
        route: Route,
        content: Content,
        ours: Option<Greeting>,
    ) -> Vec<Action> {
        let node = route.peer.node.clone();
        let search = self.searches.get_mut(&node).filter(|search| search.opening.as_ref() == Some(&route));
        let was_opening = search.is_some();
        if let Some(search) = search {
            search.next_at = now + search.wait;
            search.opening = None;
        }

        // Another boot keeps its name until its own session is closed.
        let is_replaceable = |it: &Relayed| it.route.peer == route.peer && it.route.session < route.session;
        let is_free = !self.direct.contains_key(&node) && self.sessions.get(&node).is_none_or(is_replaceable);
        let fits = |ours: &Greeting, theirs: &Greeting| {
            is_free && theirs.info.id == route.peer && ours.check_peer(theirs).is_ok()
        };

        let (mut actions, theirs) = match (content, ours) {
            (Content::Open(theirs), Some(ours)) if fits(&ours, &theirs) => {
                let mut actions = self.end(now, &node, End::Replaced);
                actions.push(route.send(Content::Accept(Box::new(ours))));
                (actions, theirs)
            }
            (Content::Accept(theirs), Some(ours)) if was_opening && fits(&ours, &theirs) => {
                (Vec::new(), theirs)
            }
            (Content::Close, _) => return Vec::new(),
            _ => return vec![route.send(Content::Close)],
        };

        let silence = SilenceDetector::new(self.silent_after, HEARTBEAT_EVERY);
        self.searches.remove(&node);
        let session = Relayed { route: route.clone(), sent: 0, received: 0, silence, is_disconnected: false };
        self.sessions.insert(node, session);
        actions.push(Action::Up(route, theirs));
        actions
    }

    fn end_all(
        &mut self,
        now: MonotonicTime,
        mut reason: impl FnMut(&mut Relayed) -> Option<End>,
    ) -> Vec<Action> {
        let ended: Vec<(NodeName, End)> = self
            .sessions
            .iter_mut()
            .filter_map(|(node, it)| reason(it).map(|end| (node.clone(), end)))
            .collect();
        ended.iter().flat_map(|(node, end)| self.end(now, node, *end)).collect()
    }

    fn end(&mut self, now: MonotonicTime, node: &NodeName, reason: End) -> Vec<Action> {
        let Some(Relayed { route, .. }) = self.sessions.remove(node) else { return Vec::new() };
        self.begin_search(now, node, reason != End::Disconnected);
        vec![route.send(Content::Close), Action::Down(route, reason)]
    }
}
