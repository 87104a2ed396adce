//! Children.

pub(crate) mod actors;
pub(crate) mod names;
pub(crate) mod shards;
pub(crate) mod tree;
