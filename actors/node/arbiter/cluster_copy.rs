//! The arbiter's [copy](ClusterCopy) of the children: its store, and what this node remembers about it.
//! [`super::arbitration`] writes and restores it.

mod patch;
mod seal;
mod slots;
mod store;
#[cfg(test)]
mod tests;
mod text;

use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::MonotonicTime;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;

pub(crate) use self::slots::{CopyFailure, Overwrite};
pub(crate) use self::store::{FetchedCopy, Form, Store, Stored};
use crate::clock::Clock;
use crate::cluster::arbiter::CopyStore;
use crate::transport::Cookies;

/// This node's connection to the copy's store, and the outcomes of its last reads and writes.
pub(crate) struct CopyClient {
    pub(crate) store: Store,
    /// Why the copy kept this node from its last takeover.
    pub(crate) obstacle: Mutex<Option<CopyFailure>>,
    /// What this node had when its cluster stopped.
    pub(crate) last: Mutex<Option<ClusterCopy>>,
    /// Why `last` could not be stored, if the node has no disk.
    pub(crate) last_failure: Mutex<Option<CopyFailure>>,
    /// `None` while another node writes the copy.
    pub(crate) progress: Mutex<Option<ArbiterCopyProgress>>,
}

#[derive(Clone, Copy)]
pub(crate) struct ArbiterCopyProgress {
    /// Length of the stored copy as one text.
    pub(crate) len: usize,
    /// The last time at which it had all changes.
    pub(crate) current_at: MonotonicTime,
}

impl CopyClient {
    pub(crate) fn new(user: CopyStore, window: Duration, cookies: Cookies) -> Self {
        Self {
            store: Store::new(user, window, cookies),
            obstacle: Mutex::new(None),
            last: Mutex::new(None),
            last_failure: Mutex::new(None),
            progress: Mutex::new(None),
        }
    }

    /// Notes that the stored copy has all changes, and returns the time.
    pub(crate) fn note_current(&self, clock: &Clock, stored: &Stored) -> MonotonicTime {
        let current_at = clock.now();
        *self.progress.lock() = Some(ArbiterCopyProgress { len: stored.header.len, current_at });
        current_at
    }

    /// Returns why the copy keeps this node from taking over.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let reason = self.obstacle.lock().clone()?;
        Some(format!(
            "this node does not take over until it has the arbiter's copy of the children: {reason}"
        ))
    }

    /// Returns whether an operator has to let this node begin without the copy.
    pub(crate) fn is_unreadable(&self) -> bool {
        *self.obstacle.lock() == Some(CopyFailure::Unreadable)
    }
}
