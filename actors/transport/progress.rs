//! Exchanges the reports by which each connection [proves its progress](tumen_core::cluster::transport::progress), and
//! closes dead connections.
//!
//! ```text
//!  each heartbeat         ── Written ─▶ control lane
//!  a lane is silent       ── request ─▶ data lane, whose reply is the report
//!  a connection is dead   ── its number ─▶ both lanes     a transfer fails alone; otherwise the session is replaced
//! ```
//!
//! There are two timeouts:
//!
//! - A whole session may be silent for 1.5 s, or for half the lease if that is longer (`silence_limit`).
//! - A single connection may stall for twice that time, counted from the first report of missing bytes. That is long
//!   enough for TCP's retransmissions after 0.2, 0.6, 1.4 and 3 s.
//!
//! A stalled control lane also blocks a member's lease requests. If the member still responds on the data lane, the
//! leader therefore starts the member's grace period only after the second timeout. Before a node closes a dead
//! connection, it tells the peer over both lanes, so that the peer doesn't mistake the closed connection for a crash
//! (`actors/transport/progress.rs`).
//!
//! | Connection | Proof of progress | Without that proof |
//! |---|---|---|
//! | the control lane, and its bypass connection in a program that uses `ractor::pg` | The reported bytes arrive | The session is replaced |
//! | the data lane | The reported bytes arrive. An idle data lane carries a request every 5 s | The session is replaced |
//! | a bulk connection | The reported bytes arrive, and the end of the stream arrives once the peer no longer reports the connection | The transfer fails, and the sender retries it |
//! | a whole session, direct or relayed | Anything arrives within the silence limit | The session is closed, and the nodes reconnect or look for a relay |
//! | a new connection to the cluster port | The handshake completes within 3 s | The connection is closed |
//! | a connection attempt that is meant to prove a crash | It carries no data, and has a deadline | The crash is not proven |
//! | ractor's own listener on loopback | None is needed, because no peer knows its address | Each connection is closed immediately |
//! | an HTTP client or a WebSocket (`src/http/server/connection.rs`) | TCP acknowledgements, with keepalive probes while the connection is idle. A full socket must accept further bytes | The connection is closed |
//! | the arbiter's record, in Postgres or Kubernetes | Each request gets a response within half a window | The next request opens a new connection |
//! | the arbiter's copy | A read gets a response within half a window, and a write within one window | The next request opens a new connection |
//! | the trace collector | Each export gets a response within 5 s | The next request opens a new connection |
//! | a seed's HTTP port, and requests of the `tumen` command | Each request has a deadline | A node retries. The command fails |

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tumen_core::cluster::transport::SilenceDetector;
use tumen_core::cluster::transport::progress::stall_limit;

use super::connections::WrittenBytesReport;
use super::handshake::Lane;
use super::link::{Link, SystemMessage};
use super::network::Network;
use super::{Deadline, DownReason, Event, IncomingRequest, LaneError, ReplyHandler, Serve, Service};
use crate::{codec, task};

/// Silence of the data lane after which it gets a request. That also keeps it in the tables of firewalls.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Without a report as evidence, a lane must be silent for at least this long before the session is closed. A blocked
/// node has closed its sessions by then.
const UNPROVEN_AFTER: Duration = Duration::from_secs(16);

/// Requests a report when a lane is silent, and limits the silence that no report explains.
pub(super) struct LaneSilence {
    control: SilenceDetector,
    idle: SilenceDetector,
    data_read: u64,
}

impl LaneSilence {
    pub(super) fn new(heartbeat_every: Duration) -> Self {
        Self {
            control: SilenceDetector::new(UNPROVEN_AFTER, heartbeat_every),
            idle: SilenceDetector::new(IDLE_AFTER, heartbeat_every),
            data_read: 0,
        }
    }

    /// Returns true if a lane has been silent for too long.
    pub(super) fn handle_heartbeat(&mut self, network: &Arc<Network>, link: &Arc<Link>) -> bool {
        self.set_limit(network);

        let has_heartbeat = link.has_heartbeat.swap(false, Ordering::Relaxed);
        if has_heartbeat {
            self.control.handle_received();
        }
        let data_read = link.lane.get().map_or(0, |lane| lane.bytes_read());
        if data_read != self.data_read {
            self.data_read = data_read;
            self.idle.handle_received();
        }

        if self.idle.handle_heartbeat() || !has_heartbeat {
            request_report(network, link, None);
        }
        self.control.handle_heartbeat()
    }

