//! The rules of the arbiter, an external tie-breaker: one record outside the cluster decides which generation may
//! serve.
//!
//! ```text
//!  generation 1   stamp ─ swap ─▶ permit ────────────────────┤ stamp + window: no lease reaches further
//!  another node             read ─ read ─ read ─ unchanged for window + drift ─ swap ─▶ generation 2
//! ```
//!
//! Raft still decides everything within a generation. A node serves while it has both its lease and a [`Permit`].

mod consent;
mod copy_status;
mod descent;
mod permit;
mod proof;
mod record;
mod watch;

use serde::{Deserialize, Serialize};

pub use self::consent::needs_consent;
pub use self::copy_status::{CopyProblem, CopyStatus};
pub use self::descent::{Descent, Histories, Kinship};
pub use self::permit::Permit;
pub use self::proof::Sharing;
pub use self::record::{ADDRESSES_MAX, Loss, Record};
pub use self::watch::{Action, Config, LocalFacts, Obstacle, Role, Watch};
use crate::cluster::deploys::release::Release;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{Mode, Snapshot};
use crate::ids::GroupId;

/// A problem that the health check reports about the arbiter, the cluster's external tie-breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ArbiterConcern {
    /// This node could not read or write the arbiter's record.
    Failing,
    /// Some nodes are not configured with the arbiter, so no node can take over.
    Off,
    /// The record was recently deleted, or replaced by an earlier one.
    WentBack,
    /// This node is waiting until it is allowed to serve or to take over.
    Waiting,
    /// The cluster recently continued without some of its replicas.
    TakenOver,
    /// This node can reach a majority, but serves nothing until the record is renewed.
    Paused,
    /// The copy of the children is close to the arbiter's size limit.
    CopyLarge,
    /// Changes are missing from the arbiter's copy of the children, because the copy is too large or its
    /// store is failing.
    CopyBehind,
    /// Entities or replicated state exist only in the memory of one node, so even a graceful restart of that
    /// node loses them.
    DataAtRisk,
    /// This node has recently saved children that the cluster continues without, as a former copy.
    FormerCopy,
}

impl ArbiterConcern {
    /// The machine-readable code of the health reason.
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
            Self::FormerCopy => "arbiter_former_copy",
        }
    }
}

/// Returns whether a node is an *outsider*: a node that would serve without consulting the arbiter.
pub fn is_outsider(node: &NodeInfo) -> bool {
    !node.is_caller() && !node.shows(Mark::Arbiter)
}

/// Returns whether a member is an outsider. A lost one counts, because it may still vote.
pub fn has_outsiders(snapshot: &Snapshot) -> bool {
    snapshot.members.iter().any(|member| is_outsider(&member.info))
}

/// Returns whether a change that the arbiter's copy covers is acknowledged only once the copy has it: in `strong`, if a write
/// quorum can be without disks.
pub fn is_copy_awaited(snapshot: &Snapshot) -> bool {
    snapshot.servers().all(|member| member.info.shows(Mark::KeepsCopy))
        && may_quorum_lack_disks(snapshot)
        && snapshot.users().spec.mode == Mode::Strong
        && !has_outsiders(snapshot)
}

fn may_quorum_lack_disks(snapshot: &Snapshot) -> bool {
    let servers = snapshot.servers().count();
    let in_memory = snapshot.servers().filter(|member| member.info.shows(Mark::InMemory)).count();
    // Nodes of 0.2.0 wait only if no member has a disk, and a takeover must not expect more of the copy than it has.
    if !snapshot.is_at(Release::V0_3_0) {
        return in_memory == servers;
    }

    // Of up to two replicas, one continues alone. Of three or more, and of the voters, two can suffice.
    let replicas = snapshot.group(GroupId::Names).map_or(1, |names| names.spec.replication as usize);
    let smallest_quorum = if replicas.min(servers) <= 2 { 1 } else { 2 };
    in_memory >= smallest_quorum
}

/// Returns whether the cluster's entities and replicated state would be lost with the one member that still serves.
pub fn is_data_at_risk(snapshot: &Snapshot) -> bool {
    let is_in_memory = snapshot.servers().all(|member| member.info.shows(Mark::InMemory));
    let serving = snapshot.servers().filter(|member| member.status.may_serve());
    snapshot.users().spec.replicated && is_in_memory && serving.count() == 1
}
