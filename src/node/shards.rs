//! A node's part in [sets of shards](crate::shards).
//!
//! | Part | Task |
//! |---|---|
//! | `declaration` | the sets of the builder |
//! | `sets` | reads the sets from the node's table, and sends orders to their directories |
//! | `keeper` | declares sets, follows deploys, and completes resizes |
//! | `client` | refuses the messages that a set can't take |
//! | `admin` | the public methods for operators |

mod admin;
mod client;
mod declaration;
mod keeper;
mod sets;

pub(crate) use self::client::ShardClient;
pub(crate) use self::declaration::{DeclaredSet, check_names, factory_of};
pub(super) use self::keeper::keep_sets;
pub(super) use self::sets::Sets;
