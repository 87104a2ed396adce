//! Records in each snapshot the cluster's table of kind ids, and whether the cluster has ever had a replicated kind.

use std::sync::Arc;

use crate::cluster::deploys::kinds::{KindIdTable, KnownKinds, UnknownKindIds};
use crate::cluster::membership::member::Member;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::GroupId;

/// Writes the facts about kinds into snapshots.
#[derive(Debug, Default)]
pub(crate) struct KindRecords {
    /// `None` if snapshots record no table of kind ids.
    kinds: Option<Arc<KnownKinds>>,
}

impl KindRecords {
    pub(crate) const fn new(kinds: Arc<KnownKinds>) -> Self {
        Self { kinds: Some(kinds) }
    }

    /// Returns whether a snapshot is missing a fact that [`Self::record`] adds.
    pub(crate) fn are_missing_in(&self, snapshot: &Snapshot) -> bool {
        self.kinds.is_some()
            && (KindIdTable::recorded_in(snapshot).is_none() || snapshot.gets_replicated_state())
    }

    /// Adds the facts about kinds to the members of a cluster's first snapshot.
    pub(crate) fn record_first(&self, members: &mut [Member]) {
        if let Some(kinds) = &self.kinds {
            kinds.first_kind_ids(members).record_in(members.iter_mut().map(|member| &mut member.info));
        }
    }

    /// Adds the facts about kinds to the snapshot that follows `previous`.
    ///
    /// # Errors
    /// No snapshot may follow, because it would replace the members that tell how the data was written.
    pub(crate) fn record(&self, previous: &Snapshot, next: &mut Snapshot) -> Result<(), UnknownKindIds> {
        let Some(kinds) = &self.kinds else { return Ok(()) };
        kinds.kind_ids_of(previous)?.record_in(next.members.iter_mut().map(|member| &mut member.info));
        let replicated = previous.users().spec.replicated || next.gets_replicated_state();
        for group in next.groups.iter_mut().filter(|group| group.id == GroupId::Users) {
            group.spec.replicated = replicated;
        }
        Ok(())
    }
}
