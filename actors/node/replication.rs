//! Watches what this node's replicas need. The replicas themselves are in [`crate::replication`].
//!
//! If a disk fills up or stalls, `capacity` or `disk_stalls` measures that and reports it to all members. Each node
//! applies those reports to its own primaries. Once other nodes have replaced a replica, `uncounted_replicas` deletes
//! it.

pub(crate) mod capacity;
pub(crate) mod disk_stalls;
pub(crate) mod uncounted_replicas;
