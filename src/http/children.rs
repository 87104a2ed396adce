//! Children.

pub(crate) mod child_messages;
pub(crate) mod management;
pub(crate) mod shards;
pub(crate) mod supervision;
