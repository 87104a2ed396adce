//! Consensus.

pub(crate) mod known_lease;
pub(crate) mod leader_requests;
pub(crate) mod lease_setting;
pub(crate) mod raft_events;
pub(crate) mod raft_node;
pub(crate) mod votes_scrub;
