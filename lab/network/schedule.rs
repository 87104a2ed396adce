//! The effects of the simulated network's planned events.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::Instant;
use tumen_core::cluster::transport::silence_limit;
use tumen_core::ids::{NodeBoot, NodeName};

use super::state::{Call, Destination, Lane, PendingRequest, ScheduledEvent, Slot, Stage, State};
use tumen_actors::transport::{
    Channel, DATA_LEN_MAX, DownReason, Event, LaneError, ReplyHandler, SendError, Service, Session,
    Subscriber,
};

impl State {
    /// Handles an event that was planned for `at`, unless a standstill postpones it.
    pub(super) fn handle_due(&mut self, at: Instant, action: ScheduledEvent) {
        let is_postponed = self.standstill.is_some() && self.belongs_to_maintenance(&action);
        match &mut self.standstill {
            Some((_, postponed)) if is_postponed => postponed.push((at, action)),
            _ => self.handle(action),
        }
    }

    /// Dials are repeated without end. A directory holds a request until its upkeep continues or it has news.
    fn belongs_to_maintenance(&self, action: &ScheduledEvent) -> bool {
        match action {
            ScheduledEvent::Dials { .. } => true,
            ScheduledEvent::Expire { link, end, id } => {
                let request = self.links.get(link).and_then(|link| link.ends[*end].requests.get(id));
                request.is_some_and(|request| request.service == Service::Directory)
            }
            _ => false,
        }
    }

    pub(super) fn end_standstill(&mut self) {
        let Some((since, postponed)) = self.standstill.take() else { return };
        for (at, action) in postponed {
            self.schedule_after(at.saturating_duration_since(since), action);
        }
    }

    fn handle(&mut self, action: ScheduledEvent) {
        let node = match &action {
            ScheduledEvent::Dials { node, .. }
            | ScheduledEvent::Handshake { node, .. }
            | ScheduledEvent::DialFailed { node, .. } => *node,
            ScheduledEvent::SessionUp { link, end }
            | ScheduledEvent::Control { link, end, .. }
            | ScheduledEvent::Request { link, end, .. }
            | ScheduledEvent::Reply { link, end, .. }
            | ScheduledEvent::Expire { link, end, .. }
            | ScheduledEvent::Closed { link, end }
            | ScheduledEvent::Silence { link, end, .. } => match self.links.get(link) {
                Some(link) if link.ends[*end].stage != Stage::Closed => link.ends[*end].node,
                _ => return,
            },
        };

        if !self.nodes[node].alive {
            return;
        }
        if self.nodes[node].frozen {
            self.nodes[node].missed.push(action);
            return;
        }

        self.trace_arrival(&action);
        match action {
            ScheduledEvent::Dials { node, at } => self.dial(node, at),
            ScheduledEvent::Handshake { node, dial } => self.handshake(node, dial),
            ScheduledEvent::DialFailed { node, dial, probe } => self.handle_dial_failed(node, dial, probe),
            ScheduledEvent::SessionUp { link, end } => self.handle_up(link, end),
            ScheduledEvent::Control { link, end, channel, body } => {
                self.handle_control(link, end, channel, body);
            }
            ScheduledEvent::Request { link, end, service, id, within, body } => {
                let now = Instant::now();
                self.handle_request(link, end, service, id, now + within, body);
            }
            ScheduledEvent::Reply { link, end, id, outcome } => self.complete(link, end, id, outcome),
            ScheduledEvent::Expire { link, end, id } => self.complete(link, end, id, Err(LaneError::Timeout)),
            ScheduledEvent::Closed { link, end } => self.close(link, end, DownReason::Closed),
            ScheduledEvent::Silence { link, end, since } => {
                if self.links[&link].ends[end].silent_since == Some(since) {
                    self.close(link, end, DownReason::Silence);
                }
            }
        }
    }

    // Sending and arriving.

