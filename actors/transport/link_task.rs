//! The task that runs a session, from the moment when two nodes have agreed on it until it is closed. It runs on the
//! control threads, so a busy application delays neither the opening nor the closing.
//!
//! ```text
//!  admitted ─predecessor gone─▶ control lane opens ─▶ data lane opens with a pass ─▶ up ─▶ closing ─▶ gone
//!                                                     dialler: then sends Ready
//!                                                     acceptor: is up when it receives Ready
//! ```

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio_util::task::AbortOnDropHandle;
use tumen_core::cluster::transport::{Connection, SilenceDetector};

use super::data_lane::DataLane;
use super::handshake::Lane;
use super::link::{Agreement, DATA_PASS_REQUEST, Link, Pass, SystemMessage};
use super::network::Network;
use super::{DownReason, bypass, control_lane, data_lane, progress};
use crate::{maintenance_timer, task};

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
        run_data_lane(&network, &link).await;
    }
    end(&network, &link, started).await;
}

/// Opens both lanes, and returns when the session is up.
async fn open(network: &Arc<Network>, link: &Arc<Link>, data_pass: Option<oneshot::Receiver<Pass>>) {
    link.ractor.gateway_found.cancelled().await;

    task::spawn(control_lane::send(Arc::clone(link)));
    let bypass = bypass::open_when_needed(Arc::clone(network), Arc::clone(link));
    task::spawn(link.closing.clone().run_until_cancelled_owned(bypass));
    let heartbeats = send_heartbeats(Arc::clone(network), Arc::clone(link));
    task::spawn(link.closing.clone().run_until_cancelled_owned(heartbeats));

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

/// Runs the data lane on the application's runtime, where its calls are made and served. Returns once the session is closing, and
/// the lane delivers nothing any more.
async fn run_data_lane(network: &Arc<Network>, link: &Arc<Link>) {
    let Some(lane) = link.lane.get() else { return };
    if link.closing.is_cancelled() {
        return;
    }

    lane.socket().move_to(&network.application);
    let polling = Arc::new(Mutex::new(()));
    let running =
        poll_until_closing(Arc::clone(network), Arc::clone(link), Arc::clone(lane), Arc::clone(&polling));
    let _task = AbortOnDropHandle::new(task::spawn_on(&network.application, running));

    link.closing.cancelled().await;
    // This waits only for a poll that is in progress. The task's exit would wait for the application's run queue.
    drop(polling.lock().await);
}

/// Holds `polling` during each poll of the lane, and closes the session when the lane closes.
async fn poll_until_closing(
    network: Arc<Network>,
    link: Arc<Link>,
    lane: Arc<DataLane>,
    polling: Arc<Mutex<()>>,
) {
    let mut running = pin!(data_lane::run(&*network, &lane));
    let closed = poll_fn(|cx| {
        // The lock is taken elsewhere only after the session has begun to close.
        let _polling = polling.try_lock();
        if link.closing.is_cancelled() { Poll::Ready(DownReason::Closed) } else { running.as_mut().poll(cx) }
    });
    link.close(closed.await);
}

/// Sends a message at every heartbeat. Closes the session when the peer or one of its lanes has been silent for too
/// many heartbeats.
async fn send_heartbeats(network: Arc<Network>, link: Arc<Link>) {
    link.up.cancelled().await;
    let every = network.settings.heartbeat_every;
    let mut silence = SilenceDetector::new(network.silent_after(), every);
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

        if silence.handle_heartbeat() || lanes.handle_heartbeat(&network, &link) {
            return link.close(DownReason::Silence);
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
