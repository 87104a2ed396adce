//! The slow tests of the runtime: the transport, Raft, and whole simulated nodes under faults.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

#[path = "../runtime/nodes/mod.rs"]
mod nodes;

mod available;
mod available_configuration;
mod configuration;
mod consensus;
mod names;
mod names_join;
mod names_trouble;
mod node_agreement;
mod node_handover;
mod node_large;
mod node_merging;
mod node_once;
mod node_simulated;
mod transport;