    /// Returns the link's id and this node's end of it, if the session with `to` is up.
    pub(super) fn session(&self, node: usize, to: &NodeName) -> Option<(u64, usize)> {
        let link = *self.nodes[node].links.get(to)?;
        let end = self.links.get(&link)?.ends.iter().position(|end| end.node == node)?;
        (self.links[&link].ends[end].stage == Stage::Up).then_some((link, end))
    }

    pub(super) fn cast(
        &mut self,
        node: usize,
        to: &NodeName,
        channel: Channel,
        body: &[u8],
    ) -> Result<(), SendError> {
        let (link, end) = self.session(node, to).ok_or(SendError::NoSession)?;
        let window = self.links.get_mut(&link).map(|link| &mut link.ends[end].window);
        if !window.is_some_and(|window| window.reserve(body.len() as u64)) {
            self.nodes[node].counts.overloaded += 1;
            return Err(SendError::Overloaded);
        }
        self.nodes[node].sent.add(body.len());
        let body = Bytes::copy_from_slice(body);
        let destination = Destination { link, to: 1 - end, lane: Lane::Control };
        self.transmit(destination, ScheduledEvent::Control { link, end: 1 - end, channel, body });
        Ok(())
    }

    fn handle_control(&mut self, link: u64, end: usize, channel: Channel, body: Bytes) {
        let Some(ends) = self.links.get_mut(&link).map(|link| &mut link.ends) else { return };
        let sender = &mut ends[1 - end];
        sender.received += body.len() as u64;
        sender.window.handle_confirmed(sender.received);
        let node = ends[end].node;
        let session = ends[end].session.clone();
        match self.nodes[node].handlers.control[channel as usize].clone() {
            Some(handler) => self.calls.push(Call::Handle(handler, session, body)),
            None => self.nodes[node].counts.unhandled += 1,
        }
    }

    pub(super) fn request(
        &mut self,
        node: usize,
        to: &NodeName,
        service: Service,
        within: Duration,
        body: Bytes,
        done: ReplyHandler,
    ) -> Result<(), (SendError, ReplyHandler)> {
        let Some((link, end)) = self.session(node, to) else { return Err((SendError::NoSession, done)) };
        if body.len() > DATA_LEN_MAX {
            return Err((SendError::TooLong { len: body.len(), max: DATA_LEN_MAX }, done));
        }

        let settings = &self.nodes[node].settings;
        let Some(it) = self.links.get_mut(&link).map(|link| &mut link.ends[end]) else {
            return Err((SendError::NoSession, done));
        };
        let full = it.requests.len() >= settings.requests_max
            || it.request_bytes + body.len() > settings.data_window;
        if full && !service.passes_full_lane(it.requests.len(), settings.requests_max) {
            self.nodes[node].counts.overloaded += 1;
            return Err((SendError::Overloaded, done));
        }

        let id = it.request_count;
        it.request_count += 1;
        it.request_bytes += body.len();
        let expiry = Slot { at: Instant::now() + within, number: self.scheduled_count };
        it.requests.insert(id, PendingRequest { done, len: body.len(), service, expiry });
        self.nodes[node].sent.add(body.len());
        self.schedule_at(expiry.at, ScheduledEvent::Expire { link, end, id });

        let destination = Destination { link, to: 1 - end, lane: Lane::Data };
        self.transmit(destination, ScheduledEvent::Request { link, end: 1 - end, service, id, within, body });
        Ok(())
    }

    fn handle_request(
        &mut self,
        link: u64,
        end: usize,
        service: Service,
        id: u64,
        deadline: Instant,
        body: Bytes,
    ) {
        let it = &self.links[&link].ends[end];
        let node = it.node;
        let session = it.session.clone();
        match self.nodes[node].handlers.requests[service as usize].clone() {
            Some(server) => {
                self.calls.push(Call::Serve { server, service, link, end, session, id, deadline, body });
            }
            None => self.reply(link, end, id, Err(LaneError::NotServed)),
        }
    }

