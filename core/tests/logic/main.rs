//! Scenarios, properties and seeded storms of the decision logic.

#![allow(clippy::disallowed_methods, reason = "the environment may set the length of a test")]
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod admission;
mod assignment_balanced;
mod assignment_strategies;
mod clusters;
mod coordinator;
mod delays;
mod failures;
mod fields;
mod load;
mod margin;
mod names_storm;
mod outcomes;
mod parked_shards;
mod partitioner_hash;
mod planner;
mod reserved_keys;
mod sessions;
mod store_marks;
mod stored_specs;
mod storms;
mod vote_moves;
