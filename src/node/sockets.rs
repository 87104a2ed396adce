//! The WebSockets that close when their node stops. They close in turns, so that the other nodes don't get all clients
//! at the same time.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// The closing lasts this long for each socket, or for the delay of the stop if that is longer.
const FOR_EACH: Duration = Duration::from_millis(1);
/// The longest closing beyond that delay.
const SPREAD_MAX: Duration = Duration::from_secs(2);
/// Time for the last socket to send its close frame.
const LAST_WITHIN: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Sockets {
    pub(crate) open: TaskTracker,
    /// The time over which they close. It is set when a stop is requested.
    spread: OnceLock<Duration>,
}

impl Sockets {
    /// A stop with this delay is requested.
    pub(super) fn handle_stop(&self, delay: Duration) {
        let for_all = FOR_EACH.saturating_mul(u32::try_from(self.open.len()).unwrap_or(u32::MAX));
        self.spread.get_or_init(|| delay.max(for_all.min(SPREAD_MAX)));
        self.open.close();
    }

    /// Waits for the sockets whose turns come after the delay of the stop.
    pub(super) async fn wait_after(&self, delay: Duration) {
        let left = self.spread().saturating_sub(delay);
        drop(timeout(left + LAST_WITHIN, self.open.wait()).await);
    }

    /// Returns the time within which each socket chooses its turn.
    pub(crate) fn spread(&self) -> Duration {
        self.spread.get().copied().unwrap_or_default()
    }
}
