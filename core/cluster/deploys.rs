//! Deploys: how different versions of tumen and of the application work in one cluster.
//!
//! A node with a new version goes through these steps:
//!
//! 1. It announces its [`release`]. It may join only if it meets the [`requirements`] of the cluster's data.
//! 2. [`programs`] compares its kinds with those of the other members, and [`kinds`] decides when a new or renamed kind may run.
//!    [`stored_kinds`] rejects a program whose rename would hide data.
//! 3. Once all nodes are upgraded, the leader switches the data [`format`](mod@format), and raises the cluster's [`version`].

pub mod format;
pub mod kinds;
pub mod programs;
pub mod release;
pub mod requirements;
pub mod stored_kinds;
pub mod version;
