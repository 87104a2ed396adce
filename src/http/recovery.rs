//! Routes for an operator who recovers a cluster.
//!
//! `lost_majority` continues the cluster from one node. `losses` then accepts the loss of partitions that have too few replicas, and
//! `set_aside` lists the data that was quarantined.

pub(crate) mod losses;
pub(crate) mod lost_majority;
pub(crate) mod set_aside;
