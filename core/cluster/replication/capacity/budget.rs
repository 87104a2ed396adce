//! Computes how much a node can still store. All sizes are in bytes.
//!
//! ```text
//!  limit: │ data │ logs │ room │ reserve: half is slack │ copies of the largest state │
//! ```
//!
//! Logs don't count as data, because the node can trim them. Long logs only make writes wait.

use super::{Level, Resource, ResourceReport};

/// The reserve is a quarter of the limit, within these bounds.
const RESERVE_MIN: u64 = 8 << 20;
const DISK_RESERVE_MAX: u64 = 512 << 20;
const MEMORY_RESERVE_MAX: u64 = 1 << 30;
/// A resource is low if the space left for data is less than an eighth of its limit, and less than this.
const LOW_MAX: u64 = 2 << 30;

/// The use of a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Size of the node's files.
    pub used: u64,
    /// What the file system and `disk_limit` still allow.
    pub free: u64,
    /// What merges and copies may take beyond that, on a node that began above its `disk_limit`.
    pub overdraft: u64,
    /// Free pages in the store of states, and the ballast. The journal can't use them.
    pub reusable: u64,
    /// Space that logs take, and replaced or deleted rows in the tables' files.
    pub logs: u64,
    /// Upper bound of the growth of the states if all logs are trimmed.
    pub unsaved: u64,
    /// Size of the largest replica's state.
    pub largest: u64,
}

/// The use of a node's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// The amount that the process may use.
    pub limit: u64,
    /// The amount that the process uses, without cached files.
    pub resident: u64,
    /// Size of the replicas' states, as far as they are in memory.
    pub states: u64,
    /// Size of their logs.
    pub logs: u64,
    /// Size of the largest replica's state in memory.
    pub largest: u64,
    /// The part of `states` that belongs to replicated workers.
    pub workers: u64,
}

/// The state of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The resource.
    pub resource: Resource,
    /// How much of the resource is left.
    pub level: Level,
    /// The amount that the node may use.
    pub limit: u64,
    /// The part of it that the node doesn't use.
    pub free: u64,
    /// See [`DiskUsage::overdraft`].
    overdraft: u64,
    /// The amount by which the data may grow.
    pub room: u64,
    /// The amount that may be written before the logs are trimmed.
    pub slack: u64,
    /// True if the logs have to be trimmed now.
    pub are_logs_too_long: bool,
}

/// Remembers the peaks of a process. An allocator may keep freed memory, so only the size of the data shows a deletion.
#[derive(Debug, Default)]
pub struct MemoryWatch {
    resident_peak: u64,
    held_peak: u64,
}

impl DiskUsage {
    /// Computes the budget. `previous` is the level of the last check.
    pub fn budget(&self, previous: Level) -> Budget {
        let Self { used, free, overdraft, reusable, logs, unsaved, largest } = *self;
        // Other files on the same disk only lower the limit.
        let limit = used.saturating_add(free);
        let reserve = (limit / 4).clamp(RESERVE_MIN, DISK_RESERVE_MAX);
        // A state is deleted only after its successor is written, and another state may arrive during that time.
        let available = free.saturating_add(reusable);
        let needed = unsaved + 2 * largest;
        let capacity = available.saturating_add(logs).saturating_sub(needed + reserve);
        let slack = available.saturating_sub(needed + reserve / 2).min(free.saturating_sub(reserve / 4));
        Budget {
            overdraft,
            ..Budget::new(
                Resource::Disk,
                previous,
                Amounts { limit, free, reserve, room: capacity, slack, logs },
            )
        }
    }
}

impl MemoryWatch {
    /// Records a measurement and computes the budget. `previous` is the level of the last check.
    pub fn budget(&mut self, usage: &MemoryUsage, previous: Level) -> Budget {
        let MemoryUsage { limit, resident, states, logs, largest, workers } = *usage;
        let held = states + logs;
        self.resident_peak = self.resident_peak.max(resident);
        self.held_peak = self.held_peak.max(held);
        let used = resident.min(self.resident_peak.saturating_sub(self.held_peak - held));
        let reserve = (limit / 4).clamp(RESERVE_MIN, MEMORY_RESERVE_MAX);
        // Writing and checking a state snapshot needs three copies, and a transfer may run concurrently. A failover or a backup
        // copies every worker.
        let free = limit.saturating_sub(resident);
        let needed = used + 4 * largest + workers;
        let capacity = limit.saturating_add(logs).saturating_sub(needed + reserve);
        let slack = limit.saturating_sub(needed + reserve / 2).min(free.saturating_sub(reserve / 4));
        Budget::new(Resource::Memory, previous, Amounts { limit, free, reserve, room: capacity, slack, logs })
    }
}

