//! Replication.

pub mod capacity;
pub mod disk_stalls;
pub mod quorum_floor;
pub mod replica_set;
