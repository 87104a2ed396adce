//! Recovery: how a cluster continues after it has lost more than it can tolerate.
//!
//! A cluster that has lost two of its three nodes recovers in these steps:
//!
//! 1. [`lost_majority`] continues the cluster from the survivor, on an operator's request.
//! 2. The operator abandons the log entries that no survivor has. [`accepted_losses`] records them, so that a returning
//!    replica with such entries is quarantined.
//!
//! [`store_rollback`] detects a data directory that went back in time, and [`power_cuts`] records the partitions that may have lost
//! acknowledged writes.

pub mod accepted_losses;
pub mod lost_majority;
pub mod power_cuts;
pub mod store_rollback;
