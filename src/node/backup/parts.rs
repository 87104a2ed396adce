//! Creates the components of backups that only the HTTP interface uses.

use std::collections::BTreeMap;

use tumen_core::Kind;

use super::consistent_snapshots::ConsistentSnapshots;
use super::entity_export::EntityCopies;
use super::restored_messages::RestoredMessages;
use super::worker_state::Backups;
use crate::entity_kinds::OwnKinds;
use crate::node::workers::partition_client::PartitionClient;

pub(crate) struct BackupParts {
    pub(crate) backups: Backups,
    pub(crate) consistent_snapshots: ConsistentSnapshots,
    pub(crate) restored_messages: RestoredMessages,
}

impl BackupParts {
    pub(crate) fn new(
        partitions: &PartitionClient,
        replicated_kinds: BTreeMap<Kind, bool>,
        entity_kinds: &OwnKinds,
    ) -> Self {
        let has_kinds = !replicated_kinds.is_empty();
        Self {
            backups: Backups::new(
                partitions.clone(),
                EntityCopies::new(partitions.clone()),
                replicated_kinds,
            ),
            consistent_snapshots: ConsistentSnapshots::new(partitions.clone(), has_kinds),
            restored_messages: RestoredMessages::new(partitions.clone(), entity_kinds),
        }
    }
}
