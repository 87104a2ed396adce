//! The state of a session that two nodes have agreed on: its connections, its lanes, and why it closes.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{ActorCell, ActorRef};
use ractor_cluster::NodeSessionMessage;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tumen_core::SortedMap;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::transport::Connection;
use tumen_core::cluster::transport::progress::ConnectionProgress;

use super::connections::{Connections, WrittenBytesReport};
use super::data_lane::DataLane;
use super::handshake::{Lane, Secret};
use super::outbox::{OutgoingBatches, SYSTEM};
use super::socket::Socket;
use super::{DownReason, LaneError, Session, Settings};
use crate::codec;

/// Number of the request for the data lane's pass. Those for bulk transfers start at 1.
pub(super) const DATA_PASS_REQUEST: u64 = 0;

/// The response to a request for a pass: the pass's number and token, or `None` if the peer accepts no further
/// connections.
pub(super) type Pass = Option<(u64, Secret)>;

/// Message between two transports on the control lane.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SystemMessage {
    /// Requests a pass, which opens a connection for a bulk transfer. Answered by [`SystemMessage::Pass`].
    RequestPass { request_id: u64 },
    /// A pass. `None` if the peer accepts no further connections now.
    Pass { request_id: u64, pass: Pass },
    /// Both lanes are ready on the dialler's side.
    Ready,
    /// The sender stops. This is its last message.
    Goodbye,
    /// Requests a pass for the sender's [bypass](super::bypass). Answered by [`SystemMessage::Pass`].
    RequestBypass { request_id: u64 },
    /// The sender's further batches arrive on its bypass.
    BypassBegins,
    /// The bytes that the sender has written to each connection. See [`progress`](super::progress).
    Written(WrittenBytesReport),
    /// The sender has found this connection dead.
    Dead { connection: u64 },
}

/// The pass that has opened a connection. Each node numbers those that it issues, from 1.
#[derive(Clone, Copy)]
pub(super) enum PassNumber {
    Ours(u64),
    Theirs(u64),
}

/// A connection on which two nodes have agreed.
pub(super) struct Agreement {
    pub(super) socket: Socket,
    pub(super) greeting: Box<Greeting>,
    pub(super) connection: Connection,
    pub(super) key: Secret,
    /// See [`handshake::control_cookie`](super::handshake::control_cookie).
    pub(super) control_cookie: Secret,
    /// Address at which the peer was dialled. `None`: the peer dialled.
    pub(super) dialled: Option<String>,
}

/// A session with its connections and lanes.
pub(super) struct Link {
    pub(super) session: Session,
    pub(super) agreement: Agreement,
    pub(super) outbox: OutgoingBatches,
    pub(super) lane: OnceLock<Arc<DataLane>>,
    pub(super) connections: Mutex<Connections>,
    /// Locked before `connections`.
    pub(super) progress: Mutex<ConnectionProgress>,
    /// Set when a heartbeat of the peer arrives, and cleared at each of this node.
    pub(super) has_heartbeat: AtomicBool,
    pass_requests: PassRequests,
    /// Number of incoming bulk transfers.
    pub(super) bulk_transfers: AtomicUsize,
    pub(super) ractor: RactorSession,
    /// Cancelled when both lanes are ready and the subscriber knows the session.
    pub(super) up: CancellationToken,
    reason: OnceLock<DownReason>,
    pub(super) closing: CancellationToken,
    pub(super) gone: CancellationToken,
}

/// Requests for passes that the peer has not answered yet.
#[derive(Default)]
struct PassRequests {
    /// Number of the last request.
    last: AtomicU64,
    pending: Mutex<SortedMap<u64, oneshot::Sender<Pass>>>,
}

/// ractor's part of a session.
#[derive(Default)]
pub(super) struct RactorSession {
    /// The actor for this session, once it exists. `actor_gone` is cancelled when the actor has exited.
    pub(super) actor: OnceLock<ActorRef<NodeSessionMessage>>,
    pub(super) actor_gone: CancellationToken,
    /// Proxy of the peer's gateway, once it is known.
    pub(super) gateway: OnceLock<ActorCell>,
    pub(super) gateway_found: CancellationToken,
    /// The connection that replaces the proxy, once it is open.
    pub(super) bypass: OnceLock<Socket>,
    /// Cancelled when the gateway has handled the peer's last batch from ractor.
    pub(super) bypass_begun: CancellationToken,
}

impl Link {
    /// Returns the addresses for a further connection, or none if the lookup fails. It may take longer than a pass is valid.
    pub(super) async fn addresses(&self) -> Vec<std::net::SocketAddr> {
        let Agreement { greeting, dialled, .. } = &self.agreement;
        super::dialler::look_up(dialled.as_ref().unwrap_or(&greeting.info.address)).await.unwrap_or_default()
    }

