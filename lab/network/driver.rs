//! The only task of a simulated network: it handles planned events at their time, and calls the handlers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tumen_core::ids::{NodeBoot, NodeName};

use super::state::{Call, Inner, Slot, Stage, State};
use tumen_actors::transport::bulk_stream::{BulkSink, BulkStream, Chunk, ServeBulk};
use tumen_actors::transport::{
    DATA_LEN_MAX, DownReason, Handlers, IncomingRequest, LaneError, ReplyHandler, ReplyTo, Responder,
    SendError, ServeError, Service, Session,
};
use tumen_actors::watch;

/// Runs the simulated network until it is dropped.
pub(super) async fn drive(network: Weak<Inner>, wake: Arc<Notify>) {
    loop {
        let Some(network) = network.upgrade() else { return };
        let next = {
            let mut state = network.state.lock();
            let now = Instant::now();
            while let Some(entry) = state.schedule.first_entry().filter(|entry| entry.key().at <= now) {
                let (Slot { at, .. }, action) = entry.remove_entry();
                state.handle_due(at, action);
            }
            if state.calls.is_empty() {
                state.driver_due_at = state.schedule.first_key_value().map(|(slot, _)| slot.at);
                Ok(state.driver_due_at)
            } else {
                state.driver_due_at = Some(now);
                Err(std::mem::take(&mut state.calls))
            }
        };

        match next {
            Err(calls) => run_calls(&network, calls),
            Ok(next) => {
                drop(network);
                match next {
                    Some(at) => drop(tokio::time::timeout_at(at, wake.notified()).await),
                    None => wake.notified().await,
                }
            }
        }
    }
}

fn run_calls(network: &Arc<Inner>, calls: Vec<Call>) {
    let mut calls = calls.into_iter().peekable();
    while let Some(call) = calls.next() {
        // Like a real reader, this serves requests together that arrived together for the same service.
        let outcome = catch_unwind(AssertUnwindSafe(|| match call {
            Call::Handle(handler, session, body) => handler(&session, body),
            Call::Notify(subscriber, event) => subscriber(event),
            Call::Complete(done, outcome) => done.complete(outcome),
            Call::Serve { server, service, link, end, session, id, deadline, body } => {
                let to = Arc::new(SimulatedReplySender { network: Arc::clone(network), link, end, session });
                let incoming = |id, deadline, body| {
                    let to: Arc<dyn ReplyTo> = to.clone();
                    IncomingRequest { body, deadline, reply: Responder::new(to, id) }
                };
                let mut batch = vec![incoming(id, deadline, body)];
                let same = |call: &Call| matches!(call, Call::Serve { service: s, link: l, end: e, .. } if (*s, *l, *e) == (service, link, end));
                while let Some(Call::Serve { id, deadline, body, .. }) = calls.next_if(same) {
                    batch.push(incoming(id, deadline, body));
                }
                server.serve(&mut batch);
            }
        }));

        if outcome.is_err() {
            tracing::error!("message handler panicked, its message is lost");
        }
    }
}

/// Sends the replies to the requests of one end.
struct SimulatedReplySender {
    network: Arc<Inner>,
    link: u64,
    end: usize,
    session: Session,
}

impl ReplyTo for SimulatedReplySender {
    fn session(&self) -> &Session {
        &self.session
    }

    fn is_closed(&self) -> bool {
        !self.network.change(|state| self.is_open(state))
    }

    fn reply(&self, id: u64, encode: &mut dyn FnMut(&mut BytesMut)) {
        let mut body = BytesMut::new();
        encode(&mut body);
        let outcome = if body.len() > DATA_LEN_MAX { Err(LaneError::ReplyLost) } else { Ok(body.freeze()) };
        self.send_reply(id, outcome);
    }

    fn fail(&self, id: u64, failure: ServeError) {
        self.send_reply(id, Err(failure.into()));
    }
}

impl SimulatedReplySender {
    fn is_open(&self, state: &State) -> bool {
        state.links.get(&self.link).is_some_and(|link| link.ends[self.end].stage == Stage::Up)
    }

    fn send_reply(&self, id: u64, outcome: Result<Bytes, LaneError>) {
        self.network.change(|state| {
            if self.is_open(state) {
                state.reply(self.link, self.end, id, outcome);
            }
        });
    }
}

// Interventions by tests.

impl State {
    fn index(&self, node: &NodeName) -> Option<usize> {
        self.nodes.iter().rposition(|it| it.local.node == *node)
    }

    pub(super) fn freeze(&mut self, node: &NodeName) {
        if let Some(index) = self.index(node) {
            self.nodes[index].frozen = true;
            self.handle_paths_changed();
        }
    }

    pub(super) fn thaw(&mut self, node: &NodeName) {
        let Some(index) = self.index(node) else { return };
        let it = &mut self.nodes[index];
        it.frozen = false;
        let missed = std::mem::take(&mut it.missed);
        let unsent = std::mem::take(&mut it.unsent);
        self.handle_paths_changed();
        for action in missed {
            self.schedule_after(Duration::ZERO, action);
        }
        for (destination, action) in unsent {
            self.transmit(destination, action);
        }
    }

    /// Returns the callers that waited for replies in the crashed node. They must be dropped without the lock.
    pub(super) fn crash(&mut self, node: &NodeBoot) -> Vec<ReplyHandler> {
        let Some(index) = self.nodes.iter().position(|it| it.local == *node) else { return Vec::new() };
        self.end(index, false)
    }

