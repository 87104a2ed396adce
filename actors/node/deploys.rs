//! Keeps nodes that would misread the cluster's data out of it.
//!
//! When a snapshot changes the data format or its requirements, `known_stage` records that, and `older_nodes` closes the sessions with
//! the nodes that are too old. `kind_guard` rejects a program that has renamed a kind with stored data, using what `known_kinds` has collected.

pub(crate) mod kind_guard;
pub(crate) mod known_kinds;
pub(crate) mod known_stage;
pub(crate) mod older_nodes;
