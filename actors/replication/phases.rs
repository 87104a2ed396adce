//! Counts how many entries have reached each of three phases, and traces them.
//!
//! ```text
//!  append ─▶ prepared: W replicas have logged it ─▶ pre-committed: another replica knows that ─▶ committed: applied here
//!      └──────────── measured duration ────────────┘
//! ```
//!
//! The primary's own replica may apply an entry before the others know that it is committed. Counting needs no
//! additional lock. The duration is measured for one entry of a partition at a time, not for each.

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::partitions::fence::Fence;
use tumen_core::time::MonotonicTime;

use crate::histogram::{BUCKETS, Histogram, HistogramCounts};

/// Upper bounds of the histogram of first phases, in microseconds. One more bucket counts longer ones.
pub static BUCKET_BOUNDS_US: [u64; BUCKETS] =
    [50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000];

/// Number of entries that went through each phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Phases {
    /// Entries of primaries here that W replicas have logged; in `strong`, on their disks.
    pub prepared: u64,
    /// Entries of primaries here of which another replica knows that W replicas have them.
    pub pre_committed: u64,
    /// Entries that replicas here applied while they were primary.
    pub committed: u64,
    /// Entries that replicas here applied while they were not primary.
    pub applied: u64,
}

impl Phases {
    /// Adds these counts.
    pub const fn add(&mut self, other: &Self) {
        self.prepared += other.prepared;
        self.pre_committed += other.pre_committed;
        self.committed += other.committed;
        self.applied += other.applied;
    }
}

/// Last entry of a primary in each phase. It starts with the opening entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct PhaseProgress {
    prepared: u64,
    pre_committed: u64,
    committed: u64,
    measured: Option<Measured>,
}

/// An entry whose duration is being measured.
#[derive(Clone, Copy, Debug)]
struct Measured {
    sequence: u64,
    since: MonotonicTime,
}

impl PhaseProgress {
    pub(super) const fn at(opening: u64) -> Self {
        Self { prepared: opening, pre_committed: opening, committed: opening, measured: None }
    }

    /// Starts timing an appended entry, unless another measurement is running.
    pub(super) fn handle_appended(&mut self, now: MonotonicTime, sequence: u64) {
        self.measured.get_or_insert(Measured { sequence, since: now });
    }

    /// Counts the entries that have reached their next phase. Returns the duration of the measured entry if it is among
    /// them.
    pub(super) fn advance(
        &mut self,
        fence: &Fence,
        now: MonotonicTime,
        prepared: u64,
        pre_committed: u64,
        applied: u64,
        phases: &mut Phases,
    ) -> Option<Duration> {
        let partition = fence.partition;
        let epoch = fence.epoch.0;

        if prepared > self.prepared {
            phases.prepared += prepared - self.prepared;
            tracing::trace!(target: "tumen::phases", %partition, epoch, after = self.prepared, sequence = prepared, "prepared");
            self.prepared = prepared;
        }

        if pre_committed > self.pre_committed {
            phases.pre_committed += pre_committed - self.pre_committed;
            tracing::trace!(target: "tumen::phases", %partition, epoch, after = self.pre_committed, sequence = pre_committed, "pre-committed");
            self.pre_committed = pre_committed;
        }

        if applied > self.committed {
            phases.committed += applied - self.committed;
            tracing::trace!(target: "tumen::phases", %partition, epoch, after = self.committed, sequence = applied, "committed");
            self.committed = applied;
        }

        let measured = self.measured.take_if(|measured| measured.sequence <= prepared)?;
        Some(now.since(measured.since))
    }
}

/// Statistics of this node's replicas with the same mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStats {
    /// Number of entries that went through each phase since the node started.
    pub phases: Phases,
    /// Durations of the first phase, of the measured entries.
    pub prepare_durations: HistogramCounts,
    /// Number of partitions that this node leads and has opened.
    pub primaries: u64,
    /// Number of replicas here that are not primary.
    pub replicas: u64,
    /// Number of partitions that this node leads and has not opened yet.
    pub opening: u64,
    /// Number of replicas here with an unusable state.
    pub unusable: u64,
    /// Number of entries of primaries here that W replicas don't have yet. In `async`, a crash of this node loses them.
    pub lag: u64,
    /// The highest such number of one partition.
    pub lag_max: u64,
}

/// All modes, in display order.
pub const MODES: [Mode; 3] = [Mode::Async, Mode::Sync, Mode::Strong];

/// The part of the statistics that isn't stored in any current replica.
pub(super) struct PhaseStats {
    /// Phase counts of deleted replicas, and of replicas from before a change of their mode.
    past_phases: Mutex<SortedMap<Mode, Phases>>,
    prepare_durations: [Histogram; MODES.len()],
}

impl PhaseStats {
    pub(super) fn new() -> Self {
        let prepare_durations = MODES.map(|_| Histogram::new(&BUCKET_BOUNDS_US));
        Self { past_phases: Mutex::default(), prepare_durations }
    }

    /// Records the duration of an entry's first phase.
    pub(super) fn record_prepared(&self, mode: Mode, duration: Duration) {
        self.prepare_durations[mode as usize].record(duration);
    }

    /// Keeps the counts of a replica that was deleted, or whose mode has changed.
    pub(super) fn keep(&self, mode: Mode, phases: &Phases) {
        let mut past_phases = self.past_phases.lock();
        past_phases.entry(mode).or_default().add(phases);
    }

    /// Adds these counts to the statistics of the current replicas.
    pub(super) fn add_to(&self, stats: &mut [ReplicationStats; MODES.len()]) {
        let past_phases = self.past_phases.lock();
        for (mode, phases) in &*past_phases {
            stats[*mode as usize].phases.add(phases);
        }
        for (stats, histogram) in stats.iter_mut().zip(&self.prepare_durations) {
            stats.prepare_durations = histogram.read();
        }
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Epoch, Generation, PartitionId};

    use super::*;

    #[test]
    fn entries_are_counted_once_in_each_phase_and_one_at_a_time_is_timed() {
        let fence = Fence { generation: Generation(1), partition: PartitionId::user(0), epoch: Epoch(1) };
        let at = MonotonicTime::from_millis;
        let mut progress = PhaseProgress::at(1);
        let mut phases = Phases::default();
        progress.handle_appended(MonotonicTime::from_millis(10), 2);
        progress.handle_appended(MonotonicTime::from_millis(11), 3);
        assert_eq!(progress.advance(&fence, at(12), 1, 1, 1, &mut phases), None);
        assert_eq!(progress.advance(&fence, at(14), 3, 1, 3, &mut phases), Some(Duration::from_millis(4)));
        assert_eq!(progress.advance(&fence, at(15), 3, 3, 3, &mut phases), None);
        assert_eq!(phases, Phases { prepared: 2, pre_committed: 2, committed: 2, applied: 0 });
    }
}
