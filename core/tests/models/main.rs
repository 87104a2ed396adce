//! Models that explore small clusters in every order, and break each rule to show that it is needed.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a model has a depth and a time limit"
)]
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod lease;
mod outbox;
mod replication;
#[path = "../logic/storms.rs"]
mod storms;
