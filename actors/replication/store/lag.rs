//! Limits the time for which acknowledged changes can be missing from the disk.
//!
//! ```text
//!  oldest change that the disk lacks ─ older than 1 s ─▶ replicas acknowledge after the fsync, as in `strong`
//!                                    ─ younger than 0.5 s ─▶ they acknowledge before it again
//! ```

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Age of the oldest change from which replicas acknowledge only what their disk has.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The time of the oldest change in a batch. The batch counts as missing from the disk until this is dropped.
pub(crate) type Unsynced = Arc<Instant>;

/// The batches that are not on disk yet.
#[derive(Default)]
pub(super) struct DiskLag {
    batches: Mutex<VecDeque<Weak<Instant>>>,
    is_too_old: AtomicBool,
}

impl DiskLag {
    /// Starts tracking a batch when it gets its first change.
    pub(super) fn begin_batch(&self) -> Unsynced {
        let since = Arc::new(Instant::now());
        let mut batches = self.batches.lock();
        batches.retain(|batch| batch.strong_count() > 0);
        batches.push_back(Arc::downgrade(&since));
        since
    }

    /// Age of the oldest change that is not on disk yet.
    pub(super) fn age(&self) -> Duration {
        let batches = self.batches.lock();
        batches.iter().find_map(Weak::upgrade).map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns whether acknowledgements have to wait for the disk.
    pub(super) fn check(&self) -> bool {
        let age = self.age();
        let was_too_old = self.is_too_old.load(Ordering::Relaxed);
        // With one limit for both directions, a disk near it would switch the replicas' policy back and forth.
        let is_too_old = age >= if was_too_old { AGE_MAX / 2 } else { AGE_MAX };
        self.is_too_old.store(is_too_old, Ordering::Relaxed);
        match (was_too_old, is_too_old) {
            (false, true) => tracing::warn!(?age, "disk lags, replicas acknowledge only what is on disk"),
            (true, false) => tracing::info!("disk has caught up"),
            _ => {}
        }
        is_too_old
    }
}