    pub(super) fn new(session: Session, agreement: Agreement, settings: &Settings) -> Self {
        Self {
            session,
            outbox: OutgoingBatches::new(agreement.connection.id, settings.control_window),
            connections: Mutex::new(Connections::new(agreement.socket.clone())),
            progress: Mutex::new(ConnectionProgress::new(settings.heartbeat_every)),
            has_heartbeat: AtomicBool::new(true),
            agreement,
            lane: OnceLock::new(),
            pass_requests: PassRequests::default(),
            bulk_transfers: AtomicUsize::new(0),
            ractor: RactorSession::default(),
            up: CancellationToken::new(),
            reason: OnceLock::new(),
            closing: CancellationToken::new(),
            gone: CancellationToken::new(),
        }
    }

    /// Returns ractor's label for this session. It differs from the labels of all other sessions, past and present.
    pub(super) fn label(&self) -> String {
        format!("{} session {} ({:x})", self.session.peer, self.session.number, self.agreement.connection.id)
    }

    /// Closes the session. Only the first reason is recorded. The session's task does the rest.
    pub(super) fn close(&self, reason: DownReason) {
        self.set_reason(reason);
        self.closing.cancel();
    }

    /// Records why the session closes. Returns false for a second reason, which is only a consequence of the first.
    pub(super) fn set_reason(&self, reason: DownReason) -> bool {
        self.reason.set(reason).is_ok()
    }

    pub(super) fn reason(&self) -> DownReason {
        self.reason.get().cloned().unwrap_or(DownReason::Closed)
    }

    /// Adds another connection to this session. The connection is shut down when the session closes.
    pub(super) fn add_socket(&self, socket: &Socket, lane: Lane, pass: PassNumber) {
        // The passes of the session's dialler give odd numbers, on both nodes.
        let is_dialler = self.agreement.dialled.is_some();
        let number = match pass {
            PassNumber::Ours(pass) => pass << 1 | u64::from(is_dialler),
            PassNumber::Theirs(pass) => pass << 1 | u64::from(!is_dialler),
        };
        self.connections.lock().add(number, lane, socket.clone());
        if self.closing.is_cancelled() {
            socket.shut();
        }
    }

    /// Returns the bytes that were read from the peer, on any connection.
    pub(super) fn bytes_read(&self) -> u64 {
        self.connections.lock().bytes_read()
    }

    pub(super) fn send_heartbeat(&self) {
        let report = self.connections.lock().report();
        // Packed numbers keep an idle session cheap.
        let _ = self.outbox.push(SYSTEM, &codec::pack(&SystemMessage::Written(report)));
    }

    pub(super) fn send(&self, message: &SystemMessage) {
        // The transport's own messages need no credit.
        let _ = self.outbox.push(SYSTEM, &codec::encode(message));
    }

    /// Requests a pass from the peer, and waits for it.
    pub(super) async fn request_pass(
        &self,
        request: fn(u64) -> SystemMessage,
        within: Duration,
    ) -> Result<(u64, Secret), LaneError> {
        let request_id = self.pass_requests.last.fetch_add(1, Ordering::Relaxed) + 1;
        let reply = self.expect_pass(request_id);
        self.send(&request(request_id));
        let reply = tokio::time::timeout(within, reply).await;
        self.pass_requests.pending.lock().remove(&request_id);
        match reply {
            Ok(Ok(Some(pass))) => Ok(pass),
            Ok(Ok(None)) => Err(LaneError::PeerOverloaded),
            Ok(Err(_)) => Err(LaneError::Lost { maybe_delivered: false }),
            Err(_) => Err(LaneError::Timeout),
        }
    }

    pub(super) fn expect_pass(&self, request_id: u64) -> oneshot::Receiver<Pass> {
        let (reply_to, pass) = oneshot::channel();
        self.pass_requests.pending.lock().insert(request_id, reply_to);
        pass
    }

    /// Handles the answer to a request for a pass.
    pub(super) fn handle_pass(&self, request_id: u64, pass: Pass) {
        let request = self.pass_requests.pending.lock().remove(&request_id);
        if let Some(request) = request {
            // The caller may have stopped waiting.
            let _ = request.send(pass);
        }
    }
    /// Shuts all connections of the session, and drops its pending requests.
    pub(super) fn shut(&self) {
        self.connections.lock().shut_all();
        self.pass_requests.pending.lock().clear();
        if let Some(lane) = self.lane.get() {
            lane.close();
        }
    }
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<SystemMessage>("transport_link::SystemMessage");
    }
}
