//! A node's part in [sets of shards](crate::shards).
//!
//! | Part | Task |
//! |---|---|
//! | `declaration` | the sets of the builder |
//! | `sets` | reads the sets from the node's table, and sends orders to their directories |
//! | `client` | rejects the messages that a set can't take |
//!
//! The task in `shard_keeper.rs` creates the sets and completes resizes, and `api/shards.rs` has the methods for operators.

mod client;
mod declaration;
pub(crate) mod sets;

pub(crate) use self::client::ShardClient;
pub(crate) use self::declaration::{DeclaredSet, factory_of};
pub(crate) use self::sets::Sets;
