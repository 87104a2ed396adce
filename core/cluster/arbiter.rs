//! The rules of the arbiter: one record outside the cluster decides which generation may serve.
//!
//! ```text
//!  generation 1   stamp ─ swap ─▶ permit ────────────────────┤ stamp + window: no lease reaches further
//!  another node             read ─ read ─ read ─ unchanged for window + drift ─ swap ─▶ generation 2
//! ```
//!
//! Raft still decides everything within a generation. A node serves while it has both its lease and a [`Permit`].

mod copy_status;
mod permit;
mod proof;
mod record;
mod watch;

use serde::{Deserialize, Serialize};

pub use self::copy_status::{CopyStatus, CopyTrouble};
pub use self::permit::Permit;
pub use self::proof::Sharing;
pub use self::record::{ADDRESSES_MAX, Loss, Record};
pub use self::watch::{Action, Config, LocalFacts, Obstacle, Role, Watch};
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::Snapshot;

/// What health reports about the arbiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ArbiterConcern {
    /// This node could not read or write the record.
    Failing,
    /// Not all nodes have the arbiter, so none takes over.
    Off,
    /// The record was deleted lately, or replaced by an older one.
    WentBack,
    /// This node waits until it may serve or take over.
    Waiting,
    /// The cluster has lately continued without some of its replicas.
    TakenOver,
    /// This node reaches a majority, but serves nothing until the record is renewed.
    Paused,
    /// The copy of the children nears the arbiter's limit.
    CopyLarge,
    /// The arbiter's copy of the children lacks changes, because it is too large or its store fails.
    CopyBehind,
    /// Entities or replicated state are only in the memory of one node, so even its orderly restart loses them.
    DataAtRisk,
}

impl ArbiterConcern {
    /// Its name for programs.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Failing => "arbiter_failing",
            Self::Paused => "arbiter_paused",
            Self::Off => "arbiter_off",
            Self::WentBack => "arbiter_went_back",
            Self::Waiting => "arbiter_waiting",
            Self::TakenOver => "arbiter_takeover",
            Self::CopyLarge => "arbiter_copy_large",
            Self::CopyBehind => "arbiter_copy_behind",
            Self::DataAtRisk => "arbiter_data_at_risk",
        }
    }
}

/// Returns whether a node is an *outsider*: it would serve without asking the arbiter.
pub fn is_outsider(node: &NodeInfo) -> bool {
    !node.is_caller() && !node.shows(Mark::Arbiter)
}

/// Returns whether a member is an outsider. A lost one counts, because it may still vote.
pub fn has_outsiders(snapshot: &Snapshot) -> bool {
    snapshot.members.iter().any(|member| is_outsider(&member.info))
}

/// Returns whether the cluster's entities and replicated state end with the one member that still serves.
pub fn is_data_at_risk(snapshot: &Snapshot) -> bool {
    let is_in_memory = snapshot.servers().all(|member| member.info.shows(Mark::InMemory));
    let serving = snapshot.servers().filter(|member| member.status.may_serve());
    snapshot.users().spec.replicated && is_in_memory && serving.count() == 1
}
