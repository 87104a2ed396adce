//! Lets a child accept an optional move between two of its handlers, so that the move interrupts nothing.
//!
//! ```text
//!  serves ─ an offer is open, and it has no work ─▶ paused ─ its node orders the move ─▶ the directory stops it
//!     ▲───────────────────────────────────────────────┴─ no order, or no stop in time
//! ```

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::supervision::SupervisedInstance;
use crate::tasks::Tasks;

/// Time for which a paused child waits for its node to order the move.
const ORDERED_WITHIN: Duration = Duration::from_millis(100);
/// How long the child then waits to be stopped. Its calls wait too, so this is well below their default timeout.
const STOPPED_WITHIN: Duration = Duration::from_secs(2);
/// How long new messages are delayed while short streams and kept replies finish. Under load, such work would otherwise
/// overlap forever.
const FINISHES_WITHIN: Duration = Duration::from_millis(200);
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// After waiting in vain, a child doesn't wait again for this long.
const REST: Duration = Duration::from_secs(10);

/// The offers to one instance.
#[derive(Debug, Default)]
pub(crate) struct Offers {
    open: AtomicU32,
    stage: Mutex<Stage>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Serving,
    /// The child is serving, after its work has outlasted the wait.
    Working {
        since: Instant,
    },
    /// The child is serving, after its directory did not respond to a move order.
    Unanswered {
        since: Instant,
    },
    Paused,
    /// The child is paused, and its move has been ordered.
    Ordered {
        since: Instant,
    },
}

impl Offers {
    pub(crate) fn open(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn close(&self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    pub(super) fn is_accepted(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Ordered { .. })
    }

    /// Returns whether the move may be ordered now. The child then pauses long enough for its stop to arrive.
    pub(crate) fn confirm(&self) -> bool {
        let mut stage = self.stage.lock();
        match *stage {
            Stage::Paused => {
                *stage = Stage::Ordered { since: Instant::now() };
                true
            }
            Stage::Ordered { since } => since.elapsed() < STOPPED_WITHIN / 2,
            Stage::Serving | Stage::Working { .. } | Stage::Unanswered { .. } => false,
        }
    }

    /// Pauses the child until it is stopped, unless it has work. Call it between two handlers.
    pub(super) async fn consider(&self, supervised: &SupervisedInstance, tasks: &Tasks) {
        let signal = supervised.stop_signal();
        if signal.is_stopping() || !self.finish_work(supervised, tasks).await {
            return;
        }

        *self.stage.lock() = Stage::Paused;
        let mut until = Instant::now() + ORDERED_WITHIN;
        while timeout_at(until, signal.stopping()).await.is_err() {
            let mut stage = self.stage.lock();
            let Stage::Ordered { since } = *stage else {
                *stage = Stage::Serving;
                return;
            };
            until = since + STOPPED_WITHIN;
            if Instant::now() >= until {
                *stage = Stage::Unanswered { since: until };
                return;
            }
        }
    }

    /// Returns whether the child may pause.
    async fn finish_work(&self, supervised: &SupervisedInstance, tasks: &Tasks) -> bool {
        let has_work = || supervised.has_work_since(Duration::ZERO) || tasks.move_delay().is_some();
        let stage = *self.stage.lock();
        match stage {
            Stage::Working { since } if since.elapsed() < REST => return !has_work(),
            Stage::Unanswered { since } if since.elapsed() < REST => return false,
            _ => {}
        }

        let since = Instant::now();
        while has_work() {
            if since.elapsed() >= FINISHES_WITHIN {
                *self.stage.lock() = Stage::Working { since };
                return false;
            }
            sleep(CHECK_EVERY).await;
        }
        true
    }
}
