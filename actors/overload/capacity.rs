//! Tracks the free capacity of a node's disk and memory. [`tumen_core::cluster::replication::capacity`] makes the
//! decisions.
//!
//! | File | Job |
//! |---|---|
//! | `system` | reads limits and usage from the operating system |
//! | `meter` | combines them with the sizes of the replicas |
//! | `ballast` | reserves a part of the disk, so that other programs can't use it |
//! | `write_gate` | rejects and throttles the writes of this node's primaries |

pub(crate) mod ballast;
mod meter;
mod system;
mod write_gate;

use std::collections::BTreeMap;
use std::sync::Arc;

use tumen_core::cluster::replication::capacity::Budget;
use tumen_core::ids::PartitionId;
use tumen_core::sorting::SharedSort;
use tumen_core::storage::MemoryBudget;

pub(crate) use self::meter::Meter;
pub(crate) use self::write_gate::WriteGate;
use crate::platform::{self, MemoryLimits};
use crate::table::FileStats;

/// The limits that an operator has set, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// Limit of the data directory.
    pub disk_limit: Option<u64>,
    /// Limit of the process's memory.
    pub memory_limit: Option<u64>,
    /// Memory for caches, write buffers, logs and active entities.
    pub memory_budget: Option<u64>,
    /// False for a simulated node. It has only these limits, and uses only the bytes of its replicas.
    pub measures_system: bool,
}

impl Settings {
    /// The budget that was set, or the default for the node's limit of memory.
    pub(crate) fn budget(&self) -> MemoryBudget {
        let MemoryLimits { own, machine } = self.memory_limits();
        self.memory_budget.map_or_else(|| MemoryBudget::by_default(own, machine), MemoryBudget)
    }

    /// The system's limits, lowered to `memory_limit`.
    pub(crate) fn memory_limits(&self) -> MemoryLimits {
        let MemoryLimits { own, machine } =
            if self.measures_system { platform::memory_limits() } else { MemoryLimits::default() };
        MemoryLimits { own: own.into_iter().chain(self.memory_limit).min(), machine }
    }
}

/// A node's last measurement.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The sizes of its replicas.
    pub stored: Stored,
    /// Each resource that has a limit.
    pub budgets: Vec<Budget>,
}

/// The sizes of a node's replicas, in bytes.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// Each replica's state.
    pub partitions: BTreeMap<PartitionId, u64>,
    /// The rows of all tables, by kind.
    pub kinds: BTreeMap<Arc<str>, u64>,
    /// All logs.
    pub logs: u64,
    /// The files of the tables.
    pub files: FileStats,
    /// The part of the states that is in memory, and the largest replica's share of it.
    pub in_memory: u64,
    pub(crate) largest_in_memory: u64,
    /// Estimated size of the states of replicated workers.
    pub(crate) workers: u64,
    /// The replaced and deleted rows in files.
    pub(crate) garbage: u64,
    /// The entries that no state snapshot on disk has.
    pub(crate) unsaved: u64,
    /// The state snapshots on disk.
    pub(crate) snapshots: u64,
    /// The journal's segments. `None`: the store has the logs, or there is no disk.
    pub(crate) segments: Option<u64>,
}

impl Stored {
    /// Size of all states.
    pub fn total(&self) -> u64 {
        self.partitions.values().sum()
    }

    /// The largest partitions, in descending order.
    pub fn largest(&self, count: usize) -> Vec<(PartitionId, u64)> {
        let mut all: Vec<_> = self.partitions.iter().map(|(partition, len)| (*partition, *len)).collect();
        all.retain(|(partition, len)| partition.group == tumen_core::GroupId::Users && *len > 0);
        all.shared_sort_by_key(|(_, len)| std::cmp::Reverse(*len));
        all.truncate(count);
        all
    }
}
