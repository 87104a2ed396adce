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

use super::feature::Feature;
use super::member::{Member, Status};
use super::snapshot::Snapshot;

/// The service by which a snapshot marks a member.
const MARK: &str = "+silent";

impl Member {
    /// Returns whether the member has the mark. Only the leader may rely on this alone, because it keeps the marks current.
    pub(super) fn is_marked_silent(&self) -> bool {
        self.status == Status::Up && self.info.services.iter().any(|service| service == MARK)
    }

    pub(super) fn mark_silent(&mut self, is_silent: bool) {
        self.info.services.retain(|service| service != MARK);
        if is_silent {
            self.info.services.push(MARK.to_owned());
            self.info.services.sort();
        }
    }
}

impl Snapshot {
    /// Returns whether a member is in its grace.
    pub fn is_silent(&self, member: &Member) -> bool {
        // An older leader never removes a mark.
        member.is_marked_silent() && self.all_have(Feature::Grace)
    }

    /// Returns whether a member is silent or lost, so that replicated partitions continue without it.
    pub fn has_failed(&self, member: &Member) -> bool {
        member.status == Status::Lost || self.is_silent(member)
    }
}
