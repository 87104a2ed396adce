//! Divides the memory that a node spends on speed. All sizes are in bytes.
//!
//! ```text
//!  │ rows 5/16 │ blocks 2/16 │ write buffers and logs 5/16 │ active entities 4/16 │
//! ```

/// The default budget of a process without a memory limit of its own. Other programs may need the rest of the machine's
/// memory.
const WITHOUT_LIMIT: u64 = 256 << 20;
const DEFAULT_MIN: u64 = 16 << 20;
/// A restart reads the logs, so they stay short even with a large budget.
const WRITES_MAX: u64 = 512 << 20;
/// Bounds of [`MemoryBudget::small_table_len`]. An open file takes more memory than the lower bound.
const SMALL_TABLE_MIN: u64 = 2 << 10;
const SMALL_TABLE_MAX: u64 = 256 << 10;

/// The memory for caches, write buffers, logs and active entities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget(pub u64);

/// How far the checkpoints are behind the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// The checkpoints keep up.
    #[default]
    Low,
    /// The node's primaries wait after each write.
    High,
    /// In addition, the node's other replicas accept no entries.
    Critical,
}

impl MemoryBudget {
    /// The default: a quarter of the process's own limit, if it has one.
    pub fn by_default(own_limit: Option<u64>, machine: Option<u64>) -> Self {
        let wanted = own_limit.map_or(WITHOUT_LIMIT, |limit| limit / 4);
        Self(wanted.min(machine.map_or(u64::MAX, |machine| machine / 4)).max(DEFAULT_MIN))
    }

    /// The share of the cache of rows.
    pub const fn rows(self) -> u64 {
        self.0 / 16 * 5
    }

    /// The share of the cache of the files' blocks, indexes and filters.
    pub const fn blocks(self) -> u64 {
        self.0 / 16 * 2
    }

    /// The share of the active entities.
    pub const fn active(self) -> u64 {
        self.0 / 16 * 4
    }

    /// The share of the write buffers and log entries that are not in a checkpoint yet.
    pub fn unsaved(self) -> u64 {
        self.writes() - self.kept_logs()
    }

    /// The share of the log entries that are kept after a checkpoint, for replicas that are a little behind.
    pub fn kept_logs(self) -> u64 {
        self.writes() / 5
    }

    /// The size from which a table moves into files, on a node with this many replicas. A smaller table is cheaper to
    /// keep in a state snapshot, but all small tables together may take only half of [`Self::unsaved`].
    pub fn small_table_len(self, replicas: usize) -> u64 {
        (self.unsaved() / 2 / replicas.max(1) as u64).clamp(SMALL_TABLE_MIN, SMALL_TABLE_MAX)
    }

    /// The pressure if this many bytes wait for checkpoints.
    pub fn pressure(self, unsaved: u64) -> Pressure {
        match unsaved / (self.unsaved() / 2).max(1) {
            ..3 => Pressure::Low,
            3..5 => Pressure::High,
            5.. => Pressure::Critical,
        }
    }

    fn writes(self) -> u64 {
        (self.0 / 16 * 5).min(WRITES_MAX)
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(WITHOUT_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn the_default_follows_a_limit_and_leaves_a_shared_machine_alone() {
        let default = |own: Option<u64>, machine: u64| {
            MemoryBudget::by_default(own.map(|own| own * MB), Some(machine * MB)).0 / MB
        };
        assert_eq!([default(Some(500), 64_000), default(Some(8000), 64_000)], [125, 2000]);
        assert_eq!([default(None, 64_000), default(None, 512), default(Some(20), 512)], [256, 128, 16]);
    }

    #[test]
    fn the_shares_fit_and_pressure_begins_above_them() {
        let budget = MemoryBudget(160 * MB);
        let shares = [budget.rows(), budget.blocks(), budget.active(), budget.unsaved(), budget.kept_logs()];
        assert_eq!(shares.iter().sum::<u64>(), budget.0);
        let pressures = [40, 60, 100].map(|unsaved| budget.pressure(unsaved * MB));
        assert_eq!(pressures, [Pressure::Low, Pressure::High, Pressure::Critical]);
    }
}
