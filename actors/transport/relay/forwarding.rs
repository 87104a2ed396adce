//! Requests and bulk transfers of relayed sessions: at the caller, at the relay and at the server.
//!
//! ```text
//!  request, header of a transfer:  length (u8) · Envelope · the caller's bytes
//!  the relay's reply:              the server's bytes · 0,  or the number of an error
//! ```
//!
//! A relay sends each request once, and never retries. Its errors state whether the server may have received the
//! request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::SortedMap;
use tumen_core::cluster::transport::relays::Route;
use tumen_core::ids::NodeName;

use super::{ENVELOPE_LEN_MAX, Relay};
use crate::transport::{
    Backend, BulkSink, BulkStream, CHUNK_LEN_MAX, DATA_LEN_MAX, Deadline, IncomingRequest, LaneError,
    ReplyHandler, ReplyTo, Responder, SendError, ServeError, Service, Session,
};
use crate::{codec, task};

/// Maximum number of requests that wait at a relay for their replies. This limit and the next are half of a data lane's
/// defaults, which leaves capacity for the relay's own requests.
const FORWARDED_MAX: usize = 8_192;
/// A relay accepts no further request while those that wait have this many bytes.
const FORWARDED_BYTES_MAX: usize = DATA_LEN_MAX;
/// Set in the number of a relayed session, so that no direct one has it.
const RELAYED: u64 = 1 << 63;

/// Errors of a relay's own request, in the order of their numbers, from 1. The order never changes.
const ERRORS: [LaneError; 6] = [
    LaneError::Lost { maybe_delivered: true },
    LaneError::NotServed,
    LaneError::PeerOverloaded,
    LaneError::Unanswered,
    LaneError::ReplyLost,
    LaneError::Timeout,
];

#[derive(Serialize, Deserialize)]
struct Envelope {
    /// True on the way to the relay, where `node` is the server. False on the way to the server, where it is the caller.
    is_for_relay: bool,
    node: NodeName,
    session: u64,
    service: u8,
}

impl Envelope {
    fn write(&self, buffer: &mut BytesMut) {
        let packed = codec::pack(self);
        buffer.put_u8(u8::try_from(packed.len()).expect("a name has at most 128 bytes"));
        buffer.extend_from_slice(&packed);
    }

    fn wrap(&self, bytes: &[u8]) -> Bytes {
        let mut buffer = BytesMut::new();
        self.write(&mut buffer);
        buffer.extend_from_slice(bytes);
        buffer.freeze()
    }

    /// Returns the envelope, and the bytes that follow it.
    fn read(bytes: &Bytes) -> Option<(Self, Bytes)> {
        let end = 1 + usize::from(*bytes.first()?);
        Some((codec::decode(bytes.get(1..end)?, ENVELOPE_LEN_MAX).ok()?, bytes.slice(end..)))
    }

    /// Returns the server, and the envelope for it.
    fn forwarded(self, caller: &NodeName) -> (NodeName, Self) {
        let next = Self { is_for_relay: false, node: caller.clone(), ..self };
        (self.node, next)
    }
}

/// One end of a relayed session.
pub(in crate::transport) struct RelayedLink {
    pub(super) route: Route,
    pub(super) session: Session,
    /// Held while a server receives a request, so that none does after the session's end.
    is_served: Mutex<bool>,
    /// The data lane to the relay limits their number.
    pending: Mutex<Pending>,
}

#[derive(Default)]
struct Pending {
    requests: SortedMap<u64, (Service, ReplyHandler)>,
    last_id: u64,
    is_closed: bool,
}

impl RelayedLink {
    pub(super) fn new(route: Route) -> Self {
        let session = Session { peer: route.peer.clone(), number: RELAYED | route.session };
        Self { route, session, is_served: Mutex::new(true), pending: Mutex::default() }
    }

    pub(in crate::transport) fn request(
        self: Arc<Self>,
        backend: &dyn Backend,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    ) {
        let mut pending = self.pending.lock();
        if pending.is_closed {
            drop(pending);
            return done.complete(Err(SendError::NoSession.into()));
        }
        pending.last_id += 1;
        let id = pending.last_id;
        pending.requests.insert(id, (service, done));
        drop(pending);

        let envelope = self.envelope(service);
        let via = self.route.via.clone();
        let mut encode = |buffer: &mut BytesMut| {
            envelope.write(buffer);
            encode(buffer);
        };

        let complete = move |outcome: Result<Bytes, LaneError>| {
            let waiting = self.pending.lock().requests.remove(&id);
            if let Some((_, done)) = waiting {
                done.complete(outcome.and_then(|reply| read_reply(&reply)));
            }
        };
        backend.request(&via, Service::Relay, deadline, &mut encode, ReplyHandler::Run(Box::new(complete)));
    }

