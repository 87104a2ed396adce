//! Models that explore small clusters in every order, and break each rule to show that it is needed.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a model has a depth and a time limit"
)]
#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]
#![allow(unreachable_pub, reason = "a test is its own crate")]

mod arbiter;
mod lease;
mod replication;
#[path = "../logic/storms.rs"]
mod storms;

/// Maximum depth of the exploration with the real state machine. `.ci/full` sets `TUMEN_DEEP`.
fn depth() -> usize {
    let usual = if std::env::var_os("TUMEN_DEEP").is_some() { 10 } else { 7 };
    std::env::var("TUMEN_MODEL_DEPTH").map_or(usual, |n| n.parse().expect("TUMEN_MODEL_DEPTH is a number"))
}
