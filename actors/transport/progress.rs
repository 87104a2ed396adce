//! Exchanges the reports by which each connection [proves its progress](tumen_core::cluster::transport::progress), and ends
//! a dead one.
//!
//! ```text
//!  each heartbeat         ── Written ─▶ control lane
//!  a lane is silent       ── request ─▶ data lane, whose reply is the report
//!  a connection is dead   ── its number ─▶ both lanes     a transfer fails alone; otherwise the session is replaced
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tumen_core::cluster::transport::SilenceDetector;

use super::connections::Report;
use super::handshake::Lane;
use super::link::{Link, SystemMessage};
use super::network::Network;
use super::{Deadline, DownReason, IncomingRequest, LaneError, ReplyHandler, Serve, Service, Settings};
use crate::{codec, task};

/// Silence of the data lane after which it gets a request. That also keeps it in the tables of firewalls.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Silence of a lane that ends the session without a report as evidence. A blocked node has closed its sessions by then.
const UNPROVEN_AFTER: Duration = Duration::from_secs(16);

/// Requests a report when a lane is silent, and limits the silence that no report explains.
pub(super) struct LaneSilence {
    control: SilenceDetector,
    data: SilenceDetector,
    idle: SilenceDetector,
    data_read: u64,
}

impl LaneSilence {
    pub(super) fn new(settings: &Settings, link: &Link) -> Self {
        let unproven_after = UNPROVEN_AFTER.max(settings.silent_after);
        // A peer without reports must reconnect within its grace too.
        let control_limit = if link.has_reports { unproven_after } else { settings.silent_after };
        Self {
            control: SilenceDetector::new(control_limit, settings.heartbeat_every),
            data: SilenceDetector::new(unproven_after, settings.heartbeat_every),
            idle: SilenceDetector::new(IDLE_AFTER, settings.heartbeat_every),
            data_read: 0,
        }
    }

    /// Returns true if a lane has been silent for too long.
    pub(super) fn handle_heartbeat(&mut self, network: &Arc<Network>, link: &Arc<Link>) -> bool {
        let has_heartbeat = link.has_heartbeat.swap(false, Ordering::Relaxed);
        if has_heartbeat {
            self.control.handle_received();
        }
        let data_read = link.lane.get().map_or(0, |lane| lane.bytes_read());
        if data_read != self.data_read {
            self.data_read = data_read;
            self.data.handle_received();
            self.idle.handle_received();
        }

        // A peer without reports answers with an error, which shows that the data lane works.
        if self.idle.handle_heartbeat() || (link.has_reports && !has_heartbeat) {
            request_report(network, link, None);
        }
        self.control.handle_heartbeat() || (!link.has_reports && self.data.handle_heartbeat())
    }
}

/// Requests a report over the data lane. `dead` is a connection that the peer has to end too.
fn request_report(network: &Arc<Network>, link: &Arc<Link>, dead: Option<u64>) {
    let Some(lane) = link.lane.get() else { return };
    let deadline = Deadline::after(network.settings.silent_after);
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
                end_connection(&link, number);
            }
            let report = link.connections.lock().report();
            reply.send(&codec::pack(&report));
        }
    })
}

/// Judges the session's connections by a report of the peer.
pub(super) fn handle_report(network: &Arc<Network>, link: &Arc<Link>, report: &Report) {
    // Both lanes deliver reports. The lock keeps their samples in order.
    let mut progress = link.progress.lock();
    let samples = link.connections.lock().samples(report);
    let dead = progress.handle_report(network.now(), &samples);
    drop(progress);

    for number in dead {
        handle_dead(network, link, number);
    }
}

fn handle_dead(network: &Arc<Network>, link: &Arc<Link>, number: u64) {
    let Some(lane) = link.connections.lock().lane(number) else { return };
    if lane != Lane::Bulk && !link.set_reason(DownReason::Replaced) {
        return;
    }
    tracing::warn!(
        peer = %link.session.peer, ?lane,
        "connection delivers nothing while others do, replacing it; check firewalls and proxies if this repeats"
    );

    link.send(&SystemMessage::Dead { connection: number });
    request_report(network, link, Some(number));
    if lane == Lane::Bulk {
        return end_connection(link, number);
    }

    // The peer closes first. If it saw the session close without the reason, it would give this node no grace.
    let wait = network.settings.heartbeat_every;
    let link = Arc::clone(link);
    task::spawn_on(&network.control().threads.runtime, async move {
        tokio::time::sleep(wait).await;
        end_connection(&link, number);
    });
}

/// Ends a dead connection. The lanes promise order without gaps, so each takes its session with it.
pub(super) fn end_connection(link: &Link, number: u64) {
    let mut connections = link.connections.lock();
    match connections.lane(number) {
        Some(Lane::Bulk) => connections.shut(number),
        Some(Lane::Control | Lane::Data | Lane::Bypass) => link.close(DownReason::Replaced),
        None => {}
    }
}
