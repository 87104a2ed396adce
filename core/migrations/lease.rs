//! The lease under a snapshot of a version before 0.1.6. Those versions take it from their own settings.

use crate::cluster::consensus::lease::{Origin, Setting};
use crate::cluster::placement::snapshot::Snapshot;

impl Setting {
    /// Returns the setting in force under `snapshot`, for a node that had this one before.
    #[must_use]
    pub fn under(self, snapshot: &Snapshot) -> Self {
        let Some(recorded) = Self::recorded_in(snapshot) else {
            return Self::new(Origin::Inherited, self.with_default());
        };
        if snapshot.members.iter().all(|member| member.info.announces("lease-setting")) {
            return recorded;
        }

        // As a leader, such a member has granted its default in place of a shorter automatic lease.
        let length = recorded.with_default();
        Self { length, bound: length, ..recorded }
    }
}
