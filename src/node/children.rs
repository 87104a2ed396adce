//! Children.

pub(crate) mod child_kind;
pub(crate) mod child_states;
pub(crate) mod declarations;
pub(crate) mod name_client;
pub(crate) mod redeclare;
pub(crate) mod shard_keeper;
pub(crate) mod shards;
pub(crate) mod singletons;
pub(crate) mod supervision;
