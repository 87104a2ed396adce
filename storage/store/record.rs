//! Records: their spaces, batches of changes, and their encoding, which is a checksum of the key and the value, and then the
//! value.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use tumen_core::wire::StableHasher;

pub(super) const CHECKSUM_LEN: usize = 8;

/// Kind of a record. Each space is a table of its own in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Keyspace {
    /// The store's own records about its node.
    Node,
    /// Raft's vote, positions and state-machine snapshot.
    Raft,
    /// Raft's log, by index.
    RaftLog,
    /// Description of each replica: its store ids, its sealed fence, its commit mark and its log positions.
    Replicas,
    /// The replicas' logs, by partition and sequence number.
    ReplicaLogs,
    /// The replicas' state snapshots, in chunks.
    ReplicaStates,
}

impl Keyspace {
    /// Returns the table's name in the file. Names never change.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Raft => "raft",
            Self::RaftLog => "raft-log",
            Self::Replicas => "copies",
            Self::ReplicaLogs => "copy-logs",
            Self::ReplicaStates => "copy-states",
        }
    }
}

/// A record found by a scan: its key, and its bytes unless they are damaged.
pub type ScannedRecord = (Vec<u8>, Option<Bytes>);

/// Changes that take effect together.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub(super) changes: Vec<Change>,
    pub(super) size: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    Put { space: Keyspace, key: Vec<u8>, value: Bytes },
    Remove { space: Keyspace, keys: Range<Vec<u8>> },
}

impl Batch {
    /// Creates an empty batch.
    pub const fn new() -> Self {
        Self { changes: Vec::new(), size: 0 }
    }

    /// Returns the approximate size in bytes.
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns true if the batch has no changes.
    pub const fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Returns true if the batch changes more than the store's own records about its node.
    pub(super) fn is_counted(&self) -> bool {
        let counts = |change: &Change| {
            let (Change::Put { space, .. } | Change::Remove { space, .. }) = change;
            *space != Keyspace::Node
        };
        self.changes.iter().any(counts)
    }

    /// Writes a record.
    #[must_use]
    pub fn put(mut self, space: Keyspace, key: &[u8], value: Bytes) -> Self {
        self.size += key.len() + value.len();
        self.changes.push(Change::Put { space, key: key.to_vec(), value });
        self
    }

    /// Removes the records whose keys are in the range. The end is exclusive.
    #[must_use]
    pub fn remove(mut self, space: Keyspace, keys: Range<Vec<u8>>) -> Self {
        self.size += keys.start.len() + keys.end.len();
        self.changes.push(Change::Remove { space, keys });
        self
    }
}

/// Encodes `value` for `key`.
pub(super) fn seal(space: Keyspace, key: &[u8], value: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(CHECKSUM_LEN + value.len());
    bytes.put_u64_le(checksum(space, key, value));
    bytes.put_slice(value);
    bytes.freeze()
}

/// Returns the value from bytes that were stored under `key`. `None`: they are damaged, or belong to another key.
pub(super) fn unseal<'a>(space: Keyspace, key: &[u8], bytes: &'a [u8]) -> Option<&'a [u8]> {
    let (sum, value) = bytes.split_first_chunk::<CHECKSUM_LEN>()?;
    (u64::from_le_bytes(*sum) == checksum(space, key, value)).then_some(value)
}

fn checksum(space: Keyspace, key: &[u8], value: &[u8]) -> u64 {
    let mut hash = StableHasher::new();
    hash.write_str(space.name());
    for part in [key, value] {
        hash.write_u64(part.len() as u64);
        hash.write_u64(tumen_core::wire::stable_hash(part));
    }
    hash.finish()
}
