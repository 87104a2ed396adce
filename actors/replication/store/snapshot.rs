//! The cluster's snapshot in the store of the replicas.

use std::sync::Arc;

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::ClusterId;

use super::records::SNAPSHOT_KEY;
use crate::codec;
use crate::store::{Batch, Keyspace, Store};

/// Stores a snapshot together with the replicas. A snapshot that is too large for a record isn't stored.
pub(super) fn put(snapshot: &Snapshot, batch: Batch) -> Batch {
    match codec::try_pack(snapshot, codec::FRAME_LEN_MAX) {
        Ok(bytes) => batch.put(Keyspace::Node, SNAPSHOT_KEY, bytes),
        Err(error) => {
            tracing::warn!(
                version = %snapshot.version,
                %error,
                "snapshot is too large to be stored on disk"
            );
            batch
        }
    }
}

/// Reads the stored snapshot, if it is an intact one of this cluster.
pub(super) fn read(store: &Store, cluster: ClusterId) -> Option<Arc<Snapshot>> {
    let snapshot: Snapshot =
        codec::decode(&store.read(Keyspace::Node, SNAPSHOT_KEY).ok()??, usize::MAX).ok()?;
    (snapshot.cluster == cluster && snapshot.validate().is_ok()).then(|| Arc::new(snapshot))
}
