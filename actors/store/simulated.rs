//! The disk of a simulated node. It outlives the node's boots, and can stall.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::memory::Memory;

/// A disk in memory. Cheap to clone; all clones are the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    stores: BTreeMap<&'static str, Arc<Memory>>,
    is_stalled: bool,
}

impl SimulatedDisk {
    /// Starts or ends a stall, during which no write reaches the disk.
    pub fn set_stalled(&self, is_stalled: bool) {
        let mut state = self.lock();
        state.is_stalled = is_stalled;
        state.stores.values().for_each(|store| store.set_stalled(is_stalled));
    }

    /// Ends the boot that uses the disk, and a stall. Writes that have not reached the disk are lost.
    pub fn cut_power(&self) {
        let mut state = self.lock();
        state.is_stalled = false;
        state.stores.values().for_each(|store| store.close());
    }

    /// Opens a store with the records that an earlier boot left under this name.
    pub(super) fn open_store(&self, name: &'static str) -> Arc<Memory> {
        let store = Arc::new(self.lock().stores.get(name).map(|former| former.reopen()).unwrap_or_default());
        self.replace_store(name, &store);
        store
    }

    pub(super) fn replace_store(&self, name: &'static str, store: &Arc<Memory>) {
        let mut state = self.lock();
        store.set_stalled(state.is_stalled);
        state.stores.insert(name, Arc::clone(store));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
