//! Marks: facts about how a node was started that other nodes need.
//!
//! A node lists its marks among the services of its [`NodeInfo`], like its [`Feature`](super::feature::Feature)s. Nodes of
//! version 0.1.0 have none.

use super::feature::PREFIX;
use crate::cluster::member::NodeInfo;

/// One fact about how a node was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mark {
    /// The node keeps everything in memory: when its process ends, all its data is lost.
    InMemory,
    /// The node founds a cluster if it finds none, because it was started without the address of another node.
    Founds,
    /// The program has a replicated worker or an entity.
    Replicates,
    /// A cluster whose first snapshot has this node begins with the format of version 0.1.1.
    FoundsOldFormat,
    /// The program has a kind whose own mode is `strong`.
    StrongKind,
    /// The node only calls: it has no data, no vote and no children.
    Caller,
    /// When the node greeted, its newest snapshot recorded the cluster's lease.
    LeaseRecorded,
    /// When the node greeted, its newest snapshot was of an older version, and recorded no lease.
    LeaseUnrecorded,
    /// The node has an arbiter, and serves only with its permit.
    Arbiter,
    /// Its arbiter keeps a copy of the children, which the node stores and restores.
    KeepsCopy,
}

impl Mark {
    /// The mark's name on the wire. It never changes.
    const fn name(self) -> &'static str {
        match self {
            Self::InMemory => "in-memory",
            Self::Founds => "founds",
            Self::Replicates => "replicates",
            Self::FoundsOldFormat => "founds-old-format",
            Self::StrongKind => "strong-kind",
            Self::Arbiter => "arbiter",
            Self::KeepsCopy => "keeps-copy",
            Self::Caller => "caller",
            Self::LeaseRecorded => "lease-recorded",
            Self::LeaseUnrecorded => "lease-unrecorded",
        }
    }

    /// The service entry that announces the mark.
    pub fn service(self) -> String {
        format!("{PREFIX}{}", self.name())
    }
}

impl NodeInfo {
    /// Returns whether the node only calls. Its weight is 0.
    pub fn is_caller(&self) -> bool {
        self.weight == 0 && self.shows(Mark::Caller)
    }

    /// Returns whether the node has this mark.
    pub fn shows(&self, mark: Mark) -> bool {
        self.services.iter().any(|service| service.strip_prefix(PREFIX) == Some(mark.name()))
    }
}
