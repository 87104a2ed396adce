//! Statistics about the sent messages of the partitions whose primary is this node, for metrics and health.

use parking_lot::Mutex;
use tumen_core::entities::messages::requests::Backlog;
use tumen_core::entities::projections::{Lag, Missing};
use tumen_core::{SortedMap, UnixMillis};

/// The latest report from each running entity worker that uses sent messages, keyed by the number from `register`.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    last_worker: u64,
    by_worker: SortedMap<u64, Report>,
    missing: Vec<Missing>,
    missed_by_worker: SortedMap<u64, MissedDeletions>,
    missed_in_cluster: MissedDeletions,
}

/// The names of projections that have missed deletions, each with the time of its removal.
type MissedDeletions = Vec<(String, UnixMillis)>;

#[derive(Debug)]
struct Report {
    /// The sent messages.
    messages: Backlog,
    /// The effects and projections.
    effects: Backlog,
    /// The utilisation of the partition's fullest kind of effect, relative to its limit.
    effects_ratio: f64,
    lags: Vec<Lag>,
}

impl Backlogs {
    /// The sum over all partitions. It is up to a quarter of a second old.
    pub fn total(&self) -> Backlog {
        self.0.lock().by_worker.values().flat_map(|report| [report.messages, report.effects]).sum()
    }

    /// The time of the oldest sent message that waits. Effects don't count.
    pub(crate) fn oldest_message(&self) -> Option<UnixMillis> {
        self.0.lock().by_worker.values().filter_map(|report| report.messages.oldest).min()
    }

    /// The sum for the projection with this name.
    pub fn lag_of(&self, name: &str) -> Lag {
        Lag::total(name, self.0.lock().by_worker.values().flat_map(|report| &report.lags))
    }

    /// The projections that some primary's program doesn't have, across the whole cluster.
    pub fn missing(&self) -> Vec<Missing> {
        self.0.lock().missing.clone()
    }

    pub(crate) fn set_missing(&self, missing: Vec<Missing>) {
        self.0.lock().missing = missing;
    }

    /// The time since which a projection has missed deletions in any partition of the cluster.
    pub fn missed_deletions_since(&self, name: &str) -> Option<UnixMillis> {
        self.0
            .lock()
            .missed_in_cluster
            .iter()
            .filter(|(missed, _)| missed == name)
            .map(|(_, since)| *since)
            .min()
    }

    pub(crate) fn set_missed_in_cluster(&self, missed: MissedDeletions) {
        self.0.lock().missed_in_cluster = missed;
    }

    /// The projections that have missed deletions in this node's partitions, each with its earliest time.
    pub(crate) fn missed_deletions(&self) -> MissedDeletions {
        let mut all: MissedDeletions = self.0.lock().missed_by_worker.values().flatten().cloned().collect();
        all.sort_unstable();
        all.dedup_by(|later, first| later.0 == first.0);
        all
    }

    pub(crate) fn report_missed_deletions(&self, worker: u64, missed: MissedDeletions) {
        self.0.lock().missed_by_worker.insert(worker, missed);
    }

    /// The highest utilisation of any kind of effect in any partition, relative to its limit.
    pub(crate) fn effects_ratio(&self) -> f64 {
        self.0.lock().by_worker.values().map(|report| report.effects_ratio).fold(0.0, f64::max)
    }

    /// Returns a number for a worker's reports.
    pub(crate) fn register(&self) -> u64 {
        let mut reports = self.0.lock();
        reports.last_worker += 1;
        reports.last_worker
    }

    pub(crate) fn report(
        &self,
        worker: u64,
        messages: Backlog,
        effects: Backlog,
        effects_ratio: f64,
        lags: Vec<Lag>,
    ) {
        self.0.lock().by_worker.insert(worker, Report { messages, effects, effects_ratio, lags });
    }

    pub(crate) fn remove(&self, worker: u64) {
        let mut reports = self.0.lock();
        reports.by_worker.remove(&worker);
        reports.missed_by_worker.remove(&worker);
    }
}
