//! Commands that move work.
//!
//! An operator lists the `partitions`, and previews the load with `load_balance` and `child_balance`. The next step is to `rebalance`,
//! to move one `partition`, or to empty a node with `draining`.

pub(crate) mod child_balance;
pub(crate) mod draining;
pub(crate) mod load_balance;
pub(crate) mod partition;
pub(crate) mod partitions;
pub(crate) mod rebalance;