/// The bytes from which a [`Budget`] follows.
#[derive(Clone, Copy)]
struct Amounts {
    limit: u64,
    free: u64,
    reserve: u64,
    room: u64,
    slack: u64,
    logs: u64,
}

impl Budget {
    fn new(resource: Resource, previous: Level, amounts: Amounts) -> Self {
        let Amounts { limit, free, reserve, room: capacity, slack, logs } = amounts;
        // A node leaves a level only with a margin, so that the level doesn't change with each write.
        let margin = |level| if previous >= level { reserve / 8 } else { 0 };
        let level = if capacity <= margin(Level::Full) || slack == 0 {
            Level::Full
        } else if capacity <= (limit / 8).min(LOW_MAX) + margin(Level::Low) {
            Level::Low
        } else {
            Level::Enough
        };
        Self {
            resource,
            level,
            limit,
            free,
            overdraft: 0,
            room: capacity,
            slack,
            are_logs_too_long: logs > slack.max(reserve / 8),
        }
    }

    /// The amount that a merge, a copy or a table's first files may take. The rest is left to the journal.
    pub fn capacity_for_files(&self) -> u64 {
        (self.free + self.overdraft).saturating_sub((self.limit / 4).clamp(RESERVE_MIN, DISK_RESERVE_MAX) / 8)
    }

    /// The used share of the space for data, which is 1 once none is left.
    pub fn used_ratio(&self) -> f64 {
        let used = self.limit - self.free;
        if self.room == 0 { 1.0 } else { used as f64 / (used + self.room) as f64 }
    }

    /// The part that other nodes need.
    pub const fn report(&self) -> ResourceReport {
        let Self { resource, level, limit, room: capacity, slack, .. } = *self;
        ResourceReport { resource, level, limit, room: capacity, slack }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn a_large_disk_that_others_have_almost_filled_rejects_and_paces_nothing() {
        for (used, free) in [(0, 20_000 * MB), (30_000 * MB, 20_000 * MB)] {
            let usage = DiskUsage { used, free, logs: used / 3, unsaved: used / 3, ..DiskUsage::default() };
            assert!(!usage.budget(Level::Enough).report().is_needed());
        }
        assert_eq!(
            DiskUsage { free: 200 * MB, ..DiskUsage::default() }.budget(Level::Full).level,
            Level::Enough
        );
    }

    #[test]
    fn a_disk_is_low_then_full_and_its_free_pages_count() {
        let level = |used, reusable, previous| {
            DiskUsage {
                used: used * MB,
                free: (120 - used) * MB,
                reusable: reusable * MB,
                ..DiskUsage::default()
            }
            .budget(previous)
            .level
        };
        assert_eq!(
            [70, 80, 90].map(|used| level(used, 0, Level::Enough)),
            [Level::Enough, Level::Low, Level::Full]
        );
        assert_eq!(
            [2, 10, 60].map(|freed| level(90, freed, Level::Full)),
            [Level::Full, Level::Low, Level::Enough]
        );
    }

    #[test]
    fn long_logs_are_cut_and_reject_nothing() {
        let usage = DiskUsage {
            used: 45 * MB,
            free: 75 * MB,
            logs: 45 * MB,
            unsaved: 45 * MB,
            ..DiskUsage::default()
        };
        let budget = usage.budget(Level::Enough);
        assert_eq!((budget.level, budget.are_logs_too_long), (Level::Enough, true));
    }

    #[test]
    fn deleted_data_counts_as_free_memory_until_the_process_is_at_its_limit() {
        let mut watch = MemoryWatch::default();
        let mut level = |resident, states| {
            let usage = MemoryUsage {
                limit: 500 * MB,
                resident: resident * MB,
                states: states * MB,
                logs: 0,
                largest: 0,
                workers: 0,
            };
            watch.budget(&usage, Level::Enough).level
        };
        assert_eq!(
            [level(100, 50), level(380, 300), level(380, 100)],
            [Level::Enough, Level::Full, Level::Enough]
        );
        assert_eq!(
            [level(380, 300), level(480, 100), level(150, 100)],
            [Level::Full, Level::Full, Level::Enough]
        );
    }
}
