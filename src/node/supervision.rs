//! A node's part in [supervision](crate::supervision): its tree, its troubled actors, and an operator's restarts.

mod owners;
pub(crate) mod restart;
mod shard_sets;
pub(crate) mod tree;
pub(crate) mod troubled;
