//! Tests of the runtime. Most run whole nodes on the simulated network and virtual time.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod nodes;

mod available;
mod available_configuration;
mod configuration;
mod consensus;
mod exchange;
mod health;
mod layers;
mod membership;
mod names;
mod names_children;
mod names_everywhere;
mod names_join;
mod names_order;
mod names_trouble;
mod node_agreement;
mod node_handover;
mod node_large;
mod node_merging;
mod node_once;
mod node_simulated;
mod pubsub;
mod transport;