    pub(in crate::transport) async fn open_bulk(
        &self,
        backend: &dyn Backend,
        service: Service,
        header: &[u8],
    ) -> Result<BulkSink, LaneError> {
        let max = CHUNK_LEN_MAX - ENVELOPE_LEN_MAX;
        if header.len() > max {
            return Err(SendError::TooLong { len: header.len(), max }.into());
        }
        backend.open_bulk(&self.route.via, Service::Relay, self.envelope(service).wrap(header)).await
    }

    /// Fails the waiting requests to the selected services.
    pub(in crate::transport) fn abandon_requests(&self, is_selected: impl Fn(&Session, Service) -> bool) {
        let mut pending = self.pending.lock();
        let (abandoned, kept): (SortedMap<_, _>, _) = std::mem::take(&mut pending.requests)
            .into_iter()
            .partition(|(_, (service, _))| is_selected(&self.session, *service));
        pending.requests = kept;
        drop(pending);
        for (_, done) in abandoned.into_values() {
            done.complete(Err(LaneError::Lost { maybe_delivered: true }));
        }
    }

    pub(super) fn close(&self) {
        *self.is_served.lock() = false;
        self.pending.lock().is_closed = true;
        self.abandon_requests(|_, _| true);
    }

    fn envelope(&self, service: Service) -> Envelope {
        let Route { peer, session, .. } = &self.route;
        Envelope { is_for_relay: true, node: peer.node.clone(), session: *session, service: service as u8 }
    }
}

/// The requests that wait at this relay for their replies.
#[derive(Default)]
pub(super) struct Forwarded {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// One request's slot among the forwarded requests.
struct ForwardPermit(Arc<Forwarded>, usize);

impl Forwarded {
    fn reserve(self: &Arc<Self>, len: usize) -> Option<ForwardPermit> {
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        let bytes = self.bytes.fetch_add(len, Ordering::Relaxed);
        let permit = ForwardPermit(Arc::clone(self), len);
        (count < FORWARDED_MAX && bytes < FORWARDED_BYTES_MAX).then_some(permit)
    }
}

impl Drop for ForwardPermit {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
        self.0.bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Relay {
    pub(super) fn serve_forwarding(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        let serve = move |batch: &mut Vec<IncomingRequest>| {
            let Some(relay) = weak.upgrade() else { return };
            for request in batch.drain(..) {
                match Envelope::read(&request.body) {
                    Some((envelope, body)) if envelope.is_for_relay => {
                        relay.forward(envelope, &body, request);
                    }
                    Some((envelope, body)) => relay.serve(&envelope, IncomingRequest { body, ..request }),
                    None => request.reply.fail(ServeError::NotServed),
                }
            }
        };
        self.backend.serve(Service::Relay, Arc::new(serve));
        let weak = Arc::downgrade(self);
        let serve_bulk = move |stream: BulkStream| match weak.upgrade().zip(Envelope::read(stream.header())) {
            Some((relay, (envelope, header))) if envelope.is_for_relay => {
                task::spawn(forward_bulk(Arc::clone(&relay.backend), envelope, header, stream));
            }
            Some((relay, (envelope, header))) => relay.serve_bulk(&envelope, header, stream),
            None => {}
        };
        self.backend.serve_bulk(Service::Relay, Arc::new(serve_bulk));
    }

    fn forward(&self, envelope: Envelope, body: &[u8], request: IncomingRequest) {
        let (to, envelope) = envelope.forwarded(&request.from().node);
        let IncomingRequest { deadline, reply, .. } = request;
        let Some(place) = self.forwarded.reserve(body.len()) else {
            return reply.fail(ServeError::Overloaded);
        };
        let mut encode = |buffer: &mut BytesMut| {
            envelope.write(buffer);
            buffer.extend_from_slice(body);
        };
        let done = ReplyHandler::Run(Box::new(move |outcome| {
            drop(place);
            reply.send_with(|buffer| write_reply(&outcome, buffer));
        }));
        self.backend.request(&to, Service::Relay, Deadline::at(deadline), &mut encode, done);
    }

    fn serve(&self, envelope: &Envelope, request: IncomingRequest) {
        let server =
            self.with_receivers(|it| it.handlers.requests.get(usize::from(envelope.service))?.clone());
        let Some((server, link)) = server.flatten().zip(self.link_of(envelope, &request.from().node)) else {
            return request.reply.fail(ServeError::NotServed);
        };
        let is_served = link.is_served.lock();
        if !*is_served {
            return request.reply.fail(ServeError::NotServed);
        }
        let to = RelayedReply { session: link.session.clone(), reply: Mutex::new(Some(request.reply)) };
        server.serve(&mut vec![IncomingRequest { reply: Responder::new(Arc::new(to), 0), ..request }]);
    }

    /// A transfer that has begun continues through its relay when the link heals.
    fn serve_bulk(&self, envelope: &Envelope, header: Bytes, stream: BulkStream) {
        let server = self.with_receivers(|it| it.handlers.bulk.get(usize::from(envelope.service))?.clone());
        if let Some((server, link)) = server.flatten().zip(self.link_of(envelope, &stream.from().node)) {
            server.serve_bulk(stream.relayed(link.session.clone(), header));
        }
    }

    fn link_of(&self, envelope: &Envelope, via: &NodeName) -> Option<Arc<RelayedLink>> {
        self.link(&envelope.node)
            .filter(|link| link.route.session == envelope.session && link.route.via == *via)
    }
}

/// Forwards a transfer, one chunk at a time. After an error, both sender and receiver learn that it is incomplete.
async fn forward_bulk(backend: Arc<dyn Backend>, envelope: Envelope, header: Bytes, mut stream: BulkStream) {
    let (to, envelope) = envelope.forwarded(&stream.from().node);
    let forwarding = async {
        let mut sink = backend.open_bulk(&to, Service::Relay, envelope.wrap(&header)).await?;
        while let Some(chunk) = stream.next().await {
            sink.send(chunk?).await?;
        }
        sink.finish().await
    };
    match forwarding.await {
        Ok(reply) => stream.reply(reply),
        Err(error) => tracing::debug!(from = %envelope.node, %to, %error, "relayed transfer failed"),
    }
}

/// Sends the reply to one relayed request. To the server, the request comes from its caller.
struct RelayedReply {
    session: Session,
    reply: Mutex<Option<Responder>>,
}

impl ReplyTo for RelayedReply {
    fn session(&self) -> &Session {
        &self.session
    }

