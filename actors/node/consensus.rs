//! Runs this node's part in Raft.
//!
//! A request to the leader goes through these steps:
//!
//! 1. `leader_requests` sends the request to the leader, or handles it if this node leads.
//! 2. `raft_node` commits the command through openraft.
//! 3. `raft_events` sees the new state, and passes it to the coordinator and the other nodes.
//!
//! `lease_setting` follows the cluster's lease length, which `known_lease` stores. `votes_scrub` checks the file of votes for damage.

pub(crate) mod known_lease;
pub(crate) mod leader_requests;
pub(crate) mod lease_setting;
pub(crate) mod raft_events;
pub(crate) mod raft_node;
pub(crate) mod votes_scrub;
