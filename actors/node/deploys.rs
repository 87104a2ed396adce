//! Deploys.

pub(crate) mod known_stage;
pub(crate) mod older_nodes;