    /// As [`State::crash`], but the node receives the end of its sessions.
    pub(super) fn stop(&mut self, index: usize) -> Vec<ReplyHandler> {
        self.end(index, true)
    }

    pub(super) fn end_all(&mut self) -> Vec<ReplyHandler> {
        (0..self.nodes.len()).flat_map(|index| self.end(index, false)).collect()
    }

    fn end(&mut self, index: usize, is_notified: bool) -> Vec<ReplyHandler> {
        let it = &mut self.nodes[index];
        it.frozen = false;
        it.missed.clear();
        it.unsent.clear();
        it.started = false;
        it.alive = is_notified && it.alive;
        let mut waiting = Vec::new();
        for link in it.links.values().copied().collect::<Vec<_>>() {
            if !is_notified && let Some(link) = self.links.get_mut(&link) {
                for end in link.ends.iter_mut().filter(|end| end.node == index) {
                    waiting
                        .extend(std::mem::take(&mut end.requests).into_values().map(|request| request.done));
                }
            }
            self.close_end_of(link, index, DownReason::Stopped);
        }
        let it = &mut self.nodes[index];
        it.alive = false;
        // The registered handlers may own the node's transport, and thereby the whole network.
        it.handlers = Handlers::default();
        it.subscriber = None;
        waiting
    }

    pub(super) fn break_session(&mut self, one: &NodeName, other: &NodeName) {
        let link = self.index(one).and_then(|index| self.session(index, other));
        if let Some((link, _)) = link {
            self.break_link(link);
        }
    }
}

// Bulk transfers: one task for each, which exits when the session closes.

pub(super) fn open_bulk(
    network: &Arc<Inner>,
    node: usize,
    to: &NodeName,
    service: Service,
    header: Bytes,
) -> Result<BulkSink, LaneError> {
    let state = network.state.lock();
    let (link, end) = state.session(node, to).ok_or(SendError::NoSession)?;
    let ends = &state.links[&link].ends;
    let closed = ends[end].closed.subscribe();
    let peer = ends[1 - end].node;
    let server = state.nodes[peer].handlers.bulk[service as usize].clone();
    let transfer = BulkTransfer { network: Arc::clone(network), from: node, to: peer, closed };
    let from = ends[1 - end].session.clone();
    drop(state);
    let server = server.ok_or(LaneError::NotServed)?;
    let (chunks, queue) = mpsc::channel(4);
    let (reply_to, outcome) = oneshot::channel();
    tokio::spawn(async move {
        // The caller may have stopped waiting.
        drop(reply_to.send(transfer.run(server, from, header, queue).await));
    });
    Ok(BulkSink::new(chunks, outcome))
}

struct BulkTransfer {
    network: Arc<Inner>,
    from: usize,
    to: usize,
    closed: watch::Receiver<bool>,
}

impl BulkTransfer {
    async fn run(
        mut self,
        server: Arc<dyn ServeBulk>,
        from: Session,
        header: Bytes,
        mut queue: mpsc::Receiver<Chunk>,
    ) -> Result<Bytes, LaneError> {
        self.transmit(header.len()).await?;
        let (chunks, stream) = mpsc::channel(4);
        let (reply_to, reply) = oneshot::channel();
        server.serve_bulk(BulkStream::new(from, header, stream, reply_to));

        loop {
            let chunk = queue.recv().await.ok_or(LaneError::Lost { maybe_delivered: true })?;
            let (len, last) = match &chunk {
                Chunk::Data(bytes) => (bytes.len(), false),
                Chunk::End => (0, true),
            };
            self.transmit(len).await?;
            self.network.state.lock().trace_chunk(self.from, self.to, len);
            tokio::select! {
                biased;
                sent = chunks.send(chunk) => sent.map_err(|_| LaneError::Unanswered)?,
                () = wait_closed(&mut self.closed) => return Err(LaneError::Lost { maybe_delivered: true }),
            }
            if last {
                break;
            }
        }

        let reply = tokio::select! {
            biased;
            reply = reply => reply.map_err(|_| LaneError::Unanswered)?,
            () = wait_closed(&mut self.closed) => return Err(LaneError::Lost { maybe_delivered: true }),
        };
        self.transmit(0).await?;
        Ok(reply)
    }

    /// Waits until `len` bytes have arrived. While the connection is partitioned, waits until it is healed or the
    /// session closes.
    async fn transmit(&mut self, len: usize) -> Result<(), LaneError> {
        loop {
            let (open, until) = {
                let mut state = self.network.state.lock();
                let frozen = state.nodes[self.from].frozen || state.nodes[self.to].frozen;
                let latency = state.latency();
                match state.can_reach(self.from, self.to) && !frozen {
                    true => (true, state.occupy(self.from, self.to, len) + latency),
                    false => (false, Instant::now() + Duration::from_millis(1)),
                }
            };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(until) => if open { return Ok(()) },
                () = wait_closed(&mut self.closed) => return Err(LaneError::Lost { maybe_delivered: true }),
            }
        }
    }
}

async fn wait_closed(closed: &mut watch::Receiver<bool>) {
    // An error means that the session no longer exists.
    drop(closed.wait_for(|closed| *closed).await);
}
