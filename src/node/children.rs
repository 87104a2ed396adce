//! The children, singletons and sets of shards that this node starts and calls.
//!
//! The way of a singleton from the builder:
//!
//! 1. `child_kind` registers its type, and `declarations` learns what the other members declare.
//! 2. `reconciling` starts the singleton from the primary of its directory, and applies a changed declaration after a deploy. It
//!    does the same for `shards` and `jobs`.
//! 3. `declared_starts` prepares the start on the chosen node.
//! 4. `name_client` sends calls to the running instance.
//!
//! `supervision` lists and restarts actors for operators, and `child_states` reports saved state that has outlived its child.

pub(crate) mod child_kind;
pub(crate) mod child_states;
pub(crate) mod declarations;
pub(crate) mod declared_starts;
pub(crate) mod jobs;
pub(crate) mod name_client;
pub(crate) mod reconciling;
pub(crate) mod shards;
pub(crate) mod supervision;
