//! Reads a node's files at a low rate, so that damage is found while other replicas are intact.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::time::MonotonicTime;

use crate::clock::Clock;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::Disk;
use crate::{maintenance_timer, task};

/// Average rate of a pass. It reads one file at a time, and then pauses.
const BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// Time from the node's start to the first pass.
const FIRST_AFTER: Duration = Duration::from_secs(5);
/// The pause after a pass is this many times as long as the pass, within these bounds.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Default)]
pub(super) struct ScrubProgress {
    /// Number of complete passes.
    pub(super) passes: u64,
    /// The beginning of the last of them, or else the node's start.
    pub(super) checked_since: Option<MonotonicTime>,
}

/// The scrub of one node.
#[derive(Default)]
pub(super) struct Scrub {
    progress: Mutex<ScrubProgress>,
}

impl Scrub {
    pub(super) fn progress(&self) -> ScrubProgress {
        *self.progress.lock()
    }

    /// Runs for as long as the node does.
    pub(super) async fn run(&self, clock: Clock, disk: &Disk, replicas: &ReplicaTable) {
        self.progress.lock().checked_since = Some(clock.now());
        maintenance_timer::sleep(FIRST_AFTER).await;
        loop {
            let begun = clock.now();
            let has_read_tables = scrub_tables(clock, disk).await;
            if let Err(error) = disk.scrub(&replicas.all()).await {
                tracing::warn!(%error, "journal and states not scrubbed, retrying in the next pass");
            } else if has_read_tables {
                let mut progress = self.progress.lock();
                progress.passes += 1;
                progress.checked_since = Some(begun);
            }
            maintenance_timer::sleep((PAUSE_FACTOR * clock.now().since(begun)).clamp(PAUSE_MIN, PAUSE_MAX))
                .await;
        }
    }
}

/// Keeps the rate after this many bytes were read.
async fn pause_after(len: u64) {
    maintenance_timer::sleep(Duration::from_secs_f64(len as f64 / BYTES_PER_SECOND)).await;
}

/// Returns whether it could check all files.
async fn scrub_tables(clock: Clock, disk: &Disk) -> bool {
    let mut ids = disk.files.ids();
    // A node that restarts often would otherwise never reach the last files.
    let first = clock.unix().0 as usize % ids.len().max(1);
    ids.rotate_left(first);
    let mut is_complete = true;
    for id in ids {
        let files = Arc::clone(&disk.files);
        match task::spawn_blocking(move || files.scrub(id)).await {
            Ok(Ok(len)) => pause_after(len).await,
            Ok(Err(error)) => {
                tracing::warn!(%error, "table file not scrubbed, retrying in the next pass");
                is_complete = false;
            }
            Err(_) => is_complete = false,
        }
    }
    is_complete
}
