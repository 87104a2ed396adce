//! Creates the components of backups that only the HTTP interface uses.

use super::consistent_snapshots::ConsistentSnapshots;
use super::restored_messages::RestoredMessages;
use crate::entity_kinds::OwnKinds;
use crate::node::workers::partition_client::PartitionClient;

pub(crate) struct BackupParts {
    pub(crate) consistent_snapshots: ConsistentSnapshots,
    pub(crate) restored_messages: RestoredMessages,
}

impl BackupParts {
    /// `has_kinds` is true if the node hosts a replicated kind.
    pub(crate) fn new(partitions: &PartitionClient, has_kinds: bool, entity_kinds: &OwnKinds) -> Self {
        Self {
            consistent_snapshots: ConsistentSnapshots::new(partitions.clone(), has_kinds),
            restored_messages: RestoredMessages::new(partitions.clone(), entity_kinds),
        }
    }
}
