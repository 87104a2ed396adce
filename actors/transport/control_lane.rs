//! The control lane, based on ractor_cluster.
//!
//! ```text
//!  cast ─▶ outbox ─batch─▶ proxy of the peer's gateway ─▶ NodeSession ─▶ socket ─▶ … ─▶ gateway ─▶ handler
//! ```
//!
//! Properties of version 0.16.5 that this module works around:
//! - Each remote actor has a proxy of 12 KB on every peer. So tumen has only one, the gateway, and [`announcements`] keeps the
//!   application's actors out.
//! - ractor chooses between two sessions by node name, and then by a random number. A restarted node could lose to the
//!   session of its previous process. So the name contains the boot id, and ractor gets a session only after the
//!   previous session has closed on this side.
//! - A forced close can leak a blocked socket. So ractor gets a stream that this module can shut down itself.
//! - Names, pids and groups are statics of the process. So a process has only one networked node.
//! - `BytesConvertable` panics on invalid bytes, and cannot answer. So the gateway receives opaque bytes.
//! - ractor advertises the port of its own listener. That listener stays on loopback, and no peer receives its address.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use ractor::message::{BoxedDowncastErr, SerializedMessage};
use ractor::pg::ALL_SCOPES_NOTIFICATION;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use ractor_cluster::node::{NodeConnectionMode, NodeServerSessionInformation};
use ractor_cluster::{
    BoxRead, BoxWrite, ClusterBidiStream, NodeEventSubscription, NodeServer, NodeServerMessage,
};
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tumen_core::SortedMap;
use tumen_core::ids::{NodeBoot, NodeName};

use super::control_threads::ControlThreads;
use super::handshake::{Lane, random_secret};
use super::link::{Link, SystemMessage};
use super::network::{Network, OpenError};
use super::outbox::{Batch, FRAME_LEN_MAX, SYSTEM};
use super::{Channel, DownReason, Event, Subscriber, announcements, progress};
use crate::{codec, task};

const SCOPE: &str = "tumen";
const GROUP: &str = "gateways";
/// Capacity of the pipe between ractor and a socket, in bytes.
const PIPE_LEN: usize = 64 << 10;

/// ractor's tables belong to the process, so only one node of a process can be on the network.
static IS_IN_USE: AtomicBool = AtomicBool::new(false);

/// Message to the gateway: a batch from another node, or an event of this one.
pub(super) enum GatewayMsg {
    /// A batch of messages from a peer.
    Batch(Vec<u8>),
    /// A message that ractor delivers, but that no tumen node sends.
    Foreign,
    /// Both lanes of a session are ready.
    SessionUp(Arc<Link>),
    /// A session has closed.
    SessionDown(Arc<Link>),
    /// An event for the subscriber.
    Event(Event),
    /// A new subscriber.
    Subscribe(Subscriber),
}

impl ractor::Message for GatewayMsg {
    fn serializable() -> bool {
        true
    }

    fn serialize(self) -> Result<SerializedMessage, BoxedDowncastErr> {
        match self {
            Self::Batch(args) => Ok(SerializedMessage::Cast { variant: String::new(), args, metadata: None }),
            _ => Err(BoxedDowncastErr),
        }
    }

    fn deserialize(message: SerializedMessage) -> Result<Self, BoxedDowncastErr> {
        Ok(match message {
            SerializedMessage::Cast { args, .. } => Self::Batch(args),
            SerializedMessage::Call { .. } | SerializedMessage::CallReply(..) => Self::Foreign,
        })
    }
}

/// The only actor of this node that others can reach. All messages of the control lane and all session events pass through
/// it, which gives them a single order.
struct Gateway {
    has_user_groups: CancellationToken,
}

