//! The children, singletons and sets of shards that this node starts and calls.
//!
//! The way of a singleton from the builder:
//!
//! 1. `child_kind` registers its type, and `declarations` learns what the other members declare.
//! 2. `singletons` requests the start once the node is ready. `shard_keeper` and `shards` do the same for a set of shards.
//! 3. `name_client` sends calls to the running instance.
//! 4. `redeclare` applies a changed declaration after a deploy.
//!
//! `supervision` lists and restarts actors for operators, and `child_states` reports saved state that has outlived its child.

pub(crate) mod child_kind;
pub(crate) mod child_states;
pub(crate) mod declarations;
pub(crate) mod jobs;
pub(crate) mod name_client;
pub(crate) mod redeclare;
pub(crate) mod shard_keeper;
pub(crate) mod shards;
pub(crate) mod singletons;
pub(crate) mod supervision;
