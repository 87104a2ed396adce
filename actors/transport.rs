//! Transport: the connections between nodes. `Transport` is the interface, and there are two implementations, called
//! *adapters*: the real network and the simulated one.
//!
//! ```text
//!                    Transport (this file: a cheap handle, the same over both)
//!                    │
//!          ┌─────────┴──────────┐
//!       network             simulated        in the crate tumen-lab: one process, tokio's clock, a seed
//!       │
//!       ├ listener      one port: encryption, handshake, mutual proof of the cookie, greeting, limits
//!       ├ loopback      identity of the machine and its network namespace, for proofs of a crash
//!       ├ dialler       dials seeds, reconnects to known nodes, with a growing delay
//!       ├ link          a session: its lanes open, run and end together
//!       ├ progress      finds and ends a connection that delivers nothing
//!       ├ control lane  ractor_cluster: gossip, leases, Raft, topics       small, in order, casts
//!       ├ data lane     framed TCP: calls, the users' topics               answered, or failed
//!       └ bulk          one connection per transfer: replicas              chunks, credits
//! ```
//!
//! Two connected nodes share one *session*, which consists of a control lane and a data lane. The session begins when
//! both lanes are ready ([`Event::SessionUp`]), and closes when either lane closes ([`Event::SessionDown`]). Everything
//! that a peer sends in a session arrives between these two events, in order within a lane, and at most once. A closed
//! session never resumes; the next session has another number. Nodes that cannot connect to each other have a session
//! through a third node (`relay`).

mod announcements;
mod blocked_threads;
mod bulk;
pub mod bulk_stream;
mod bypass;
mod channels;
mod connections;
mod control_lane;
mod control_threads;
mod cookies;
mod credentials;
mod data_lane;
mod dialler;
mod handshake;
mod link;
mod link_task;
mod listener;
pub mod network;
mod opening;
mod outbox;
mod progress;
mod relay;
pub mod request;
mod session;
pub mod settings;
mod socket;
mod stalls;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tumen_core::cluster::transport::reachability::UnreachableAddress;
use tumen_core::ids::{NodeBoot, NodeName};

pub use self::credentials::Credentials;
pub use bulk_stream::{BulkSink, BulkStream, ServeBulk};
use channels::{CHANNELS, SERVICES};
pub use channels::{CHUNK_LEN_MAX, CONTROL_LEN_MAX, Channel, DATA_LEN_MAX, SendError, Service};
pub use cookies::{Cookie, Cookies};
pub use opening::Encryption;
use relay::Relay;
pub use request::{
    Deadline, IncomingRequest, LaneError, ReplyHandler, ReplyTo, Responder, Serve, ServeError,
};
pub use session::{Counts, DownReason, Event, GreetingFactory, Handler, Probe, Session, Subscriber};
pub use settings::{Settings, SettingsError};

/// The handlers and servers that a node has registered, by channel or service.
#[derive(Default)]
pub struct Handlers {
    /// Receivers of the control lane, by channel.
    pub control: [Option<Handler>; CHANNELS],
    /// Servers of requests, by service.
    pub requests: [Option<Arc<dyn Serve>>; SERVICES],
    /// Servers of bulk transfers, by service.
    pub bulk: [Option<Arc<dyn ServeBulk>>; SERVICES],
}

