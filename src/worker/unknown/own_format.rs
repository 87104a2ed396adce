//! Notices unknown data in the state of a worker with its own `snapshot` and `restore`.
//!
//! Only the application can read those bytes. But a state that it writes shorter than it was stored has lost something.

use crate::worker::any_state::AnyState;

/// Returns whether `worker`, which was just restored from `stored`, seems to be missing a part of it.
pub(super) fn has_shrunk(worker: &dyn AnyState, stored: &[u8]) -> bool {
    worker.write_snapshot().is_ok_and(|known| known.len() < stored.len()) && !has_unsteady_len(worker)
}

/// Returns whether even a state that this version has written changes its length, as when `restore` leaves out a cache, or
/// a hash map is compressed. A shorter state then proves nothing.
pub(super) fn has_unsteady_len(worker: &dyn AnyState) -> bool {
    let Ok(written) = worker.write_snapshot() else { return false };
    worker.rewrite_snapshot(&written).is_ok_and(|again| again.len() != written.len())
}
