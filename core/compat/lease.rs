//! The lease in a cluster with versions before 0.1.6, which take it from their own settings and announce none.

use std::time::Duration;

use crate::cluster::consensus::lease::{Origin, Setting};

/// The default of versions before 0.1.6.
pub const FORMER_DEFAULT: Duration = Duration::from_millis(1500);

impl Setting {
    /// The lease that a node before 0.1.6 needs to be accepted. As a leader it grants this length, and waits for it.
    pub fn of_older_nodes(self) -> Duration {
        if self.origin == Origin::Automatic { self.bound.max(FORMER_DEFAULT) } else { self.bound }
    }

    /// Returns the setting in force under a snapshot that has a member before 0.1.6, or that records no setting.
    pub(crate) fn beside_older_nodes(self, recorded: Option<Self>) -> Self {
        // Only older versions make snapshots without a record, and they have accepted this node's greeting.
        let Some(recorded) = recorded else { return Self::new(Origin::Inherited, self.of_older_nodes()) };
        let length = recorded.of_older_nodes();
        Self { length, bound: length, ..recorded }
    }
}
