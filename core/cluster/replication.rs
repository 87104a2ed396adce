//! Replication, as the cluster sees it: which replicas count for a write. The log itself is in [`crate::partitions::replication`].
//!
//! A replica that falls behind is handled in these steps:
//!
//! 1. Its node reports a stalled disk ([`disk_stalls`]) or a full one ([`capacity`]), or simply stops responding.
//! 2. The primary removes the replica from the committed [`replica_set`], so that writes no longer wait for it.
//! 3. [`quorum_floor`] limits how far that can lower the write quorum.

pub mod capacity;
pub mod disk_stalls;
pub mod quorum_floor;
pub mod replica_set;
