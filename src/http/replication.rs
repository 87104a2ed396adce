//! Routes for replicas. `transfers` shows the replicas that are being copied and compares them, and `storage` shows the free space of each node.

pub(crate) mod storage;
pub(crate) mod transfers;
