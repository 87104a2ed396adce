//! Routes for children, singletons and sets of shards.
//!
//! An operator starts or moves a child with `management`, calls it with `child_messages`, and inspects or restarts it with `supervision`.
//! `shards` does the same for whole sets.

pub(crate) mod child_messages;
pub(crate) mod jobs;
pub(crate) mod management;
pub(crate) mod shards;
pub(crate) mod supervision;
