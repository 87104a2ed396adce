//! Copies a primary's state at one position of its log, for a backup's [consistent snapshot](tumen_core::backup).
//!
//! ```text
//!  commits   ───┤ held ├──────────────────────────────▶   writes wait only here
//!  applying  ───┤ stops at the cut's position ├───────▶   the copy is taken here
//! ```

use std::sync::Arc;

use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::CallError;
use tumen_core::time::MonotonicTime;

use super::{LocalReplica, PrimaryState, ReplicaActions};
use crate::replication::leadership::state::FrozenState;

impl LocalReplica {
    /// Pauses commits, and freezes the state at the end of the log. Returns that position, and the time on the
    /// idempotency keys' clock.
    ///
    /// # Errors
    /// This is not the primary, or another consistent snapshot is being taken.
    pub(crate) fn begin_consistent_snapshot(
        &self,
        now: MonotonicTime,
        fence: &Fence,
        out: &mut ReplicaActions,
    ) -> Result<(LogPosition, u64), CallError> {
        self.with(out, |inner, _, _| {
            let primary = PrimaryState::serving(inner.role.primary(), fence)?;
            if inner.applied.copy_end().is_some() {
                return Err(CallError::Overloaded);
            }
            let key_time = primary.key_time(now).ok_or(CallError::NotReady)?;
            let end = primary.logic.hold();
            inner.applied.set_copy_end(Some(end.sequence));
            Ok((end, key_time))
        })
    }

    /// Lets the primary commit again. Returns whether it was paused the whole time.
    pub(crate) fn resume_commits(&self, now: MonotonicTime, fence: &Fence, out: &mut ReplicaActions) -> bool {
        let mut has_lasted = false;
        self.tell_primary_of(fence, out, |logic| {
            has_lasted = logic.is_held();
            logic.handle_hold_ended(now)
        });
        has_lasted
    }

    /// Copies the state, once the snapshot's position is committed. Must run on a blocking thread. Returns `None` if
    /// the state is at another position.
    pub(crate) fn copy_at(&self, end: LogPosition) -> Option<FrozenState> {
        loop {
            let mut inner = self.lock();
            // A running comparison notices that the state has moved on, and starts again.
            inner.applied.end_hold();
            inner.apply_committed();
            let is_committed = inner.role.replica_log().commit_position().sequence >= end.sequence;
            if inner.applied.error().is_some()
                || !is_committed
                || inner.applied.copy_end() != Some(end.sequence)
            {
                return None;
            }

            let shared = Arc::clone(inner.applied.state());
            // Copying a worker can take long, and the log must continue meanwhile.
            drop(inner);
            let mut state = shared.lock();
            if state.applied().sequence < end.sequence {
                // Another task was reading the state, and has released it by now.
                continue;
            }
            if state.applied() != end {
                return None;
            }

            let frozen = state.copy_for_consistent_snapshot();
            if !frozen.needs_histories() || self.read_histories(&mut state).is_err() {
                return Some(frozen);
            }
        }
    }

    /// Lets the state follow the log again.
    pub(crate) fn end_consistent_snapshot(&self, out: &mut ReplicaActions) {
        self.with(out, |inner, _, _| inner.applied.set_copy_end(None));
    }
}
