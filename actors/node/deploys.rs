//! Keeps nodes that would misread the cluster's data out of it.
//!
//! `older_nodes` closes the sessions with nodes that are older than the cluster's version. `kind_guard` rejects a
//! program that has renamed a kind with stored data, using what `known_kinds` has collected. It also runs `name_guard`,
//! which does the same for fields, parameters and jobs, using `known_names`.

pub(crate) mod kind_guard;
pub(crate) mod known_kinds;
mod known_names;
pub(crate) mod name_guard;
pub(crate) mod older_nodes;
