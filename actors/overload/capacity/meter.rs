//! Measures a node's disk and memory, and turns that into budgets.

use std::path::PathBuf;

use tumen_core::cluster::replication::capacity::{
    BallastNeeds, Budget, DiskUsage, Level, MemoryUsage, MemoryWatch,
};

use super::{Settings, Stored, ballast, system};
use crate::platform;

/// Size of a store's own pages, in bytes.
const STORE_OVERHEAD: u64 = 1 << 20;
/// Number of measurements after which the system's limit of memory is read again. A container can be resized.
const LIMIT_READ_EVERY: u32 = 10;

pub(crate) struct Meter {
    settings: Settings,
    /// `None`: the node has no disk, or a simulated one.
    data_dir: Option<PathBuf>,
    has_disk: bool,
    /// The smallest size of its files since the start, in bytes.
    least_used: u64,
    memory: MemoryWatch,
    system_limit: Option<u64>,
    measurements: u32,
    /// The last levels of the disk and of the memory.
    levels: [Level; 2],
}

impl Meter {
    pub(crate) fn new(settings: Settings, data_dir: Option<PathBuf>, has_disk: bool) -> Self {
        Self {
            settings,
            data_dir,
            has_disk,
            least_used: u64::MAX,
            memory: MemoryWatch::default(),
            system_limit: None,
            measurements: 0,
            levels: Default::default(),
        }
    }

    /// Returns the budget of each resource that has a limit, and adapts the ballast. It may wait for the disk.
    pub(crate) fn measure(&mut self, stored: &Stored) -> Vec<Budget> {
        let largest = stored.partitions.values().copied().max().unwrap_or(0);
        let disk = self.disk_usage(stored, largest).map(|usage| usage.budget(self.levels[0]));
        let memory = self.memory_usage(stored).map(|usage| self.memory.budget(&usage, self.levels[1]));
        self.levels = [disk, memory].map(|budget| budget.map_or(Level::Enough, |budget| budget.level));
        [disk, memory].into_iter().flatten().collect()
    }

    fn disk_usage(&mut self, stored: &Stored, largest: u64) -> Option<DiskUsage> {
        // The store rounds a record up to a power of two, which affects logs and the last part of each state.
        let (logs, logs_in_store) =
            stored.segments.map_or((2 * stored.logs, 2 * stored.logs), |len| (len, 0));
        let in_store = stored.snapshots + stored.snapshots / 16 + logs_in_store + STORE_OVERHEAD;
        let found = match &self.data_dir {
            Some(path) => system::directory(path)?,
            None if self.has_disk => {
                system::Directory { used: stored.snapshots + logs, store: 0, free: None }
            }
            None => return None,
        };

        // Until the ballast has its new length, the figures are those of a node without one.
        let held = self.data_dir.as_deref().map_or(0, ballast::len);
        let used = found.used.saturating_sub(held) + stored.files.len;
        let available_below = |limit: Option<u64>| {
            let allowed = limit.map(|limit| limit.saturating_sub(used));
            found.free.map(|free| free.saturating_add(held)).into_iter().chain(allowed).min()
        };
        let available = available_below(self.settings.disk_limit)?;

        let garbage = stored.garbage.min(stored.files.len);
        let needs = BallastNeeds { used, data: stored.total(), largest, garbage, unsaved: stored.unsaved };
        let kept =
            self.data_dir.as_deref().map_or(0, |path| ballast::resize(path, needs.wanted_len(available)));

        // A node whose limit was lowered below its files could otherwise never merge them.
        self.least_used = self.least_used.min(used);
        let ceiling =
            self.settings.disk_limit.map(|limit| limit.max(self.least_used + needs.working_capacity()));

        Some(DiskUsage {
            used: used + kept,
            free: available.saturating_sub(kept),
            overdraft: available_below(ceiling)? - available,
            reusable: found.store.saturating_sub(in_store) + kept,
            logs: logs + garbage,
            unsaved: stored.unsaved,
            largest,
        })
    }

    fn memory_usage(&mut self, stored: &Stored) -> Option<MemoryUsage> {
        let states = stored.in_memory;
        let logs = stored.logs;
        let largest = stored.largest_in_memory;
        let mut resident = None;
        if self.settings.measures_system {
            if self.measurements.is_multiple_of(LIMIT_READ_EVERY) {
                // Memory that a burst has left with the allocator would otherwise keep the node full.
                if self.levels[1] != Level::Enough {
                    platform::release_free_memory();
                }
                let limits = platform::memory_limits();
                self.system_limit = limits.own.or(limits.machine);
            }
            self.measurements = self.measurements.wrapping_add(1);
            resident = platform::private_memory();
        }
        let limit = self.system_limit.into_iter().chain(self.settings.memory_limit).min()?;
        Some(MemoryUsage {
            limit,
            resident: resident.unwrap_or(states + logs),
            states,
            logs,
            largest,
            workers: stored.workers,
        })
    }
}
