//! `tumen bench` and `tumen demo`: clusters of child processes on this machine, under load.
//!
//! ```text
//! command ─▶ bench ─▶ demo ─▶ child_process
//! ```
//!
//! This library is not an API. It is a crate of its own, so that Cargo compiles it in parallel with the rest of the
//! command.

mod bench;
pub mod child_process;
pub mod command;
pub mod demo;
