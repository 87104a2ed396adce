//! What the indexes of a node's partitions share.

use crate::watch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Mutex, Semaphore};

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
        }
    }
}
