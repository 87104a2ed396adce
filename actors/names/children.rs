//! Children.

pub mod aliases;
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
