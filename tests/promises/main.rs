//! The main promises, each shown on real processes. All other tests of that kind are in `processes`, `api` and `load`.
//!
//! `cargo test --workspace` runs these, so they must pass on a busy machine, without root and without other programs.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

mod backup;
mod cluster_faults;
mod cluster_leave;
mod cluster_restart;
mod cluster_split;
mod cluster_start;
mod durability;
mod names;
mod state;
