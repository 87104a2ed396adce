//! Counts the memory of the changes that all replicated workers of a node keep for another version to replay.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tumen_core::partitions::entry::Change;

/// The count of one node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ReplayMemory(Arc<AtomicUsize>);

/// A change that counts until its last user has dropped it. The forks of a replica share its changes.
struct Counted {
    change: Box<[u8]>,
    memory: ReplayMemory,
}

impl ReplayMemory {
    /// In bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn copy(&self, change: &[u8]) -> Bytes {
        self.0.fetch_add(memory_of(change), Ordering::Relaxed);
        Bytes::from_owner(Counted { change: change.into(), memory: self.clone() })
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.change
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.memory.0.fetch_sub(memory_of(&self.change), Ordering::Relaxed);
    }
}

/// Returns the memory of a kept change, in bytes.
pub(crate) const fn memory_of(change: &[u8]) -> usize {
    size_of::<Change>() + change.len()
}