struct GatewayState {
    network: Weak<Network>,
    subscriber: Option<Subscriber>,
    /// The sessions that the subscriber knows.
    known: SortedMap<NodeName, Arc<Link>>,
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for Gateway {
    type Msg = GatewayMsg;
    type State = GatewayState;
    type Arguments = Weak<Network>;

    async fn pre_start(
        &self,
        myself: ActorRef<GatewayMsg>,
        network: Weak<Network>,
    ) -> Result<GatewayState, ActorProcessingErr> {
        ractor::pg::join_scoped(SCOPE.to_owned(), GROUP.to_owned(), vec![myself.get_cell()]);
        ractor::pg::monitor_scope(ALL_SCOPES_NOTIFICATION.to_owned(), myself.get_cell());
        if ractor::pg::which_scopes().iter().any(|scope| scope != SCOPE) {
            self.has_user_groups.cancel();
        }
        Ok(GatewayState { network, subscriber: None, known: SortedMap::new() })
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<GatewayMsg>,
        event: SupervisionEvent,
        _: &mut GatewayState,
    ) -> Result<(), ActorProcessingErr> {
        if matches!(event, SupervisionEvent::ProcessGroupChanged(change) if change.get_scope() != SCOPE) {
            self.has_user_groups.cancel();
            ractor::pg::demonitor_scope(ALL_SCOPES_NOTIFICATION.to_owned(), myself.get_id());
        }
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<GatewayMsg>,
        message: GatewayMsg,
        state: &mut GatewayState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            GatewayMsg::Batch(bytes) => state.handle_batch(bytes),
            GatewayMsg::Foreign => tracing::debug!("unknown message dropped"),
            GatewayMsg::SessionUp(link) => state.handle_up(&link),
            GatewayMsg::SessionDown(link) => state.handle_down(&link),
            GatewayMsg::Event(event) => state.notify(event),
            GatewayMsg::Subscribe(subscriber) => state.handle_subscribe(subscriber),
        }
        Ok(())
    }
}

impl GatewayState {
    fn handle_batch(&mut self, bytes: Vec<u8>) {
        let Some(network) = self.network.upgrade() else { return };
        let Some(batch) = Batch::open(bytes) else { return };
        // The session is already closed.
        let Some(link) = network.link(batch.connection) else { return };
        if !link.outbox.handle_confirmed(batch.confirmed) {
            return link.close(DownReason::Broken("it acknowledged more data than was sent".to_owned()));
        }
        for message in batch {
            match message {
                Ok((SYSTEM, body, _)) => self.handle_system(&network, &link, &body),
                Ok((channel, body, cost)) => {
                    self.handle_message(&network, &link, channel, body);
                    link.outbox.record_received(cost);
                }
                Err(err) => return link.close(DownReason::Broken(err.to_owned())),
            }
        }
    }

    fn handle_message(&self, network: &Network, link: &Arc<Link>, channel: u8, body: Bytes) {
        if !self.known.get(&link.session.peer.node).is_some_and(|known| Arc::ptr_eq(known, link)) {
            return;
        }
        let handler = Channel::from_wire(channel).and_then(|channel| network.handler(channel));
        let Some(handler) = handler else { return network.count_unhandled() };
        if catch_unwind(AssertUnwindSafe(|| handler(&link.session, body))).is_err() {
            tracing::error!(peer = %link.session.peer, channel, "message handler panicked, its message is lost");
        }
    }

    fn handle_system(&mut self, network: &Arc<Network>, link: &Arc<Link>, body: &[u8]) {
        match codec::decode(body, body.len()) {
            Ok(SystemMessage::RequestPass { request_id }) => {
                let has_capacity = link.bulk_transfers.load(Ordering::Relaxed) < network.settings.bulks_max;
                let pass = has_capacity.then(|| network.issue_pass(link, Lane::Bulk));
                link.send(&SystemMessage::Pass { request_id, pass });
            }
            Ok(SystemMessage::RequestBypass { request_id }) => {
                let pass = (!link.ractor.bypass_begun.is_cancelled())
                    .then(|| network.issue_pass(link, Lane::Bypass));
                link.send(&SystemMessage::Pass { request_id, pass });
            }
            Ok(SystemMessage::BypassBegins) => link.ractor.bypass_begun.cancel(),
            Ok(SystemMessage::Pass { request_id, pass }) => link.handle_pass(request_id, pass),
            // The dialler sends this only after this side has accepted its data connection.
            Ok(SystemMessage::Ready) if link.agreement.dialled.is_none() && link.lane.get().is_some() => {
                self.handle_up(link);
            }
            Ok(SystemMessage::Written(report)) => {
                link.has_heartbeat.store(true, Ordering::Relaxed);
                progress::handle_report(network, link, &report);
            }
            Ok(SystemMessage::Dead { connection }) => progress::handle_verdict(network, link, connection),
            Ok(SystemMessage::Goodbye) => link.close(DownReason::Closed),
            Ok(SystemMessage::Ready) => {
                link.close(DownReason::Broken("it reported ready too early".to_owned()));
            }
            Err(error) => link.close(DownReason::Broken(error.to_string())),
        }
    }

