//! What the indexes of a node's partitions share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore};
use tumen_actors::watch;
use tumen_core::entities::indexes::requests::{Find, Findings};
use tumen_core::ids::PartitionId;

use super::open_indexes::OpenIndexes;

/// Number of samples that the new primaries of a node take concurrently.
const SAMPLED_TOGETHER: usize = 8;

/// What the indexes of a node's partitions share.
#[derive(Debug)]
pub struct SharedIndexes {
    /// Locked during each round of a build, so that the partitions take turns.
    pub(crate) builds: Arc<Mutex<()>>,
    /// Like `builds`, for the checks that new primaries run.
    pub(crate) checks: Arc<Mutex<()>>,
    pub(crate) samples: Semaphore,
    pub(crate) distrusted: watch::Sender<Distrusted>,
    pub(crate) open: OpenIndexes,
}

/// For each index, the [meanings](Stamp::meanings) of the rows in which a node has found a difference.
pub(crate) type Distrusted = BTreeMap<u64, BTreeSet<u32>>;

impl Default for SharedIndexes {
    fn default() -> Self {
        Self {
            builds: Arc::default(),
            checks: Arc::default(),
            samples: Semaphore::new(SAMPLED_TOGETHER),
            distrusted: watch::Sender::default(),
            open: OpenIndexes::default(),
        }
    }
}

impl SharedIndexes {
    /// Reads an index in those of these partitions that this node serves, and that have all rows committed and in memory.
    /// The others get `None`, and need a call.
    pub fn find(&self, partitions: &[PartitionId], find: &Find) -> Vec<Option<Findings>> {
        self.open.find(partitions, find, self.differences())
    }

    /// Number of differences that the node has found in all indexes.
    pub(crate) fn differences(&self) -> usize {
        self.distrusted.borrow().values().map(BTreeSet::len).sum()
    }
}
