//! A node's part in [supervision](crate::supervision): its tree, its unhealthy actors, and an operator's restarts.

pub(crate) mod restart;
pub(crate) mod tree;
pub(crate) mod unhealthy;
