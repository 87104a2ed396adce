//! JSON types of `/cluster/shards`.

use serde::{Deserialize, Serialize};

use crate::shards::ShardSet;

/// Response to `GET /cluster/shards`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardSets {
    /// The sets, sorted by name.
    pub sets: Vec<ShardSet>,
}

/// Response to `POST /cluster/shards/{name}/purge`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardsPurged {
    /// Indexes of the removed shards whose saved state was deleted.
    pub purged: Vec<u32>,
}