/// Interface of an adapter. All other code uses [`Transport`].
pub trait Backend: Send + Sync + 'static {
    /// Returns the name and boot id of this node.
    fn local(&self) -> &NodeBoot;
    /// The runtime for leases, Raft and membership. Default: the present one.
    fn control_runtime(&self) -> Handle {
        Handle::current()
    }
    /// See [`Transport::start`].
    fn start(&self);
    /// See [`Transport::stop`].
    fn stop(&self) -> BoxFuture<'_, ()>;
    /// See [`Transport::stop_control_threads`].
    fn stop_control_threads(&self) {}
    /// See [`Transport::is_application_stalled`]. Default: no thread can block.
    fn is_application_stalled(&self) -> bool {
        false
    }
    /// See [`Transport::subscribe`].
    fn subscribe(&self, subscriber: Subscriber);
    /// See [`Transport::sessions`].
    fn sessions(&self) -> Vec<Session>;
    /// See [`Transport::on_control`].
    fn on_control(&self, channel: Channel, handler: Handler);
    /// See [`Transport::cast`].
    fn cast(&self, to: &NodeName, channel: Channel, body: &[u8]) -> Result<(), SendError>;
    /// See [`Transport::serve`].
    fn serve(&self, service: Service, server: Arc<dyn Serve>);
    /// See [`Transport::request`].
    fn request(
        &self,
        to: &NodeName,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    );
    /// See [`Transport::serve_bulk`].
    fn serve_bulk(&self, service: Service, server: Arc<dyn ServeBulk>);
    /// See [`Transport::open_bulk`].
    fn open_bulk(
        &self,
        to: &NodeName,
        service: Service,
        header: Bytes,
    ) -> BoxFuture<'_, Result<BulkSink, LaneError>>;
    /// See [`Transport::resolve`].
    fn resolve(&self, address: String) -> BoxFuture<'_, Vec<SocketAddr>>;
    /// See [`Transport::node_at_seed`].
    fn node_at_seed(&self, address: &str) -> Option<NodeName>;
    /// See [`Transport::add_seed`].
    fn add_seed(&self, address: &str);
    /// See [`Transport::remove_seed`].
    fn remove_seed(&self, address: &str);
    /// See [`Transport::remember`].
    fn remember(&self, node: &NodeName, address: &str);
    /// See [`Transport::set_members`].
    fn set_members(&self, _members: BTreeSet<NodeName>) {}
    /// See [`Transport::forget`].
    fn forget(&self, node: &NodeName);
    /// See [`Transport::disconnect`].
    fn disconnect(&self, peer: &NodeBoot);
    /// See [`Transport::abandon_requests`]. Default: the requests wait for their deadlines.
    fn abandon_requests(&self, _peer: &NodeBoot, _services: &[Service]) {}
    /// See [`Transport::before_replacing`]. Default: no connection is found dead.
    fn before_replacing(&self, _listener: Arc<dyn Fn() + Send + Sync>) {}
    /// See [`Transport::cut_off`].
    fn cut_off(&self, _is_cut_off: bool) {}
    /// See [`Transport::set_lease`].
    fn set_lease(&self, lease: Duration);
    /// See [`Transport::dead_connections`]. Default: none.
    fn dead_connections(&self) -> BTreeMap<NodeName, u32> {
        BTreeMap::new()
    }
    /// See [`Transport::unreached`].
    fn unreached(&self) -> Vec<UnreachableAddress>;
    /// See [`Transport::probe`].
    fn probe(&self, address: String, within: Duration) -> BoxFuture<'_, Probe>;
    /// See [`Transport::counts`].
    fn counts(&self) -> Counts;
}

/// A node's connections to the others. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    backend: Arc<dyn Backend>,
    relay: Option<Arc<Relay>>,
}

