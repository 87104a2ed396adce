//! Takes a node off the network while its application blocks all threads of its runtime. The control threads would otherwise
//! keep renewing the lease of a node that handles no calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use tumen_core::cluster::transport::SilenceDetector;

use super::DownReason;
use super::network::Network;
use crate::{maintenance_timer, task};

/// How long the application's runtime may be blocked.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Runs on the control threads, until this future is dropped.
pub(super) async fn watch(network: &Network) {
    let has_run = Arc::new(AtomicBool::new(true));
    let _probe = AbortOnDropHandle::new(task::spawn_on(&network.application, probe(Arc::clone(&has_run))));

    // The time is counted in ticks, so that a frozen process doesn't blame its application.
    let every = network.settings.heartbeat_every;
    let mut silence = SilenceDetector::new(STALLED_AFTER, every);
    let mut ticks = maintenance_timer::Ticks::every(every);
    loop {
        ticks.tick().await;
        if has_run.swap(false, Ordering::Relaxed) {
            silence.handle_received();
            if network.is_stalled() {
                network.set_stalled(false);
                tracing::info!("application's async runtime runs again, reconnecting");
            }
        }

        if silence.handle_heartbeat() && !network.is_stalled() {
            // The sessions come first, because a log line may block too.
            network.set_stalled(true);
            for link in network.all_links() {
                link.close(DownReason::Disconnected);
                link.agreement.socket.shut();
            }
            tracing::error!(
                limit = ?STALLED_AFTER,
                "application blocks its async runtime, sessions closed so that other nodes take over; use spawn_blocking"
            );
        }
    }
}

async fn probe(has_run: Arc<AtomicBool>) {
    loop {
        has_run.store(true, Ordering::Relaxed);
        tokio::time::sleep(STALLED_AFTER / 10).await;
    }
}
