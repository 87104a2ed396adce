//! Silent members: their lease has expired, but they may only be stalled. During a grace period they keep the actors
//! that live in their memory.
//!
//! ```text
//!  up ─ lease over ─┬─ connections closed ───────────────────────────────────────▶ lost
//!   ▲               └─ otherwise ─▶ silent: replicated partitions move ─ grace over ─▲
//!   └──── it has applied that snapshot ───┘
//! ```
//!
//! A silent member has the status `Up` and an additional mark. A member runs nothing without a lease, and only its
//! status frees its names. So safety doesn't depend on the mark, and nodes with an older version may ignore it.

use super::member::{Member, Status};
use crate::cluster::placement::snapshot::Snapshot;

/// Whether a member takes part in the cluster. The leader decides that, and each snapshot records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The member may hold a lease.
    Present,
    /// The member is in its grace period.
    Silent,
    /// The member certainly serves nothing, and nothing waits for it.
    Gone,
}

impl Snapshot {
    /// Returns whether a member is silent: it has no lease, but its grace period has not expired yet.
    pub fn is_silent(&self, member: &Member) -> bool {
        member.presence() == Presence::Silent
    }

    /// Returns whether a member is silent or lost, so that replicated partitions continue without it.
    pub fn has_failed(&self, member: &Member) -> bool {
        member.status == Status::Lost || self.is_silent(member)
    }
}
