//! The grace period: decides how long a member without a lease counts as silent, before it counts as lost. A short
//! stall then doesn't restart the member's children.

use std::time::Duration;

use crate::cluster::transport::progress::stall_limit;
use crate::cluster::transport::{SILENT_AFTER, silence_limit};
use crate::time::MonotonicTime;

/// Added to the grace period, because a stall begins a little after the last request, and the node may have to
/// reconnect afterwards.
const RETURN_WITHIN: Duration = Duration::from_millis(600);
/// Time allowed for a new session, if the node may have closed its last session because it received nothing.
const RECONNECT_WITHIN: Duration = Duration::from_millis(1500);

/// The period in which a member has sent the leader no request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    pub(crate) since: MonotonicTime,
    /// When the leader itself last recovered from a stall or a network partition.
    pub(crate) leader_returned_at: Option<MonotonicTime>,
}

impl Silence {
    /// Excludes the time in which a live member has waited for a dead control lane to be replaced. Otherwise that wait
    /// would use up the member's grace period.
    pub(crate) fn after_stall(self, stalled_at: Option<MonotonicTime>, lease: Duration) -> Self {
        let Some(stalled_at) = stalled_at else { return self };
        let replaced_at = self.since + stall_limit(silence_limit(SILENT_AFTER, lease));
        Self { since: stalled_at.clamp(self.since, replaced_at), ..self }
    }

    /// Returns the time at which the member is lost. `closed_at` is set if its connections have closed.
    pub(crate) fn grace_end(
        self,
        closed_at: Option<MonotonicTime>,
        grace: Duration,
        lease: Duration,
    ) -> MonotonicTime {
        if grace.is_zero() {
            return self.since;
        }
        let end = self.since + grace + RETURN_WITHIN;
        let Some(closed_at) = closed_at else { return end };

        // A live node also closes a silent session, and the leader notices that only after the stall or the network
        // partition.
        let follows_pause = closed_at.since(self.since) > lease
            || self.leader_returned_at.is_some_and(|at| closed_at < at + lease);
        if follows_pause { end.min(closed_at + RECONNECT_WITHIN) } else { closed_at }
    }
}