impl Transport {
    /// Creates a transport over this adapter.
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, relay: None }
    }

    /// Adds relayed sessions, which begin with the greetings of `greet`. Call it before anything is registered.
    pub(crate) fn with_relay(self, greet: GreetingFactory) -> Self {
        Self { relay: Some(Relay::start(Arc::clone(&self.backend), greet)), ..self }
    }

    fn on_relay(&self, act: impl FnOnce(&Relay)) {
        if let Some(relay) = &self.relay {
            act(relay);
        }
    }

    /// Starts to accept and to dial connections. Handlers and servers can be registered before; until then callers wait.
    pub fn start(&self) {
        self.backend.start();
    }

    /// Closes every session and stops dialling. Messages that were already sent still reach every peer that reads them.
    /// The listening socket stays with its owner.
    pub async fn stop(&self) {
        self.on_relay(Relay::stop);
        self.backend.stop().await;
    }

    /// Stops the control runtime. That is the last step of a node's stop, because the arbiter's connections need that runtime too.
    pub(crate) fn stop_control_threads(&self) {
        self.backend.stop_control_threads();
    }

    /// Returns whether the application's runtime has been blocked for so long that this node has left its work to other nodes.
    pub(crate) fn is_application_stalled(&self) -> bool {
        self.backend.is_application_stalled()
    }

    /// Returns the name and boot id of this node.
    pub fn local(&self) -> &NodeBoot {
        self.backend.local()
    }

    /// The runtime for leases, Raft and membership. On the real network it has threads of its own, which also run the
    /// subscriber and the handlers of the control lane.
    pub(crate) fn control_runtime(&self) -> Handle {
        self.backend.control_runtime()
    }

    /// Registers the only subscriber of session events. It first receives an event for every session that is up.
    pub fn subscribe(&self, subscriber: Subscriber) {
        self.backend.subscribe(match &self.relay {
            Some(relay) => relay.subscribe(subscriber),
            None => subscriber,
        });
    }

    /// Returns whether a direct or relayed session with any boot of this node is up.
    pub(crate) fn is_connected(&self, node: &NodeName) -> bool {
        self.sessions().iter().any(|session| session.peer.node == *node)
    }

    /// Returns the sessions that are up, direct and relayed ones, sorted by peer.
    pub fn sessions(&self) -> Vec<Session> {
        let mut sessions = self.direct_sessions();
        for (relayed, _) in self.relayed_sessions() {
            match sessions.binary_search_by(|session| session.peer.node.cmp(&relayed.peer.node)) {
                Ok(at) => sessions[at] = relayed,
                Err(at) => sessions.insert(at, relayed),
            }
        }
        sessions
    }

    /// Returns the sessions that have connections of their own, sorted by peer.
    pub fn direct_sessions(&self) -> Vec<Session> {
        self.backend.sessions()
    }

    /// Returns the relayed sessions, each with the node that relays it, sorted by peer.
    pub fn relayed_sessions(&self) -> Vec<(Session, NodeName)> {
        self.relay.as_ref().map(|relay| relay.sessions()).unwrap_or_default()
    }

    /// Registers the handler of `channel`, and replaces an earlier one.
    pub fn on_control(&self, channel: Channel, handler: Handler) {
        self.on_relay(|relay| {
            relay.register(|all| all.control[channel as usize] = Some(Arc::clone(&handler)));
        });
        self.backend.on_control(channel, handler);
    }

    /// Sends `body` to `to` over the control lane: in order, at most once, and without waiting. `Ok` means that the
    /// message was queued, not that it arrived. A sender that needs a confirmation must number its messages and have
    /// them acknowledged.
    pub fn cast(&self, to: &NodeName, channel: Channel, body: &[u8]) -> Result<(), SendError> {
        if body.len() > CONTROL_LEN_MAX {
            return Err(SendError::TooLong { len: body.len(), max: CONTROL_LEN_MAX });
        }
        let relayed = self.relay.as_ref().and_then(|relay| relay.cast(to, channel, body));
        relayed.unwrap_or_else(|| self.backend.cast(to, channel, body))
    }

    /// Registers the server of `service`, and replaces an earlier one.
    pub fn serve(&self, service: Service, server: Arc<dyn Serve>) {
        self.on_relay(|relay| {
            relay.register(|all| all.requests[service as usize] = Some(Arc::clone(&server)));
        });
        self.backend.serve(service, server);
    }

    /// Sends a request to `to`. `encode` appends the request to the connection's buffer, under the buffer's lock. `done`
    /// runs exactly once: with the reply, on the connection's reader, or with an error, on the thread that detects it. That
    /// may be the caller's thread, before this method returns. So `done` must be quick, must not block, and must take no
    /// lock that the caller holds.
    pub fn request(
        &self,
        to: &NodeName,
        service: Service,
        within: Duration,
        encode: impl FnOnce(&mut BytesMut),
        done: impl FnOnce(Result<Bytes, LaneError>) + Send + 'static,
    ) {
        let mut encode = Some(encode);
        let mut encode = |buffer: &mut BytesMut| {
            if let Some(encode) = encode.take() {
                encode(buffer);
            }
        };
        self.route_request(
            to,
            service,
            Deadline::after(within),
            &mut encode,
            ReplyHandler::Run(Box::new(done)),
        );
    }

    /// Sends a request to `to`, and waits for the reply, at most for `within`.
    pub async fn call(
        &self,
        to: &NodeName,
        service: Service,
        within: Duration,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<Bytes, LaneError> {
        let reply = self.send_request(to, service, Deadline::after(within), encode);
        reply.await.unwrap_or(Err(LaneError::Lost { maybe_delivered: true }))
    }

    /// Sends a request to `to`, and returns the receiver of the reply. A result always arrives. If the sender is dropped
    /// nevertheless, treat it as [`LaneError::Lost`].
    #[inline]
    pub fn send_request(
        &self,
        to: &NodeName,
        service: Service,
        deadline: Deadline,
        encode: impl FnOnce(&mut BytesMut),
    ) -> oneshot::Receiver<Result<Bytes, LaneError>> {
        let (caller, reply) = oneshot::channel();
        let mut encode = Some(encode);
        let mut encode = |buffer: &mut BytesMut| {
            if let Some(encode) = encode.take() {
                encode(buffer);
            }
        };
        self.route_request(to, service, deadline, &mut encode, ReplyHandler::Wake(caller));
        reply
    }

    #[inline]
    fn route_request(
        &self,
        to: &NodeName,
        service: Service,
        deadline: Deadline,
        encode: &mut dyn FnMut(&mut BytesMut),
        done: ReplyHandler,
    ) {
        match self.relay.as_ref().and_then(|relay| relay.link(to)) {
            Some(link) => link.request(&*self.backend, service, deadline, encode, done),
            None => self.backend.request(to, service, deadline, encode, done),
        }
    }

    /// Registers the server of bulk transfers for `service`, and replaces an earlier one.
    pub fn serve_bulk(&self, service: Service, server: Arc<dyn ServeBulk>) {
        self.on_relay(|relay| relay.register(|all| all.bulk[service as usize] = Some(Arc::clone(&server))));
        self.backend.serve_bulk(service, server);
    }

    /// Begins a bulk transfer to `to`. `header` describes it, in at most [`CHUNK_LEN_MAX`] bytes.
    pub async fn open_bulk(
        &self,
        to: &NodeName,
        service: Service,
        header: Bytes,
    ) -> Result<BulkSink, LaneError> {
        if header.len() > CHUNK_LEN_MAX {
            return Err(SendError::TooLong { len: header.len(), max: CHUNK_LEN_MAX }.into());
        }
        match self.relay.as_ref().and_then(|relay| relay.link(to)) {
            Some(link) => link.open_bulk(&*self.backend, service, &header).await,
            None => self.backend.open_bulk(to, service, header).await,
        }
    }

    /// Returns all addresses of `host:port`, or none if the lookup fails.
    pub async fn resolve(&self, address: &str) -> Vec<SocketAddr> {
        self.backend.resolve(address.to_owned()).await
    }

    /// Returns the node that was last found at a seed.
    pub fn node_at_seed(&self, address: &str) -> Option<NodeName> {
        self.backend.node_at_seed(address)
    }

    /// Dials `address` repeatedly, with a growing delay, until the node there is known.
    pub fn add_seed(&self, address: &str) {
        self.backend.add_seed(address);
    }

    /// Records that `node` has this address, and dials it whenever there is no session with it. If two nodes have recorded
    /// each other, the one with the smaller name dials first. The other one dials only after [`Settings::dial_delay`], because
    /// a restarted node may have no records.
    pub fn remember(&self, node: &NodeName, address: &str) {
        self.on_relay(|relay| relay.remember(node));
        self.backend.remember(node, address);
    }

    /// Sets the members of the cluster. Nodes that are not members are dialled only rarely if their dials keep failing.
    pub fn set_members(&self, members: BTreeSet<NodeName>) {
        self.backend.set_members(members);
    }

    /// Stops dialling `address`. Sessions continue, and so do dials to a node that [`Self::remember`] recorded.
    pub fn remove_seed(&self, address: &str) {
        self.backend.remove_seed(address);
    }

    /// Stops dialling `node`. A session with it continues.
    pub fn forget(&self, node: &NodeName) {
        self.on_relay(|relay| relay.forget(node));
        self.backend.forget(node);
    }

    /// Closes the session with this boot of a node, if there is one.
    pub fn disconnect(&self, peer: &NodeBoot) {
        self.on_relay(|relay| relay.disconnect(peer));
        self.backend.disconnect(peer);
    }

    /// Stops waiting for the replies of this boot of a node. Its pending requests to `services` fail with
    /// [`LaneError::Lost`], and the peer may still carry them out. The session continues.
    pub fn abandon_requests(&self, peer: &NodeBoot, services: &[Service]) {
        if let Some(link) = self.relay.as_ref().and_then(|relay| relay.link(&peer.node)) {
            link.abandon_requests(|session, service| session.peer == *peer && services.contains(&service));
        }
        self.backend.abandon_requests(peer, services);
    }

    /// Sets the listener that is called before this node closes a session to replace it. [`Event::SessionDown`] comes only after
    /// the session's requests have failed. The listener must not block, and may be called several times for one session.
    pub fn before_replacing(&self, listener: Arc<dyn Fn() + Send + Sync>) {
        self.backend.before_replacing(listener);
    }

    /// Closes all sessions on the real network and blocks new ones, or allows them again. This is for demonstrations;
    /// the simulated network has its own faults.
    pub fn cut_off(&self, is_isolated: bool) {
        self.backend.cut_off(is_isolated);
    }

    /// Adapts each [limit of silence](tumen_core::cluster::transport::silence_limit) to the cluster's lease.
    pub fn set_lease(&self, lease: Duration) {
        self.on_relay(|relay| relay.set_lease(lease));
        self.backend.set_lease(lease);
    }

    /// Returns how many connections to each node were [recently](tumen_core::cluster::transport::replacements) found dead.
    pub fn dead_connections(&self) -> BTreeMap<NodeName, u32> {
        self.backend.dead_connections()
    }

    /// Returns the addresses whose last dial, to find other nodes, reached none. Each has the reason; they are sorted.
    pub fn unreached(&self) -> Vec<UnreachableAddress> {
        self.backend.unreached()
    }

    /// Dials `address` once, sends nothing, and returns the result. A process opens its listener first and closes it
    /// last. [`Probe::Refused`] from its address therefore proves that the process is gone, unless the network itself
    /// rejects connections.
    pub async fn probe(&self, address: &str, within: Duration) -> Probe {
        self.backend.probe(address.to_owned(), within).await
    }

    /// Returns the counters since the start.
    pub fn counts(&self) -> Counts {
        self.backend.counts()
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.backend.local())
    }
}
