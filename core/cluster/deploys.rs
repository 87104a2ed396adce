//! Deploys: how different versions of tumen and of the application work in one cluster.
//!
//! A node with a new version goes through these steps:
//!
//! 1. It announces its [`release`]. It may join only if [`admission`] accepts that release.
//! 2. [`programs`] compares its kinds with those of the other members, and [`kinds`] decides when a new or renamed kind may run.
//!    [`stored_kinds`] and [`stored_names`] reject a program whose renames would hide data.
//! 3. Once all nodes are upgraded, the leader raises the cluster's [`version`].

pub mod admission;
pub mod format;
pub mod kinds;
pub mod programs;
pub mod release;
pub mod stored_kinds;
pub mod stored_names;
pub mod version;
