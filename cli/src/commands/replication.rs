//! Commands for replicas. `transfers` lists the running transfers and compares all replicas, and `storage` shows the free space of each node.

pub(crate) mod storage;
pub(crate) mod transfers;
