//! Records in each snapshot how the cluster numbers its kinds, and that it has got its first replicated kind.

use std::sync::Arc;

use crate::cluster::deploys::kinds::{KnownKinds, Numbering, UnknownNumbering};
use crate::cluster::membership::member::{Member, NodeInfo};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::GroupId;

/// Writes the facts about kinds into snapshots.
#[derive(Debug, Default)]
pub(super) struct KindRecords {
    /// `None`: snapshots record no numbering.
    kinds: Option<Arc<KnownKinds>>,
}

impl KindRecords {
    pub(super) const fn new(kinds: Arc<KnownKinds>) -> Self {
        Self { kinds: Some(kinds) }
    }

    /// Returns whether a node reads the cluster's data as the right kinds.
    pub(super) fn admits(&self, snapshot: &Snapshot, node: &NodeInfo) -> bool {
        self.kinds.as_ref().is_none_or(|kinds| kinds.admits(snapshot, node))
    }

    /// Returns whether a snapshot lacks a fact that [`Self::record`] adds.
    pub(super) fn are_missing_in(&self, snapshot: &Snapshot) -> bool {
        self.kinds.is_some()
            && (Numbering::recorded_in(snapshot).is_none() || snapshot.gets_replicated_state())
    }

    /// Completes the members of a cluster's first snapshot.
    pub(super) fn record_first(&self, members: &mut [Member]) {
        if let Some(kinds) = &self.kinds {
            kinds.first_numbering(members).record_in(members.iter_mut().map(|member| &mut member.info));
        }
    }

    /// Completes the snapshot that follows `previous`.
    ///
    /// # Errors
    /// No snapshot may follow, because it would replace the members that tell how the data was written.
    pub(super) fn record(&self, previous: &Snapshot, next: &mut Snapshot) -> Result<(), UnknownNumbering> {
        let Some(kinds) = &self.kinds else { return Ok(()) };
        kinds.numbering_of(previous)?.record_in(next.members.iter_mut().map(|member| &mut member.info));
        let replicated = previous.users().spec.replicated || next.gets_replicated_state();
        for group in next.groups.iter_mut().filter(|group| group.id == GroupId::Users) {
            group.spec.replicated = replicated;
        }
        Ok(())
    }
}
