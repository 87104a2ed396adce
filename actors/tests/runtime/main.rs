//! The quick tests of the runtime. Most run whole nodes on the simulated network and virtual time.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod nodes;

mod alerts;
mod exchange;
mod health;
mod layers;
mod membership;
mod names_children;
mod names_everywhere;
mod names_order;
mod pinned;
mod pubsub;
