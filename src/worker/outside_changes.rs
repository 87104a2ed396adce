//! Fails a test at the first change of a replicated worker's state that `apply` hasn't made.
//!
//! The macro makes the compiler reject most such changes. It doesn't cover hooks, hand-written handlers, or those with
//! `#[changes_skipped]`.

use tumen_core::encoding::StateHash;

use super::any_state::{AnyState, CHECKED_IN_TESTS_LEN_MAX};

/// Remembers the state after the last `apply`, in a test cluster and while the state is small.
#[derive(Default)]
pub(super) struct OutsideChanges(Option<StateHash>);

impl OutsideChanges {
    pub(super) fn watch(worker: &dyn AnyState) -> Self {
        Self(worker.hash().ok().filter(|hash| hash.len <= CHECKED_IN_TESTS_LEN_MAX as u64))
    }

    #[inline]
    pub(super) const fn is_watching(&self) -> bool {
        self.0.is_some()
    }

    /// Accepts the present state.
    #[inline]
    pub(super) fn handle_applied(&mut self, worker: &dyn AnyState) {
        if self.is_watching() {
            *self = Self::watch(worker);
        }
    }

    /// Panics if the state has changed since then.
    #[inline]
    pub(super) fn assert_none(&mut self, worker: &dyn AnyState) {
        let Some(expected) = self.0 else { return };
        let present = worker.hash().ok();
        if present == Some(expected) {
            return;
        }

        // The hash of a type that doesn't read all that it writes, or that encrypts it, proves nothing.
        self.0 = None;
        assert!(
            present.is_none() || worker.hash_restored().ok() != present,
            "{} has changed its state outside `apply`, so its replicas don't have the change; pass the change to `cx.commit`, or \
             mark a field that need not be replicated with #[serde(skip)]",
            worker.kind()
        );
    }
}
