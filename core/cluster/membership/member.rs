//! A node's description of itself, and the member entry that the cluster commits for it.

use serde::{Deserialize, Serialize};

pub use super::services::{Announcement, child_kinds_of, record_newest_format, workers_of};
pub use crate::assignment::weights::{WEIGHT_DEFAULT, WEIGHT_MAX};
pub use crate::ids::Zone;
use crate::ids::{Boot, NodeBoot, NodeName};

/// A node's description of itself. Gossip carries it, and the cluster commits it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Name and boot id of the node.
    pub id: NodeBoot,
    /// Address of its cluster port, as `host:port`.
    pub address: String,
    /// Address of its HTTP interface, as `host:port`, if it has one.
    pub http: Option<String>,
    /// Its failure domain, if one is configured.
    pub zone: Option<Zone>,
    /// Its share of the work relative to the other nodes' weights. A node of weight 0 holds no partition.
    pub weight: u32,
    /// The kinds of worker that it hosts, sorted. Entries that begin with `+` are tumen's own: read them with methods such as
    /// [`Self::labels`].
    pub services: Vec<String>,
    /// The newest protocol version that it supports.
    pub protocol: u16,
}

impl NodeInfo {
    /// The node's name.
    pub const fn name(&self) -> &NodeName {
        &self.id.node
    }

    /// Boot id of the node's process.
    pub const fn boot(&self) -> Boot {
        self.id.boot
    }
}

/// Committed status of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The member takes its share of the partitions.
    #[default]
    Up,
    /// The member is being drained or is about to stop. It hands over what it serves and receives nothing new.
    Leaving,
    /// The member shut down gracefully and is expected back. It keeps its replicas and has no primaries.
    Away,
    /// The member vanished. It is primary of nothing, and its replicas are rebuilt elsewhere only after `rebuild_after`.
    Lost,
}

impl Status {
    /// Its name, for people and programs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Leaving => "leaving",
            Self::Away => "away",
            Self::Lost => "lost",
        }
    }

    /// Returns whether such a member may hold a lease: be primary, and hold names and children.
    pub const fn may_serve(self) -> bool {
        matches!(self, Self::Up | Self::Leaving)
    }

    /// Returns whether such a member may be *made* primary, and receive new names and children.
    pub const fn may_lead(self) -> bool {
        matches!(self, Self::Up)
    }
}

/// One node in the cluster's committed list of members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node's description of itself.
    pub info: NodeInfo,
    /// The member's committed status.
    pub status: Status,
}

impl Member {
    /// The node's name.
    pub const fn name(&self) -> &NodeName {
        &self.info.id.node
    }

    /// Name and boot id of the node.
    pub const fn id(&self) -> &NodeBoot {
        &self.info.id
    }
}