    fn reply(&self, _: u64, encode: &mut dyn FnMut(&mut BytesMut)) {
        let Some(reply) = self.reply.lock().take() else { return };
        reply.send_with(encode);
    }

    fn fail(&self, _: u64, failure: ServeError) {
        let Some(reply) = self.reply.lock().take() else { return };
        reply.fail(failure);
    }
}

fn write_reply(outcome: &Result<Bytes, LaneError>, buffer: &mut BytesMut) {
    let error = match outcome {
        Ok(body) => {
            buffer.extend_from_slice(body);
            return buffer.put_u8(0);
        }
        Err(LaneError::NotSent(SendError::Overloaded)) => LaneError::PeerOverloaded,
        Err(LaneError::NotSent(_) | LaneError::Lost { maybe_delivered: false }) => LaneError::NotServed,
        Err(error) => *error,
    };
    buffer.put_u8((1..).zip(ERRORS).find(|(_, known)| *known == error).map_or(1, |(number, _)| number));
}

fn read_reply(reply: &Bytes) -> Result<Bytes, LaneError> {
    match reply.last() {
        Some(0) => Ok(reply.slice(..reply.len() - 1)),
        number => Err(number.and_then(|it| ERRORS.get(usize::from(*it) - 1)).copied().unwrap_or(ERRORS[0])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_reports_whether_the_server_may_have_received_a_request() {
        let relayed = |outcome: Result<Bytes, LaneError>| {
            let mut buffer = BytesMut::new();
            write_reply(&outcome, &mut buffer);
            read_reply(&buffer.freeze())
        };
        let unsent = [SendError::NoSession, SendError::Overloaded].map(LaneError::NotSent);
        for error in ERRORS.into_iter().chain(unsent).chain([LaneError::Lost { maybe_delivered: false }]) {
            assert_eq!(relayed(Err(error)).unwrap_err().maybe_delivered(), error.maybe_delivered());
        }
        for body in [Bytes::new(), Bytes::from_static(&[0, 1])] {
            assert_eq!(relayed(Ok(body.clone())), Ok(body));
        }
    }

    #[test]
    fn a_relay_limits_the_number_and_the_bytes_of_waiting_requests() {
        let forwarded = Arc::new(Forwarded::default());
        let places: Vec<ForwardPermit> = std::iter::from_fn(|| forwarded.reserve(1)).collect();
        assert_eq!(places.len(), FORWARDED_MAX);
        drop(places);
        let largest = forwarded.reserve(DATA_LEN_MAX);
        assert!(largest.is_some() && forwarded.reserve(1).is_none());
        drop(largest);
        assert!(forwarded.reserve(1).is_some());
    }
}
