//! Connects the placement of partitions to this node.
//!
//! A partition moves in these steps:
//!
//! 1. `placement_reports` tells the leader what this node can't run.
//! 2. The coordinator drafts a snapshot. It reaches Raft and the other nodes through `environment`.
//! 3. The previous primary releases the partition. `deferred_releases` postpones that while it would interrupt work.
//! 4. `snapshot_distribution` receives the committed snapshot on every node, and passes it to the node's actors.

pub(crate) mod deferred_releases;
pub(crate) mod environment;
pub(crate) mod placement_reports;
pub(crate) mod snapshot_distribution;
