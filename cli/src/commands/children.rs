//! Commands for supervised actors.
//!
//! An operator finds a failing actor with `actors`, sees its place with `tree`, and stops or moves it with `names` or `shards`.

pub(crate) mod actors;
pub(crate) mod jobs;
pub(crate) mod names;
pub(crate) mod shards;
pub(crate) mod tree;
