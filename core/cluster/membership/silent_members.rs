//! Silent members: their lease is over, but they may only be paused, so they keep what lives in their memory.
//!
//! ```text
//!  up ─ lease over ─┬─ connections closed ───────────────────────────────────────▶ lost
//!   ▲               └─ otherwise ─▶ silent: replicated partitions move ─ grace over ─▲
//!   └──── it has applied that snapshot ───┘
//! ```
//!
//! A silent member has the status `Up` and a mark. Only its lease lets it run anything, and only its status frees its names. So
//! safety doesn't depend on the mark, and older nodes may ignore it.

use super::member::{Member, Status};
use crate::cluster::feature::Feature;
use crate::cluster::placement::snapshot::Snapshot;

/// Whether a member takes part in the cluster. The leader decides that, and each snapshot records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// It may hold a lease.
    Present,
    /// It is in its grace.
    Silent,
    /// It surely serves nothing, and nothing waits for it.
    Gone,
}

impl Snapshot {
    /// Returns whether a member is silent: it has no lease, but its grace period has not expired yet.
    pub fn is_silent(&self, member: &Member) -> bool {
        // An older leader never removes a mark.
        member.presence() == Presence::Silent && self.all_have(Feature::Grace)
    }

    /// Returns whether a member is silent or lost, so that replicated partitions continue without it.
    pub fn has_failed(&self, member: &Member) -> bool {
        member.status == Status::Lost || self.is_silent(member)
    }
}
