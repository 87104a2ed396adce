//! Recognises the pieces in which a backup has the whole state of a replicated worker, and finds their partitions.

#[cfg(feature = "http")]
use tumen_core::PartitionId;
#[cfg(feature = "http")]
use tumen_core::cluster::placement::snapshot::Snapshot;

#[cfg(feature = "http")]
use crate::error::{Error, Result};

/// First byte of a piece. No value with field names begins with it.
pub(crate) const MARK: u8 = 0xff;

/// Returns whether a change with field names is a piece.
#[inline]
pub(crate) fn is_piece(change: &[u8]) -> bool {
    change.first() == Some(&MARK)
}

/// Returns the text that identifies the keys of a partition. The key of each piece begins with it.
#[cfg(feature = "http")]
pub(crate) fn place_of(snapshot: &Snapshot, partition: PartitionId) -> String {
    let spec = &snapshot.users().spec;
    format!("{} of {} by {}", partition.index, spec.partitions, spec.partitioner)
}

/// Returns the partition of the piece with this key.
#[cfg(feature = "http")]
pub(crate) fn partition_of_piece(snapshot: &Snapshot, kind: &str, key: &[u8]) -> Result<PartitionId> {
    let key = String::from_utf8_lossy(key);
    let place = key.split('/').next().unwrap_or_default();
    let (index, partitions) = place.split_once(" of ").unwrap_or_default();
    match index.parse().map(PartitionId::user) {
        Ok(partition) if place_of(snapshot, partition) == place => Ok(partition),
        _ => Err(Error::rejected(format!(
            "{kind} can't be restored: it doesn't implement tumen::worker::Backup, so it needs the same partitions as in the \
             backup ({partitions}); restore into such a cluster; or pass --without {kind}"
        ))),
    }
}
