//! While a singleton is being renamed, redirects this node's messages for the new name to the old name, under which the
//! singleton still runs.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::names::Name;
use tumen_core::names::children::tree::ClaimStage;

use crate::names::registry::table::NameTable;

/// Maps the names that this node's program uses to the singletons' previous names.
#[derive(Debug, Default)]
pub struct Aliases {
    /// Every message reads this flag, so it is outside the lock.
    is_used: AtomicBool,
    former_names: Mutex<SortedMap<Name, Name>>,
}

impl Aliases {
    /// Sets or removes a singleton's previous name.
    pub fn set(&self, name: &Name, previous: Option<&Name>) {
        let mut former_names = self.former_names.lock();
        match previous {
            Some(previous) => former_names.insert(name.clone(), previous.clone()),
            None => former_names.remove(name),
        };
        self.is_used.store(!former_names.is_empty(), Ordering::Release);
    }

    /// Returns the previous name of a singleton that has not been renamed yet.
    #[inline]
    pub fn get(&self, name: &Name) -> Option<Name> {
        if !self.is_used.load(Ordering::Acquire) {
            return None;
        }
        self.former_names.lock().get(name).cloned()
    }
}

/// Returns the name under which the singleton currently exists. Waits while it has neither name.
pub(crate) async fn resolve<'a>(
    table: &NameTable,
    name: &'a Name,
    previous: &'a Name,
    deadline: Instant,
) -> &'a Name {
    let mut watch = table.watch(name);
    let mut watch_of_previous = table.watch(previous);
    while table.claim(name).is_none() && Instant::now() < deadline {
        if table.claim(previous).is_some_and(|claim| ClaimStage::of(claim.child()) != ClaimStage::Ending) {
            return previous;
        }
        tokio::select! {
            biased;
            () = watch.changed() => {}
            () = watch_of_previous.changed() => {}
            () = tokio::time::sleep_until(deadline) => {}
        }
    }
    name
}
