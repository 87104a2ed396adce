//! Dials between simulated nodes, their results, and the decision whether two nodes become peers.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::transport::dial_schedule::{Dial, Target};

use super::state::{Destination, End, Lane, Link, ScheduledEvent, Stage, State, epoch};
use tumen_actors::transport::{DownReason, Event, Probe, Session};

/// Relation between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// They become peers.
    Peers,
    /// They are peers already, in a session that both have.
    PeersAlready,
    /// Another boot of the same name has a session, and may be dead.
    Wait,
}

impl State {
    pub(super) fn schedule_dials(&mut self, node: usize) {
        let origin = self.origin;
        let now = Instant::now();
        let it = &mut self.nodes[node];
        if !it.started || !it.alive {
            return;
        }
        let Some(due) = it.dial_schedule.next_due() else { return };
        let at = (origin + due.since(epoch())).max(now);
        if it.dials_at.is_none_or(|planned| at < planned || planned < now) {
            it.dials_at = Some(at);
            self.schedule_at(at, ScheduledEvent::Dials { node, at });
        }
    }

    pub(super) fn dial(&mut self, node: usize, at: Instant) {
        if self.nodes[node].dials_at != Some(at) {
            return;
        }
        self.nodes[node].dials_at = None;
        let now = self.moment();
        for dial in self.nodes[node].dial_schedule.take_due_dials(now) {
            self.nodes[node].sent.dials += 1;
            let within = self.nodes[node].settings.handshake_within;
            let (found, after) = self.probe(node, &dial.address, self.nodes[node].settings.dial_within);
            match (found, self.node_at(&dial.address)) {
                (Probe::Accepted, Some(other)) if self.nodes[other].frozen => {
                    self.schedule_after(within, ScheduledEvent::DialFailed { node, dial, probe: found });
                }
                (Probe::Accepted, _) => {
                    let after = after + self.latency() * 2;
                    self.schedule_after(after, ScheduledEvent::Handshake { node, dial });
                }
                (Probe::Refused | Probe::Silent, _) => {
                    self.schedule_after(after, ScheduledEvent::DialFailed { node, dial, probe: found });
                }
            }
        }
        self.schedule_dials(node);
    }

    /// Returns the node that listens at an address, or did. A search replaces a name by its addresses only if it has several.
    fn node_at(&self, address: &str) -> Option<usize> {
        if address != super::ALL_NODES {
            return self.addresses.get(address).copied();
        }
        let mut running = (0..self.nodes.len()).filter(|node| self.nodes[*node].alive);
        let first = running.next();
        if running.next().is_none() { first } else { None }
    }

    /// Returns what a dial by `node` would find, and after what time.
    pub(super) fn probe(&mut self, node: usize, address: &str, within: Duration) -> (Probe, Duration) {
        let round_trip = (self.latency() + self.latency()).min(within);
        let Some(other) = self.node_at(address) else { return (Probe::Refused, round_trip) };
        if !self.can_reach(node, other) || !self.can_reach(other, node) {
            (Probe::Silent, within)
        } else if self.nodes[other].alive {
            (Probe::Accepted, round_trip)
        } else {
            (Probe::Refused, round_trip)
        }
    }

    pub(super) fn handle_dial_failed(&mut self, node: usize, dial: Dial, probe: Probe) {
        let now = self.moment();
        let attempt = self.nodes[node].dial_schedule.handle_failed(now, &dial.target);
        let expected = match dial.target {
            Target::Seed(_) => {
                // Simulated nodes do not log the cause.
                drop(self.nodes[node].dial_schedule.handle_cause(now, &dial.target, &format!("{probe:?}")));
                None
            }
            Target::Node(name) => Some(name),
        };
        self.notify(node, Event::DialFailed { address: dial.address, node: expected, probe, attempt });
        self.schedule_dials(node);
    }

    pub(super) fn handshake(&mut self, node: usize, dial: Dial) {
        let other = self.node_at(&dial.address);
        let reached = |other: &usize| self.can_reach(node, *other) && self.can_reach(*other, node);
        let responds = |other: &usize| self.nodes[*other].alive && self.nodes[*other].started;
        let Some(other) = other.filter(reached).filter(responds).filter(|other| !self.nodes[*other].frozen)
        else {
            self.handle_dial_failed(node, dial, Probe::Silent);
            return;
        };
        match self.judge(node, other) {
            Ok(verdict @ (Verdict::Peers | Verdict::PeersAlready)) => {
                if verdict == Verdict::Peers {
                    self.connect(node, other);
                }
                let now = self.moment();
                let met = self.nodes[other].local.node.clone();
                self.nodes[node].dial_schedule.handle_found(now, &dial.target, &met);
            }
            Ok(Verdict::Wait) => self.handle_dial_failed(node, dial, Probe::Accepted),
            Err((rejection, by_dialler)) => self.reject(node, other, dial, rejection, by_dialler),
        }
        self.schedule_dials(node);
    }

