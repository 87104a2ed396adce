//! Measures a link between the bursts of a copy. [`BurstWindow`] decides their size.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::ids::NodeName;
use tumen_core::partitions::transfers::window::BurstWindow;

use crate::replication::shared::Replication;
use crate::transport::Service;

/// Maximum wait for a round trip. A longer one does not end the copy.
const ROUND_TRIP_WITHIN: Duration = Duration::from_secs(5);
/// Pause after a round trip that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

impl Replication {
    /// Waits until a burst has passed the link to a node, and sets the size of the next one.
    pub(super) async fn finish_burst(&self, to: &NodeName, window: &mut BurstWindow) {
        // The task that writes the burst runs first.
        tokio::task::yield_now().await;
        if let Some(first) = self.round_trip(to).await {
            if window.handle_round_trip(first) {
                return;
            }
            if let Some(second) = self.round_trip(to).await {
                return window.handle_second_round_trip(first, second);
            }
        }
        *window = BurstWindow::default();
        tokio::time::sleep(FAILURE_PAUSE).await;
    }

    /// Measures the delay that requests to a node have now, with an empty frame. Every version answers that immediately.
    async fn round_trip(&self, to: &NodeName) -> Option<Duration> {
        let sent_at = Instant::now();
        self.shared.transport.call(to, Service::Replication, ROUND_TRIP_WITHIN, |_| {}).await.ok()?;
        Some(sent_at.elapsed())
    }
}