    /// The limit follows the lease, which can change during a session.
    fn set_limit(&mut self, network: &Network) {
        let unproven_after = UNPROVEN_AFTER.max(IDLE_AFTER + stall_limit(network.silent_after()));
        self.control.set_limit(unproven_after, network.settings.heartbeat_every);
    }
}

/// Requests a report over the data lane. `dead` is a connection that the peer has to close too.
fn request_report(network: &Arc<Network>, link: &Arc<Link>, dead: Option<u64>) {
    let Some(lane) = link.lane.get() else { return };
    let deadline = Deadline::after(network.silent_after());
    let body = codec::pack(&(link.agreement.connection.id, dead));
    let mut encode = |buffer: &mut BytesMut| buffer.extend_from_slice(&body);

    let network = Arc::clone(network);
    let link = Arc::clone(link);
    let done = ReplyHandler::Run(Box::new(move |reply: Result<Bytes, LaneError>| {
        // Judging the reply to a verdict would repeat that verdict.
        if dead.is_none()
            && let Ok(reply) = reply
            && let Ok(report) = codec::decode(&reply, reply.len())
        {
            let is_control_stalled = link.connections.lock().is_control_stalled(&report);
            if is_control_stalled {
                network.notify(Event::ControlStalled { peer: link.session.peer.clone() });
            }
            handle_report(&network, &link, &report);
        }
    }));
    // A closed lane needs no report.
    drop(lane.request(Service::Progress, deadline, &mut encode, done));
}

/// Returns the server for [`request_report`].
pub(super) fn server(network: &Arc<Network>) -> Arc<dyn Serve> {
    let network = Arc::downgrade(network);
    Arc::new(move |batch: &mut Vec<IncomingRequest>| {
        let Some(network) = network.upgrade() else { return };
        for IncomingRequest { body, reply, .. } in batch.drain(..) {
            let Ok((session, dead)) = codec::decode::<(u64, Option<u64>)>(&body, body.len()) else {
                continue;
            };
            let Some(link) = network.link(session) else { continue };
            if let Some(number) = dead {
                handle_verdict(&network, &link, number);
            }
            let report = link.connections.lock().report();
            reply.send(&codec::pack(&report));
        }
    })
}

/// Judges the session's connections by a report of the peer.
pub(super) fn handle_report(network: &Arc<Network>, link: &Arc<Link>, report: &WrittenBytesReport) {
    // Both lanes deliver reports. The lock keeps their samples in order.
    let mut progress = link.progress.lock();
    let samples = link.connections.lock().samples(report);
    let dead = progress.handle_report(network.now(), &samples, network.silent_after());
    drop(progress);

    for number in dead {
        handle_dead(network, link, number);
    }
}

fn handle_dead(network: &Arc<Network>, link: &Arc<Link>, number: u64) {
    let Some(lane) = mark_dead(network, link, number) else { return };
    tracing::warn!(
        peer = %link.session.peer, ?lane,
        "connection delivers nothing while others do, replacing it; check firewalls and proxies if this recurs"
    );

    if lane != Lane::Bulk {
        network.announce_replacement();
    }
    link.send(&SystemMessage::Dead { connection: number });
    request_report(network, link, Some(number));
    if lane == Lane::Bulk {
        return;
    }

    // The peer closes first. If it saw the session close without the reason, it would give this node no grace.
    let wait = network.settings.heartbeat_every;
    let link = Arc::clone(link);
    task::spawn_on(&network.control().threads.runtime, async move {
        tokio::time::sleep(wait).await;
        link.close(DownReason::Replaced);
    });
}

/// Handles the peer's verdict that a connection is dead. The lanes promise order without gaps, so a dead lane closes
/// the whole session.
pub(super) fn handle_verdict(network: &Network, link: &Link, number: u64) {
    mark_dead(network, link, number);
    let lane = link.connections.lock().lane(number);
    if lane.is_some_and(|lane| lane != Lane::Bulk) {
        network.announce_replacement();
        link.close(DownReason::Replaced);
    }
}

/// Aborts a bulk transfer, or records why the session will close. Returns the connection's lane, unless it was already
/// marked as dead.
fn mark_dead(network: &Network, link: &Link, number: u64) -> Option<Lane> {
    // Both lanes deliver a verdict. The lock lets it count once.
    let mut connections = link.connections.lock();
    let lane = connections.lane(number)?;
    if lane == Lane::Bulk {
        connections.shut(number);
    } else if !link.set_reason(DownReason::Replaced) {
        return None;
    }
    drop(connections);

    network.replacements.lock().handle_dead(network.now(), link.session.peer.node.clone());
    Some(lane)
}
