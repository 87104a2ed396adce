//! Children.

pub mod commands;
pub mod declaration;
pub mod ending;
pub mod given_up;
pub mod handover;
pub mod needs;
pub mod pace;
pub mod placement;
pub mod placement_registry;
pub mod planner;
pub mod records;
pub mod running_children;
pub mod saved;
pub mod schedules;
pub mod shards;
pub mod specification;
pub mod tree;
