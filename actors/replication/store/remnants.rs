//! Finds the *remnant* of a damaged replica: the newest version of it that is still whole.
//!
//! A remnant may be missing acknowledged entries, so it must get a store id that no quorum counts. It catches up from
//! the other replicas. Without those, its partition is lost, and continues from the remnant once an operator accepts
//! the loss.

use bytes::{Buf, Bytes};
use tumen_core::ids::{Generation, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{AckPolicy, DiskWrite, ReplicaId, WriteNumber};

use super::journal::replay::Replayed;
use super::records::{self, ReadError, Spans, StoredReplica};
use super::snapshot;
use crate::codec;
use crate::store::Store;

/// Length of an encoded log position.
const POSITION_LEN: usize = 16;

/// Returns the last whole version in the journal, or a stored state without a log if that is newer.
pub(super) fn read(
    store: &Store,
    partition: PartitionId,
    segments: &mut Replayed,
) -> Result<Option<StoredReplica>, ReadError> {
    // The lost records may have deleted the replicas of a previous cluster.
    let since = records::read_cluster_since(store)?;
    let logged = match segments.remnants.remove(&partition).filter(|version| version.record > since) {
        Some(version) => unless_damaged(records::complete_replica(
            store,
            partition,
            version.write,
            version.state,
            Spans::default(),
        ))?,
        None => None,
    };

    // The last one wins a tie. That must be `logged`, which also has the sealed fence and the uncommitted entries.
    Ok(newest_state(store, partition)?.into_iter().chain(logged).max_by_key(|found| found.saved.commit_index))
}

fn newest_state(store: &Store, partition: PartitionId) -> Result<Option<StoredReplica>, ReadError> {
    let generation = records::read_cluster(store)?
        .and_then(|cluster| snapshot::read(store, cluster))
        .map_or(Generation::ZERO, |snapshot| snapshot.generation);

    for state in records::states(store, partition)?.into_iter().rev() {
        let bytes = unless_damaged(records::read_state(store, partition, state))?;
        let Some(position) = bytes.as_deref().and_then(position_of) else { continue };

        let write = DiskWrite::<Bytes> {
            number: WriteNumber::default(),
            id: ReplicaId { node: store.node().clone(), life: StoreId(0) },
            former_store_ids: Vec::new(),
            acks: AckPolicy::AfterDisk,
            sealed_fence: Fence { generation, epoch: position.epoch, partition },
            commit_index: position.sequence,
            snapshot_position: position,
            start: position,
            truncate_after: position.sequence,
            entries: Vec::new(),
        };
        drop(bytes);
        return records::complete_replica(store, partition, write, Some(state), Spans::default()).map(Some);
    }
    Ok(None)
}

/// Reads the position with which a state begins, after the list of its files if it has one. It opens no file, because a table
/// that is opened and dropped removes its files.
fn position_of(mut state: &[u8]) -> Option<LogPosition> {
    let mut len = state.try_get_u64_le().ok()?;
    if len == u64::MAX {
        let list_len = state.try_get_u32_le().ok()? as usize;
        state = state.get(list_len..)?;
        len = state.try_get_u64_le().ok()?;
    }
    codec::read_state(state.get(..usize::try_from(len).ok()?)?.get(..POSITION_LEN)?).ok()
}

fn unless_damaged<T>(read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
    match read {
        Err(ReadError::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}
