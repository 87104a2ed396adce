//! The memory that storage may use, and the progress that it reports to its node.

mod memory_budget;
mod write_times;

use serde::{Deserialize, Serialize};

pub use self::memory_budget::{MemoryBudget, Pressure};
pub use self::write_times::WriteTimes;
use crate::ids::{Boot, StoreId};

/// Progress of one writer to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// Number of writes that have completed.
    pub ended: u64,
    /// True if a write is in progress.
    pub is_waiting: bool,
}

/// Marks how far a store has progressed. Among the marks of one store id, a later mark is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreMark {
    /// Store id.
    pub store_id: StoreId,
    /// Boot id of the run that wrote last.
    pub boot: Boot,
    /// Number of writes to the store.
    pub writes: u64,
}
