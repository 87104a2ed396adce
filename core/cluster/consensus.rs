//! Consensus.

pub mod control;
pub mod election;
pub mod frames;
pub mod lease;
pub mod requests;
pub mod slow_disks;
pub mod voters;
