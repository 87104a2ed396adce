//! A proposed snapshot without the lists of in-sync replicas, so that it fits into one message. Only *steps*, the
//! updates between two snapshots, change those lists.
//!
//! ```text
//!  Snapshot ─ of ─▶ ProposedSnapshot ─ Raft's messages and log ─▶ complete(the current snapshot) ─▶ Snapshot
//!                   members, epochs, replicas                      adds the in-sync replicas
//! ```
//!
//! The in-sync replicas of a partition take a name and nine bytes each, which is most of a large snapshot, and a proposal
//! may not change them. So every voter takes them from its current snapshot. The hash covers the whole snapshot: a proposal
//! that was made for other in-sync replicas is rejected.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::membership::member::Member;
use crate::cluster::placement::snapshot::{Assignment, Snapshot};
use crate::ids::{Revision, Version};

/// A proposed snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedSnapshot(Arc<Snapshot>);

impl ProposedSnapshot {
    /// Returns the proposal of a sealed snapshot.
    pub fn of(mut snapshot: Snapshot) -> Self {
        let assignments = snapshot.groups.iter_mut().flat_map(|group| &mut group.assignments);
        assignments.for_each(|assignment| set_in_sync_replicas(assignment, None));
        Self(Arc::new(snapshot))
    }

    /// The snapshot's version.
    pub fn version(&self) -> Version {
        self.0.version
    }

    /// The snapshot's members.
    pub fn members(&self) -> &[Member] {
        &self.0.members
    }

    /// Number of steps that had been taken when it was computed.
    pub fn steps(&self) -> u64 {
        self.0.steps
    }

    /// Returns the whole snapshot, completed from `previous`, the current one. The caller has to check that it may follow
    /// `previous`.
    pub fn complete(&self, previous: Option<&Snapshot>) -> Snapshot {
        let mut snapshot = Snapshot::clone(&self.0);
        for group in &mut snapshot.groups {
            let before = previous.and_then(|previous| previous.group(group.id));
            for (index, assignment) in group.assignments.iter_mut().enumerate() {
                set_in_sync_replicas(assignment, before.and_then(|before| before.assignments.get(index)));
            }
        }
        snapshot
    }
}

/// Copies the in-sync replicas from the assignment before. Revisions restart with each epoch.
fn set_in_sync_replicas(assignment: &mut Assignment, before: Option<&Assignment>) {
    let same_epoch = |before: &&Assignment| before.epoch == assignment.epoch;
    assignment.revision = before.filter(same_epoch).map_or(Revision::ZERO, |before| before.revision);
    assignment.members = before.map(|before| before.members.clone()).unwrap_or_default();
    assignment.high = before.map_or(0, |before| before.high);
}
