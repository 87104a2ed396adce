//! Arbiter.

pub mod cluster_copy;
pub mod kept;
