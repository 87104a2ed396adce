//! Replication.

pub(crate) mod capacity;
pub(crate) mod disk_stalls;
pub(crate) mod uncounted_replicas;
