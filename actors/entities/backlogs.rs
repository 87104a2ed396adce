//! Figures about the letters of the partitions that a node leads, for metrics and health.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::entities::mail::requests::Backlog;

/// The last report of each running entity worker that has to do with letters, by a number of its own.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<(u64, BTreeMap<u64, Backlog>)>);

impl Backlogs {
    /// The sum over all partitions. It is up to a quarter of a second old.
    pub fn total(&self) -> Backlog {
        self.lock().1.values().copied().sum()
    }

    /// Returns a number for a worker's reports.
    pub(super) fn register(&self) -> u64 {
        let (count, _) = &mut *self.lock();
        *count += 1;
        *count
    }

    pub(super) fn report(&self, worker: u64, backlog: Backlog) {
        self.lock().1.insert(worker, backlog);
    }

    pub(super) fn remove(&self, worker: u64) {
        self.lock().1.remove(&worker);
    }

    fn lock(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, Backlog>)> {
        self.0.lock()
    }
}
