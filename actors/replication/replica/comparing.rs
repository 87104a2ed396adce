//! Freezes a state at one log position, to compare it with other replicas.
//!
//! ```text
//!  applying ─ hold ─▶ stops where it is ─ hash_at ─▶ applies up to there ─▶ hash taken ─▶ applying
//!                          └──────────── nobody came back in time ──────────────────────────▲
//! ```
//!
//! Only the state pauses. The log, its acknowledgements and the primary's workers continue.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replica_check::Found;
use tumen_core::time::MonotonicTime;
use tumen_core::wire::StableHasher;

use super::{LocalReplica, ReplicaActions};
use crate::replication::leadership::state::WithRows;

impl LocalReplica {
    /// Applies all committed entries, and then freezes the state for `within`. Returns its position, or `None` if the
    /// state is unusable or has a damaged file.
    pub(crate) fn hold_state(
        &self,
        now: MonotonicTime,
        within: Duration,
        out: &mut ReplicaActions,
    ) -> Option<LogPosition> {
        self.with(out, |inner, _, _| {
            inner.applied.end_hold();
            inner.apply_committed();
            if inner.applied.table().damage().is_some() {
                return None;
            }
            inner.applied.hold(now, within);
            inner.applied.error().is_none().then_some(inner.applied.position())
        })
    }

    /// Applies the log up to `at`, and returns the state's hash there. The state must be frozen at or before `at`.
    /// [`Found::Behind`]: the entries up to `at` are not committed here yet.
    pub(crate) fn hash_at(&self, now: MonotonicTime, at: LogPosition, out: &mut ReplicaActions) -> Found {
        let mut inner = self.lock();
        if inner.applied.error().is_some() || inner.applied.table().damage().is_some() {
            return Found::Missing;
        }
        if !inner.applied.move_hold(now, at.sequence) {
            return Found::Passed(inner.applied.position());
        }

        inner.apply_committed();
        if inner.applied.position() != at {
            let here = inner.applied.position();
            // The same sequence under another epoch belongs to a different log.
            return if here.sequence < at.sequence { Found::Behind(here) } else { Found::Passed(here) };
        }

        let shared = Arc::clone(inner.applied.state());
        drop(inner);

        let mut state = shared.lock();
        let applied = state.applied();
        let bytes = state.snapshot_for_comparison(WithRows::Resident);
        let rows = state.table().committed().without_resident();
        drop(state);
        self.with(out, |inner, _, _| inner.applied.end_hold());

        match bytes {
            Err(_) => Found::Missing,
            Ok(_) if applied != at => Found::Passed(applied),
            Ok(bytes) => {
                let mut hasher = StableHasher::new();
                hasher.write_bytes(&bytes.join());
                let is_intact = rows.hash(&mut hasher).is_ok() && self.table().damage().is_none();
                if is_intact { Found::Hash(hasher.finish()) } else { Found::Missing }
            }
        }
    }
}
