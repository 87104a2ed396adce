//! Decides how long a member without a lease counts as silent, and not yet as lost.

use std::time::Duration;

use crate::cluster::transport::progress::stall_limit;
use crate::cluster::transport::{SILENT_AFTER, silence_limit};
use crate::time::Moment;

/// Time on top of the grace. A pause begins a little after the last request, and a node may have to connect again after it.
const RETURN_WITHIN: Duration = Duration::from_millis(600);
/// Time for a new session, for a node that may have closed the last one because it received nothing.
const RECONNECT_WITHIN: Duration = Duration::from_millis(1500);

/// The time in which a member has sent the leader no request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) since: Moment,
    /// End of the last time in which the leader itself was paused or cut off.
    pub(super) leader_returned_at: Option<Moment>,
}

impl Silence {
    /// Leaves out the time in which a living member has waited for a dead control lane to be replaced. Otherwise that wait would
    /// use up its grace.
    pub(super) fn after_stall(self, stalled_at: Option<Moment>, lease: Duration) -> Self {
        let Some(stalled_at) = stalled_at else { return self };
        let replaced_at = self.since + stall_limit(silence_limit(SILENT_AFTER, lease));
        Self { since: stalled_at.clamp(self.since, replaced_at), ..self }
    }

    /// Returns the time at which the member is lost. `closed_at` is set if its connections have closed.
    pub(super) fn grace_end(self, closed_at: Option<Moment>, grace: Duration, lease: Duration) -> Moment {
        if grace.is_zero() {
            return self.since;
        }
        let end = self.since + grace + RETURN_WITHIN;
        let Some(closed_at) = closed_at else { return end };

        // A living node closes a silent session too, and the leader learns that once the pause or the cut is over.
        let follows_pause = closed_at.since(self.since) > lease
            || self.leader_returned_at.is_some_and(|at| closed_at < at + lease);
        if follows_pause { end.min(closed_at + RECONNECT_WITHIN) } else { closed_at }
    }
}