    /// Sends a reply from `end` to the other one.
    pub(super) fn reply(&mut self, link: u64, end: usize, id: u64, outcome: Result<Bytes, LaneError>) {
        if let Some(link) = self.links.get(&link) {
            self.nodes[link.ends[end].node].sent.add(outcome.as_ref().map_or(0, Bytes::len));
        }
        let destination = Destination { link, to: 1 - end, lane: Lane::Data };
        self.transmit(destination, ScheduledEvent::Reply { link, end: 1 - end, id, outcome });
    }

    fn complete(&mut self, link: u64, end: usize, id: u64, outcome: Result<Bytes, LaneError>) {
        let Some(it) = self.links.get_mut(&link).map(|link| &mut link.ends[end]) else { return };
        let Some(PendingRequest { done, len, expiry, .. }) = it.requests.remove(&id) else { return };
        it.request_bytes -= len;
        self.schedule.remove(&expiry);
        self.calls.push(Call::Complete(done, outcome));
    }

    /// Puts a message in flight.
    pub(super) fn transmit(&mut self, destination: Destination, action: ScheduledEvent) {
        let Some(link) = self.links.get(&destination.link) else { return };
        let from = link.ends[1 - destination.to].node;
        let to = link.ends[destination.to].node;
        if self.nodes[from].frozen {
            self.nodes[from].unsent.push((destination, action));
            return;
        }

        let breaks = self.conditions.breaks_per_million;
        let latency = self.latency();
        if breaks > 0 && self.rng.random_range(0..1_000_000) < breaks {
            self.break_link(destination.link);
            return;
        }

        let cut = !self.can_reach(from, to);
        let sent_at = self.occupy(from, to, if cut { 0 } else { action.body_len() });
        let Some(end) = self.links.get_mut(&destination.link).map(|link| &mut link.ends[destination.to])
        else {
            return;
        };
        if cut {
            end.held_back.push((destination, action));
        } else {
            let at = end.arrival_time(destination.lane, sent_at + latency);
            self.schedule_at(at, action);
        }
    }

    pub(super) fn can_reach(&self, from: usize, to: usize) -> bool {
        let name = |node: usize| self.nodes[node].local.node.clone();
        self.cuts.is_empty() || !self.cuts.contains(&(name(from), name(to)))
    }

    pub(super) fn latency(&mut self) -> Duration {
        let range = self.conditions.latency.clone();
        if range.is_empty() { range.start } else { self.rng.random_range(range) }
    }

    // Ending.

    pub(super) fn close(&mut self, link: u64, end: usize, reason: DownReason) {
        let Some(it) = self.links.get_mut(&link).map(|link| &mut link.ends[end]) else { return };
        let before = std::mem::replace(&mut it.stage, Stage::Closed);
        if before == Stage::Closed {
            return;
        }

        it.closed.send_replace(true);
        let requests = std::mem::take(&mut it.requests);
        let node = it.node;
        let session = it.session.clone();
        for PendingRequest { done, .. } in requests.into_values() {
            self.calls.push(Call::Complete(done, Err(LaneError::Lost { maybe_delivered: true })));
        }

        let now = self.moment();
        let it = &mut self.nodes[node];
        it.links.remove(&session.peer.node);
        it.dial_schedule.handle_session_down(now, &session.peer.node);
        if before == Stage::Up {
            self.notify(node, Event::SessionDown { peer: session.peer, session: session.number, reason });
        }
        self.schedule_dials(node);

        if self.links[&link].ends.iter().all(|end| end.stage == Stage::Closed) {
            self.links.remove(&link);
        } else {
            let destination = Destination { link, to: 1 - end, lane: Lane::Both };
            self.transmit(destination, ScheduledEvent::Closed { link, end: 1 - end });
        }
    }

    pub(super) fn close_end_of(&mut self, link: u64, node: usize, reason: DownReason) {
        let Some(it) = self.links.get(&link) else { return };
        if let Some(end) = it.ends.iter().position(|end| end.node == node) {
            self.close(link, end, reason);
        }
    }