    fn handle_up(&mut self, link: &Arc<Link>) {
        let Some(network) = self.network.upgrade() else { return };
        if link.closing.is_cancelled() || link.up.is_cancelled() {
            return;
        }
        // `Ready` must precede all other messages, or the acceptor drops them. The gateway sends it, so that the
        // gateway has recorded the session before it handles the first response.
        if link.agreement.dialled.is_some() {
            link.send(&SystemMessage::Ready);
        }
        self.known.insert(link.session.peer.node.clone(), Arc::clone(link));
        network.handle_up(link);
        tracing::debug!(peer = %link.session.peer, session = link.session.number, "session opened");
        self.notify(session_up_event(link));
        link.up.cancel();
    }

    fn handle_down(&mut self, link: &Arc<Link>) {
        let peer = link.session.peer.clone();
        if !self.known.get(&peer.node).is_some_and(|known| Arc::ptr_eq(known, link)) {
            return;
        }
        self.known.remove(&peer.node);
        let session = link.session.number;
        let reason = link.reason();
        tracing::debug!(%peer, session, %reason, "session closed");
        self.notify(Event::SessionDown { peer, session, reason });
    }

    fn handle_subscribe(&mut self, subscriber: Subscriber) {
        self.subscriber = Some(subscriber);
        for event in self.known.values().map(|link| session_up_event(link)).collect::<Vec<_>>() {
            self.notify(event);
        }
    }

    fn notify(&self, event: Event) {
        let Some(subscriber) = &self.subscriber else { return };
        if catch_unwind(AssertUnwindSafe(|| subscriber(event))).is_err() {
            tracing::error!("session subscriber panicked, an event is lost");
        }
    }
}

fn session_up_event(link: &Link) -> Event {
    Event::SessionUp { peer: link.agreement.greeting.clone(), session: link.session.number }
}

/// ractor's part of this node.
pub(super) struct ControlLane {
    /// Cancelled once the application has a group in `ractor::pg`, on any node.
    pub(super) has_user_groups: CancellationToken,
    pub(super) threads: ControlThreads,
    gateway: ActorRef<GatewayMsg>,
    gateway_handle: Mutex<Option<JoinHandle<()>>>,
    server: ActorRef<NodeServerMessage>,
    server_handle: Mutex<Option<JoinHandle<()>>>,
}

impl ControlLane {
    /// Starts ractor's node and the gateway. A process can have only one of each.
    pub(super) async fn open(network: &Arc<Network>) -> Result<Self, OpenError> {
        let threads =
            ControlThreads::start().map_err(|err| OpenError::Start(format!("no threads for it: {err}")))?;
        if IS_IN_USE.swap(true, Ordering::AcqRel) {
            return Err(OpenError::SecondNode);
        }
        let spawning = task::in_runtime(threads.runtime.clone(), Self::spawn(network, threads));
        spawning.await.inspect_err(|_| IS_IN_USE.store(false, Ordering::Release))
    }

    async fn spawn(network: &Arc<Network>, threads: ControlThreads) -> Result<Self, OpenError> {
        let failed = |error: ractor::SpawnErr| OpenError::Start(error.to_string());
        let server = ControlServer::new(Arc::downgrade(network), &network.local);
        let has_user_groups = CancellationToken::new();
        let gateway = Gateway { has_user_groups: has_user_groups.clone() };
        let (gateway, gateway_handle) =
            Actor::spawn(None, gateway, Arc::downgrade(network)).await.map_err(failed)?;

        let (server, server_handle) = match Actor::spawn(None, server, ()).await {
            Ok(server) => server,
            Err(error) => {
                gateway.stop(None);
                return Err(failed(error));
            }
        };

        let subscription = Box::new(SessionEvents { network: Arc::downgrade(network) });
        let subscribe = NodeServerMessage::SubscribeToEvents { id: "tumen".to_owned(), subscription };
        server.cast(subscribe).map_err(|error| OpenError::Start(error.to_string()))?;

        Ok(Self {
            has_user_groups,
            threads,
            gateway,
            gateway_handle: Mutex::new(Some(gateway_handle)),
            server,
            server_handle: Mutex::new(Some(server_handle)),
        })
    }

