//! Consensus: the state that the voters commit with Raft, and the leases that the leader grants.
//!
//! A change, such as an operator's drain, takes these steps:
//!
//! 1. Any node sends one of the [`requests`] to the leader.
//! 2. The leader proposes a command of [`control`], which a majority of the [`voters`] commits.
//! 3. The leader announces the result in [`frames`]. A node's next [`lease`] is valid only once it has applied the newest snapshot.
//!
//! [`election`] decides when a voter stands for election, and [`slow_disks`] lengthens the waits for voters that write slowly.

pub mod control;
pub mod election;
pub mod frames;
pub mod lease;
pub mod requests;
pub mod slow_disks;
pub mod voters;
