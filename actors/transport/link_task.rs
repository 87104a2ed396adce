//! The task that runs a session, from the moment when two nodes have agreed on it until it is closed.
//!
//! ```text
//!  admitted ─predecessor gone─▶ control lane opens ─▶ data lane opens with a pass ─▶ up ─▶ closing ─▶ gone
//!                                                     dialler: then sends Ready
//!                                                     acceptor: is up when it receives Ready
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tumen_core::cluster::transport::{Connection, SilenceDetector};

use super::handshake::Lane;
use super::link::{Agreement, DATA_PASS_REQUEST, Link, Pass, SystemMessage};
use super::network::Network;
use super::{DownReason, bypass, control_lane, data_lane, progress};
use crate::{maintenance_timer, task};

/// How long the application's runtime may be blocked. Without this limit, the control threads would keep renewing the
/// lease of a node that handles no calls.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Makes a connection, on which both nodes have agreed, the session with that peer. Returns false if another connection that
/// was agreed on at the same time takes precedence. `replaces` is a session that the peer certainly no longer holds.
pub(super) fn start(network: &Arc<Network>, agreement: Agreement, replaces: Option<&Connection>) -> bool {
    let Some((link, predecessor)) = network.admit(agreement, replaces) else { return false };
    task::spawn(run(Arc::clone(network), link, predecessor));
    true
}

/// Runs a session from its start to its end.
async fn run(network: Arc<Network>, link: Arc<Link>, predecessor: Option<Arc<Link>>) {
    // Wait for the previous session to close, for two reasons. It would take part in ractor's choice between sessions,
    // and might win. And the subscriber must see it close before this session opens.
    if let Some(predecessor) = predecessor {
        predecessor.gone.cancelled().await;
    }

    // The control threads can open ractor's session and receive the pass before this task runs again.
    let data_pass = link.agreement.dialled.is_some().then(|| link.expect_pass(DATA_PASS_REQUEST));
    let started = !link.closing.is_cancelled() && control_lane::start_session(&network, &link);
    if started {
        let opening =
            tokio::time::timeout(network.settings.handshake_within, open(&network, &link, data_pass));
        tokio::select! {
            opened = opening => if opened.is_err() {
                link.close(DownReason::Broken("its lanes did not open in time".to_owned()));
            },
            () = link.closing.cancelled() => {}
        }
        tokio::select! {
            biased;
            () = link.closing.cancelled() => {}
            () = run_data_lane(&network, &link) => {}
        }
    }
    end(&network, &link, started).await;
}

/// Opens both lanes, and returns when the session is up.
async fn open(network: &Arc<Network>, link: &Arc<Link>, data_pass: Option<oneshot::Receiver<Pass>>) {
    link.ractor.gateway_found.cancelled().await;

    let runtime = &network.control().threads.runtime;
    task::spawn_on(runtime, control_lane::send(Arc::clone(link)));
    let bypass = bypass::open_when_needed(Arc::clone(network), Arc::clone(link));
    task::spawn_on(runtime, link.closing.clone().run_until_cancelled_owned(bypass));
    spawn_heartbeats(network, link);

    match data_pass {
        Some(pass) => {
            let Ok(Some((pass, token))) = pass.await else {
                return link.close(DownReason::Broken("no pass for the data lane".to_owned()));
            };
            match network.dial_lane(link, &link.addresses().await, Lane::Data, pass, &token).await {
                Ok(socket) => network.attach(link, socket),
                Err(error) => return link.close(DownReason::Broken(format!("no data lane: {error}"))),
            }
            network.control().report_up(link);
        }
        None => {
            let (pass, token) = network.issue_pass(link, Lane::Data);
            link.send(&SystemMessage::Pass { request_id: DATA_PASS_REQUEST, pass: Some((pass, token)) });
        }
    }

    link.up.cancelled().await;
}

/// Runs the data lane, and closes the session when the lane closes.
async fn run_data_lane(network: &Arc<Network>, link: &Arc<Link>) {
    let Some(lane) = link.lane.get() else { return };
    link.close(data_lane::run(&**network, lane).await);
}

/// Must run before the session is up. The control threads bring it up even if the application's runtime is blocked by then.
fn spawn_heartbeats(network: &Arc<Network>, link: &Arc<Link>) {
    let is_running = Arc::new(AtomicBool::new(true));
    let heartbeats = send_heartbeats(Arc::clone(network), Arc::clone(link), Arc::clone(&is_running));
    task::spawn_on(
        &network.control().threads.runtime,
        link.closing.clone().run_until_cancelled_owned(heartbeats),
    );
    task::spawn(link.closing.clone().run_until_cancelled_owned(async move {
        loop {
            tokio::time::sleep(STALLED_AFTER / 10).await;
            is_running.store(true, Ordering::Relaxed);
        }
    }));
}

/// Sends a message at every heartbeat. Closes the session when the peer or one of its lanes has been silent for too
/// many heartbeats, or when the application's runtime no longer sets `is_running`.
async fn send_heartbeats(network: Arc<Network>, link: Arc<Link>, is_running: Arc<AtomicBool>) {
    link.up.cancelled().await;
    let every = network.settings.heartbeat_every;
    let mut silence = SilenceDetector::new(network.silent_after(), every);
    let mut stall = SilenceDetector::new(STALLED_AFTER, every);
    let mut lanes = progress::LaneSilence::new(every);
    let mut ticks = maintenance_timer::Ticks::every(every);
    let mut bytes_read = link.bytes_read();

    loop {
        ticks.tick().await;
        link.send_heartbeat();
        silence.set_limit(network.silent_after(), every);

        let now = link.bytes_read();
        if now != bytes_read {
            silence.handle_received();
            bytes_read = now;
        }
        if is_running.swap(false, Ordering::Relaxed) {
            stall.handle_received();
        }

        if silence.handle_heartbeat() || lanes.handle_heartbeat(&network, &link) {
            return link.close(DownReason::Silence);
        }
        if stall.handle_heartbeat() {
            tracing::error!(
                peer = %link.session.peer, limit = ?STALLED_AFTER,
                "application blocks its async runtime, session closed so that other nodes take over; use spawn_blocking"
            );
            link.close(DownReason::Disconnected);
            return link.agreement.socket.shut();
        }
    }
}

async fn end(network: &Arc<Network>, link: &Arc<Link>, started: bool) {
    network.handle_closing(link);
    link.shut();
    if started
        && tokio::time::timeout(Duration::from_secs(2), link.ractor.actor_gone.cancelled()).await.is_err()
    {
        tracing::warn!(session = %link.label(), "ractor session did not stop, killed");
        if let Some(actor) = link.ractor.actor.get() {
            actor.kill();
        }
    }
    network.handle_gone(link);
    network.control().report_down(link);
    link.gone.cancel();
}
