//! Replication of a partition's log. Acknowledged entries survive the failure of the primary.
//!
//! ```text
//!  named by a snapshot                                      Append{prev, entries, commit_index}
//!  ──▶ sealing ──S answered──▶ adopting ──best log here──▶ opening ──W hold opening entry──▶ serving ─▶ released
//!         │                                                                                    │
//!         └── fewer than S can answer: lost, until one returns or an operator accepts it       └─▶ deposed by newer fence
//!
//!  Primary                                        ReplicaLog (every replica, also the primary's own)
//!  append ─▶ log ─ take_batch ── Request ───────▶ fence, position, id checked ─▶ log ─ take_write ─▶ disk
//!    commit index ◀─ W members ◀── Reply ─────────── leaves once its contents are on disk
//! ```
//!
//! The log follows the rules of Raft (Ongaro and Ousterhout, 2014). The list of its members is stored elsewhere, as in
//! Vertical Paxos (Lamport, Malkhi and Zhou, 2009) and PacificA (Lin and others, 2008): the cluster's voters decide on
//! the primary and the members, and the replicas store the log. If two logs contain the same [`LogPosition`], they are the
//! same up to that entry.
//!
//! W is the write quorum: an entry is committed once W members have it. To *seal* a replica is to make it promise to
//! accept nothing from older epochs. S is the seal quorum: a new primary must seal S members. The commit index is the
//! sequence number of the last committed entry that a node knows of.

pub mod heartbeats;
mod log;
mod peer;
mod primary;
mod replica_log;
mod report;
#[cfg(test)]
mod tests;
pub mod wire;

use std::time::Duration;

pub use log::{Body, Payload, ReplicatedEntry};
pub use primary::{Action, AppendError, Awaited, BacklogProgress, Phase, Primary, StateSnapshotRejected};
pub use replica_log::{AckPolicy, DeferredReply, DiskWrite, ReplicaLog, SavedReplica, WriteNumber};

pub use super::identity::LogPosition;
use crate::cluster::placement::snapshot::Mode;
use crate::cluster::replication::quorum_floor::GroupFloor;
pub use crate::cluster::replication::replica_set::{
    Change, CopyReport, CopyState, LossNotAccepted, PartitionState, PrimaryReport, Record, ReplicaId,
    SealProgress,
};

/// Settings of a partition's replication.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// Guarantee of an acknowledgement.
    pub mode: Mode,
    /// No change of the replica set lowers the write quorum below this [floor](crate::cluster::replication::quorum_floor). Default: none.
    pub floor: GroupFloor,
    /// Maximum number of unacknowledged entries in flight to one replica. Default 4,096.
    pub window_entries: u64,
    /// Maximum number of entries that wait for W replicas. Further ones are rejected. The limit bounds the entries that
    /// `async` can lose and that an isolated primary collects. Default 16,384, at least `window_entries`.
    pub pending_entries_max: u64,
    /// Maximum distance to the commit index, in entries, at which a new replica may become a member. Default 1,024.
    pub join_lag_entries: u64,
    /// Maximum number of entries in a batch for a new primary that fetches the log. Default 1,024.
    pub fetch_entries_max: usize,
    /// Maximum size of such a batch in bytes. Its first entry may exceed it. Default 256 KiB.
    pub fetch_bytes_max: usize,
    /// Time without a response after which a request is retried. Default 100 ms.
    pub retry_every: Duration,
    /// Interval in which an idle replica receives the commit index. It bounds the age of reads on that replica, and the
    /// time until a lost store on an idle partition is detected. Default 500 ms.
    pub heartbeat_every: Duration,
    /// True to send each new commit index to idle replicas immediately. Default false: reads on replicas may be slightly
    /// older, and each write costs one message less.
    pub sends_commit_index_at_once: bool,
    /// Number of entries that a replica keeps before its newest state snapshot, so that others can catch up from the
    /// log. Default 4,096. A primary without a disk keeps only the entries that some replica is missing.
    pub keep_entries: u64,
    /// Number of bytes that a primary's log keeps for a replica that catches up. Default 16 MiB.
    pub catch_up_bytes: usize,
    /// Number of entries after which the next state snapshot is due. Default 65,536.
    pub snapshot_every_entries: u64,
    /// Minimum time for which a primary keeps an idempotency key. Default 1 h.
    pub key_retention: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            mode: Mode::Sync,
            floor: GroupFloor::NONE,
            window_entries: 4096,
            pending_entries_max: 16_384,
            join_lag_entries: 1024,
            fetch_entries_max: 1024,
            fetch_bytes_max: 256 << 10,
            retry_every: Duration::from_millis(100),
            heartbeat_every: Duration::from_millis(500),
            sends_commit_index_at_once: false,
            keep_entries: 4096,
            catch_up_bytes: 16 << 20,
            snapshot_every_entries: 65_536,
            key_retention: Duration::from_secs(3600),
        }
    }
}