    fn reject(&mut self, node: usize, other: usize, dial: Dial, rejection: PeerRejection, by_dialler: bool) {
        let now = self.moment();
        if rejection == PeerRejection::Itself {
            self.nodes[node].dial_schedule.handle_found_self(&dial.target);
            self.notify(node, Event::Rejected { address: dial.address, rejection, by_us: true });
            return;
        }
        self.nodes[node].dial_schedule.handle_rejected(now, &dial.target);
        let theirs = self.nodes[node].address.clone();
        self.nodes[if by_dialler { node } else { other }].counts.rejected += 1;
        self.notify(
            other,
            Event::Rejected { address: theirs, rejection: rejection.clone(), by_us: !by_dialler },
        );
        self.notify(node, Event::Rejected { address: dial.address, rejection, by_us: by_dialler });
    }

    /// Decides whether two nodes become peers. An error contains the reason for the rejection, and true if it is the
    /// dialler that rejects.
    fn judge(&mut self, dialler: usize, other: usize) -> Result<Verdict, (PeerRejection, bool)> {
        let ours = (self.nodes[other].greet)();
        let theirs = (self.nodes[dialler].greet)();
        if dialler == other {
            return Err((PeerRejection::Itself, true));
        }
        if self.nodes[dialler].cookie.as_bytes() != self.nodes[other].cookie.as_bytes() {
            return Err((PeerRejection::Cookie, false));
        }
        ours.check_peer(&theirs).map_err(|rejection| (rejection, false))?;
        theirs.check_peer(&ours).map_err(|rejection| (rejection, true))?;

        for (at, peer, by_dialler) in [(other, dialler, false), (dialler, other, true)] {
            match self.check_name(at, peer) {
                Verdict::Peers => {}
                Verdict::PeersAlready if !by_dialler => {
                    // If the dialler no longer has the same session, it knows that the session is over.
                    if self.check_name(dialler, other) == Verdict::PeersAlready {
                        return Ok(Verdict::PeersAlready);
                    }
                    let link = self.nodes[other].links[&self.nodes[dialler].local.node.clone()];
                    self.close_end_of(link, other, DownReason::Closed);
                }
                Verdict::PeersAlready => {
                    let link = self.nodes[dialler].links[&self.nodes[other].local.node.clone()];
                    self.close_end_of(link, dialler, DownReason::Closed);
                }
                Verdict::Wait if self.is_holder_reachable(at, peer) => {
                    let name = self.nodes[peer].local.node.clone();
                    return Err((PeerRejection::NameTaken(name), by_dialler));
                }
                Verdict::Wait => return Ok(Verdict::Wait),
            }
        }
        Ok(Verdict::Peers)
    }

    /// Checks that `at` can have a session with `peer`. Closes the session of an earlier boot that is known to be dead.
    fn check_name(&mut self, at: usize, peer: usize) -> Verdict {
        let name = self.nodes[peer].local.node.clone();
        let Some(link) = self.nodes[at].links.get(&name).copied() else { return Verdict::Peers };
        let ends = &self.links[&link].ends;
        let old = if ends[0].node == at { ends[1].node } else { ends[0].node };
        if old == peer {
            return Verdict::PeersAlready;
        }
        if self.nodes[old].alive || !self.can_reach(old, at) {
            return Verdict::Wait;
        }
        self.close_end_of(link, at, DownReason::Closed);
        Verdict::Peers
    }

    /// Returns true if `at` can receive messages from the present holder of `peer`'s name.
    fn is_holder_reachable(&self, at: usize, peer: usize) -> bool {
        let link = self.nodes[at].links.get(&self.nodes[peer].local.node);
        let Some(link) = link.and_then(|link| self.links.get(link)) else { return false };
        link.ends.iter().any(|end| end.node == at && end.silent_since.is_none())
    }

    fn connect(&mut self, dialler: usize, other: usize) {
        let now = Instant::now();
        let id = self.link_count;
        self.link_count += 1;
        let greetings = [(self.nodes[other].greet)(), (self.nodes[dialler].greet)()];
        let mut end = |node: usize, peer: usize, greeting, stage| {
            let peer = self.nodes[peer].local.clone();
            let it = &mut self.nodes[node];
            it.session_count += 1;
            it.links.insert(peer.node.clone(), id);
            let session = Session { peer, number: it.session_count };
            End::new(node, session, greeting, stage, it.settings.control_window, now)
        };
        let [of_other, of_dialler] = greetings;
        let ends =
            [end(dialler, other, of_other, Stage::Pending), end(other, dialler, of_dialler, Stage::Pending)];
        self.links.insert(id, Link { ends });
        self.handle_up(id, 0);
        self.transmit(
            Destination { link: id, to: 1, lane: Lane::Both },
            ScheduledEvent::SessionUp { link: id, end: 1 },
        );
        self.handle_paths_changed();
    }

    pub(super) fn handle_up(&mut self, link: u64, end: usize) {
        let Some(it) = self.links.get_mut(&link) else { return };
        let it = &mut it.ends[end];
        it.stage = Stage::Up;
        let node = it.node;
        let peer = it.peer.clone();
        let session = it.session.clone();
        self.nodes[node].dial_schedule.handle_session_up(&session.peer.node);
        self.notify(node, Event::SessionUp { peer, session: session.number });
    }
}