    /// Waits until ractor's node or the gateway exits. That is expected only after [`ControlLane::stop`].
    pub(super) async fn ended(&self) {
        while self.server.get_status() < ractor::ActorStatus::Stopping
            && self.gateway.get_status() < ractor::ActorStatus::Stopping
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    pub(super) async fn stop(&self) {
        self.server.stop(None);
        let handles = [&self.server_handle, &self.gateway_handle];
        let [server, gateway] = handles.map(|it| it.lock().take());
        for (handle, after) in [(server, Some(&self.gateway)), (gateway, None)] {
            if let Some(handle) = handle {
                // The actor was asked to stop. It does, unless the async runtime is stopping as well.
                drop(tokio::time::timeout(Duration::from_secs(2), handle).await);
            }
            if let Some(after) = after {
                after.stop(None);
            }
        }
        IS_IN_USE.store(false, Ordering::Release);
    }

    /// Passes on a batch that did not come through ractor.
    pub(super) fn deliver(&self, batch: Vec<u8>) {
        self.send(GatewayMsg::Batch(batch));
    }

    pub(super) fn report_up(&self, link: &Arc<Link>) {
        self.send(GatewayMsg::SessionUp(Arc::clone(link)));
    }

    pub(super) fn report_down(&self, link: &Arc<Link>) {
        self.send(GatewayMsg::SessionDown(Arc::clone(link)));
    }

    pub(super) fn notify(&self, event: Event) {
        self.send(GatewayMsg::Event(event));
    }

    pub(super) fn subscribe(&self, subscriber: Subscriber) {
        self.send(GatewayMsg::Subscribe(subscriber));
    }

    fn send(&self, message: GatewayMsg) {
        // A stopped gateway has no subscriber to notify.
        drop(self.gateway.cast(message));
    }
}

/// Passes a session's connection to ractor's node. Returns false if that accepts none any longer.
pub(super) fn start_session(network: &Network, link: &Link) -> bool {
    let (ours, ractors) = tokio::io::duplex(PIPE_LEN);
    let connected = announcements::connect(ours, link.agreement.socket.clone());
    task::spawn(link.closing.clone().run_until_cancelled_owned(connected));

    let stream = Box::new(Stream { pipe: ractors, label: link.label() });
    let is_server = link.agreement.dialled.is_none();
    let accepted =
        network.control().server.cast(NodeServerMessage::ConnectionOpenedExternal { stream, is_server });
    if accepted.is_err() {
        link.close(DownReason::Stopped);
    }
    accepted.is_ok()
}

/// Sends the contents of the session's outbox, batch by batch, until the session closes.
pub(super) async fn send(link: Arc<Link>) {
    let Some(gateway) = link.ractor.gateway.get() else { return };
    let cast = |args| {
        gateway
            .send_serialized(SerializedMessage::Cast { variant: String::new(), args, metadata: None })
            .is_ok()
    };

    let mut bypass = None;
    loop {
        tokio::select! {
            () = link.outbox.wake.notified() => {}
            () = link.closing.cancelled() => return,
        }
        // Other tasks may be about to send more. One batch then carries all of it.
        tokio::task::yield_now().await;

        if let (None, Some(socket)) = (&bypass, link.ractor.bypass.get()) {
            if !cast(link.outbox.system_batch(&codec::encode(&SystemMessage::BypassBegins))) {
                return link.close(DownReason::Closed);
            }
            bypass = Some(socket.clone());
        }

        while let Some(batch) = link.outbox.next() {
            let is_sent = match &mut bypass {
                Some(socket) => {
                    socket.send(&[&(batch.len() as u32).to_le_bytes(), &*batch].concat()).await.is_ok()
                }
                None => cast(batch),
            };
            if !is_sent {
                return link.close(DownReason::Closed);
            }
        }
    }
}

/// A connection in the form that ractor accepts.
struct Stream {
    pipe: DuplexStream,
    label: String,
}

impl ClusterBidiStream for Stream {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        let (reader, writer) = tokio::io::split(self.pipe);
        (Box::new(reader), Box::new(writer))
    }

    fn peer_label(&self) -> Option<String> {
        Some(self.label.clone())
    }
}

