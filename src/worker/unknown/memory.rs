//! Counts the memory of the changes that all replays of a node keep.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::memory_of;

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
    pub(super) fn len(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn copy(&self, change: &[u8]) -> Bytes {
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
