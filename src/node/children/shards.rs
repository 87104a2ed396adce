//! A node's part in [sets of shards](crate::shards).
//!
//! | Part | Task |
//! |---|---|
//! | `sets` | reads the sets from the node's table, and sends orders to their directories |
//! | `client` | rejects the messages that a set can't take |
//!
//! The task in `reconciling.rs` creates the sets and completes resizes, and `api/shards.rs` has the methods for operators.

mod client;
pub(crate) mod sets;

pub(crate) use self::client::ShardClient;
pub(crate) use self::sets::Sets;