    pub(super) fn break_link(&mut self, link: u64) {
        self.close(link, 0, DownReason::Closed);
        self.close(link, 1, DownReason::Closed);
    }

    /// Updates which endpoints can be reached, after a partition, a healing, a freeze or a thaw.
    pub(super) fn handle_paths_changed(&mut self) {
        let now = Instant::now();
        let ids: Vec<u64> = self.links.keys().copied().collect();
        for (link, end) in ids.into_iter().flat_map(|link| [(link, 0), (link, 1)]) {
            let ends = &self.links[&link].ends;
            let node = ends[end].node;
            let peer = ends[1 - end].node;
            let is_reachable = self.can_reach(peer, node);
            let silent = !is_reachable || self.nodes[peer].frozen;
            let Some(it) = self.links.get_mut(&link).map(|link| &mut link.ends[end]) else { continue };
            let held_back = if is_reachable { std::mem::take(&mut it.held_back) } else { Vec::new() };
            if !silent {
                it.silent_since = None;
            } else if it.silent_since.is_none() && it.stage != Stage::Closed {
                it.silent_since = Some(now);
                let after = silence_limit(self.nodes[node].settings.silent_after, self.nodes[node].lease);
                self.schedule_after(after, ScheduledEvent::Silence { link, end, since: now });
            }
            for (destination, action) in held_back {
                self.transmit(destination, action);
            }
        }
    }

    // Events and planning.

    pub(super) fn notify(&mut self, node: usize, event: Event) {
        let it = &self.nodes[node];
        if it.alive
            && let Some(subscriber) = it.subscriber.clone()
        {
            self.calls.push(Call::Notify(subscriber, event));
        }
    }

    pub(super) fn subscribe(&mut self, node: usize, subscriber: Subscriber) {
        self.nodes[node].subscriber = Some(subscriber);
        for link in self.nodes[node].links.values().copied().collect::<Vec<_>>() {
            let Some(link) = self.links.get(&link) else { continue };
            for end in link.ends.iter().filter(|end| end.node == node && end.stage == Stage::Up) {
                let event = Event::SessionUp { peer: end.peer.clone(), session: end.session.number };
                let subscriber = self.nodes[node].subscriber.clone();
                self.calls.extend(subscriber.map(|subscriber| Call::Notify(subscriber, event)));
            }
        }
    }

    pub(super) fn sessions(&self, node: usize) -> Vec<Session> {
        let of = |name: &NodeName| {
            let (link, end) = self.session(node, name)?;
            Some(self.links[&link].ends[end].session.clone())
        };
        self.nodes[node].links.keys().filter_map(of).collect()
    }

    pub(super) fn disconnect(&mut self, node: usize, peer: &NodeBoot) {
        if let Some((link, end)) = self.session(node, &peer.node)
            && self.links[&link].ends[end].session.peer == *peer
        {
            self.close(link, end, DownReason::Disconnected);
        }
    }

    pub(super) fn abandon_requests(&mut self, node: usize, peer: &NodeBoot, services: &[Service]) {
        let Some((link, end)) = self.session(node, &peer.node) else { return };
        let it = &self.links[&link].ends[end];
        if it.session.peer != *peer {
            return;
        }
        let selected = it.requests.iter().filter(|(_, request)| services.contains(&request.service));
        for id in selected.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.complete(link, end, id, Err(LaneError::Lost { maybe_delivered: true }));
        }
    }

    pub(super) fn schedule_after(&mut self, after: Duration, action: ScheduledEvent) {
        self.schedule_at(Instant::now() + after, action);
    }

    pub(super) fn schedule_at(&mut self, at: Instant, action: ScheduledEvent) {
        self.schedule.insert(Slot { at, number: self.scheduled_count }, action);
        self.scheduled_count += 1;
    }
}