/// Receives the events of ractor's node about the connections that it was given.
struct SessionEvents {
    network: Weak<Network>,
}

impl SessionEvents {
    fn link(&self, session: &NodeServerSessionInformation) -> Option<Arc<Link>> {
        self.network.upgrade()?.link_by_label(&session.peer_addr)
    }
}

impl NodeEventSubscription for SessionEvents {
    fn node_session_opened(&self, session: NodeServerSessionInformation) {
        match self.link(&session) {
            // Each label is set only once.
            Some(link) => drop(link.ractor.actor.set(session.actor)),
            // The connection came through ractor's own listener, whose address no peer has.
            None => session.actor.stop(Some("not a session of tumen".to_owned())),
        }
    }

    fn node_session_authenticated(&self, _: NodeServerSessionInformation) {}

    fn node_session_ready(&self, session: NodeServerSessionInformation) {
        let Some(link) = self.link(&session) else { return };
        match gateway_of(session.node_id) {
            Some(gateway) => {
                drop(link.ractor.gateway.set(gateway));
                link.ractor.gateway_found.cancel();
            }
            None => link.close(DownReason::Broken("it has no gateway".to_owned())),
        }
    }

    fn node_session_disconnected(&self, session: NodeServerSessionInformation) {
        if let Some(link) = self.link(&session) {
            link.ractor.actor_gone.cancel();
            link.close(DownReason::Closed);
        }
    }
}

/// Returns the proxy of the gateway on the node with this number in ractor.
fn gateway_of(node: u64) -> Option<ActorCell> {
    let members = ractor::pg::get_scoped_members(&SCOPE.to_owned(), &GROUP.to_owned());
    members
        .into_iter()
        .find(|member| matches!(member.get_id(), ActorId::Remote { node_id, .. } if node_id == node))
}

/// ractor's node with a separate cookie for each session: the cookie that the two nodes have proven to each other.
/// `NodeServer` alone has one fixed cookie, on which two nodes would not agree during a rotation.
pub(super) struct ControlServer {
    network: Weak<Network>,
    name: String,
    host: String,
    /// Cookie for connections to ractor's own listener, whose address no peer has.
    fallback_cookie: String,
}

impl ControlServer {
    pub(super) fn new(network: Weak<Network>, local: &NodeBoot) -> Self {
        // The boot id replaces the host. ractor compares sessions by `name@host`, and considers two nodes with the same
        // `host:port` identical.
        let name = local.node.to_string();
        let host = format!("{:x}.{}", local.boot.0, local.node);
        Self { network, name, host, fallback_cookie: HEXLOWER.encode(&random_secret()) }
    }

    fn with_cookie(&self, cookie: String) -> NodeServer {
        let mode = Some(NodeConnectionMode::Isolated);
        NodeServer::new(0, cookie, self.name.clone(), self.host.clone(), None, mode)
            .with_listen_addr(std::net::Ipv4Addr::LOCALHOST.into())
            .with_max_inbound_frame_size(FRAME_LEN_MAX)
    }

    /// Returns the cookie of the session that a message opens. For other messages the cookie has no effect.
    fn cookie_for(&self, message: &NodeServerMessage) -> String {
        let NodeServerMessage::ConnectionOpenedExternal { stream, .. } = message else {
            return self.fallback_cookie.clone();
        };
        let link = stream.peer_label().and_then(|label| self.network.upgrade()?.link_by_label(&label));
        link.map_or_else(
            || self.fallback_cookie.clone(),
            |link| HEXLOWER.encode(&link.agreement.control_cookie),
        )
    }
}

#[cfg_attr(feature = "async-trait", ractor::async_trait)]
impl Actor for ControlServer {
    type Msg = NodeServerMessage;
    type State = <NodeServer as Actor>::State;
    type Arguments = ();

    async fn pre_start(
        &self,
        myself: ActorRef<NodeServerMessage>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        self.with_cookie(self.fallback_cookie.clone()).pre_start(myself, ()).await
    }

    async fn handle(
        &self,
        myself: ActorRef<NodeServerMessage>,
        message: NodeServerMessage,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.with_cookie(self.cookie_for(&message)).handle(myself, message, state).await
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<NodeServerMessage>,
        event: SupervisionEvent,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        self.with_cookie(self.fallback_cookie.clone()).handle_supervisor_evt(myself, event, state).await
    }
}
