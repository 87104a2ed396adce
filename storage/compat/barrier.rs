//! The record that keeps a version before 0.1.2 from opening a store that it would misread.

use tumen_base::codec;
use tumen_core::ids::{GroupId, PartitionId};

use crate::journal::records::{delete, replica_key};
use crate::store::{Batch, Keyspace};

/// A partition that no cluster has. Those versions fail to start if they can't read its record.
pub(crate) const BARRIER: PartitionId = PartitionId { group: GroupId::Users, index: u32::MAX };

/// Whether versions before 0.1.2 may open the store.
#[derive(Clone, Copy, Debug)]
pub enum OlderVersions {
    /// Those versions can read the whole store.
    Allowed,
    /// Those versions would misread the store.
    Refused,
}

/// Stores whether those versions may open the store.
pub fn put_older_versions(older_versions: OlderVersions, batch: Batch) -> Batch {
    match older_versions {
        OlderVersions::Allowed => delete(BARRIER, batch),
        OlderVersions::Refused => batch.put(Keyspace::Replicas, &replica_key(BARRIER), codec::encode(&())),
    }
}
