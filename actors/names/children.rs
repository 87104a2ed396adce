//! Supervised children and singletons.
//!
//! A child's life goes through these steps:
//!
//! 1. `requests` tells the child's directory to start it. [`trees`] does that for a child with a parent.
//! 2. The [`directory_agent`] on the directory's primary picks a node, and sends it a command over the [`supervision_link`].
//! 3. The [`distributed_supervisor`] of that node waits at the `start_gate`, and runs the [`child`].
//! 4. `child_reports` tells the directory when the child has started or exited. `child_problems` reports children that don't run.
//! 5. The [`mover`] moves the child, for example if it is among a stopping node's `departing_children`. `handovers` carries its state
//!    to the next instance.
//!
//! `roll_call` delays starts after a directory was lost, and [`aliases`] forwards messages while a singleton is renamed.

pub mod aliases;
mod api;
pub mod child;
pub(crate) mod child_problems;
pub(crate) mod child_reports;
pub(crate) mod departing_children;
pub mod directory_agent;
pub mod distributed_supervisor;
pub(crate) mod handovers;
pub mod mover;
pub(crate) mod requests;
pub(crate) mod roll_call;
pub(crate) mod start_gate;
pub mod supervision_link;
pub mod trees;
