//! Names, supervised children and singletons: which actor holds a name, and how the name survives the failure of its
//! node.
//!
//! ```text
//! claim               the entry under a name: a plain holder, or a child with its specification and stage
//! meta                cluster-wide metadata, under keys that are separate from names
//! directory           replicated state of one partition of names, and the rules for claims in it
//! commands            commands from the directory's primary to the nodes, repeated until the nodes match the directory
//! running_children    children that one node runs for all directories: starts, stops and reports
//! specification       how a child is started, restarted and placed
//! given_up            the record of a child that exceeded its limit of restarts
//! schedules           the record of a child's schedules, and when their runs begin
//! saved               the record of a child's saved state
//! handover            the record of a handover that is too large for the log
//! ending              the one rule for when saved state and schedules end
//! declaration         the record of a builder's singleton, and its rename
//! shards              the record of a set of shards, and its resize
//! records             what these records have in common
//! era                 the time between two losses of a directory
//! fences              fencing tokens that keep rising through such losses
//! kept                what the arbiter keeps of a directory, and its restore
//! cluster_copy        the arbiter's copy of all directories and of the configuration
//! planner             which children move, and where to
//! pace                when these moves begin
//! tree                children that own children, and the orders that end and restart them together
//! conflict            a name with a holder on each of two sides of the cluster, and which holder keeps it
//! needs               the labels and the zone that a child asks of its node
//! placement           selection of a node for a child
//! placement_registry  placements that a node offers: the built-in ones and the user's own
//! request             requests to a directory, and its replies
//! queue               order in which one node's messages reach the actor under a name
//! ```
//!
//! ```text
//!  start_child ─▶ Directory: ChildAdded ─held by W─▶ select a node ─▶ Assigned{node, number} ─held by W─▶ Start{number}
//!                              Running ◀─ Started{number} ◀─────────── the node starts it, once for each number ◀──┘
//!        node gone, child ended  │
//!                                ▼
//!                             Waiting ─▶ next number, only after the previous instance has surely ended
//! ```
//!
//! The directory is the only authority. A write quorum (W) of its replicas holds a claim *before* anything runs under
//! it. A crash between two steps therefore leaves no orphan and starts no second instance.

pub mod arbiter;
pub mod children;
pub mod queue;
pub mod registry;

use crate::cluster::configuration::settings::mode_of_names;
use crate::cluster::placement::snapshot::{GroupSpec, Mode};
use crate::ids::{GroupId, PartitionId};
use crate::partitioner::Partitioner;

// The tests of earlier versions, which `.ci/released` runs, use these paths.
#[doc(hidden)]
pub use self::{children::ending, children::schedules, children::shards, registry::claim};
pub use children::specification::Specification;
pub use registry::claim::{ActorAddress, Child, ChildStatus, Claim, FencingToken, Owner, Reason};
pub use registry::directory::Directory;
pub use registry::meta::Meta;

pub use crate::cluster::placement::directory_replicas::DIRECTORY_REPLICAS;
pub use crate::compat::arguments::Arguments;
pub use crate::ids::name::{self, Name, NameLenError};

/// Number of partitions for names, the same in every cluster. Each partition has a directory of its own. Each one also
/// costs every cluster idle heartbeats, and a promotion when its primary fails. 16 partitions are enough to keep the
/// nodes that hold them busy.
pub const DIRECTORIES: u32 = 16;

/// Specification of the group of partitions for names, which all nodes derive from the cluster's mode. A majority of
/// replicas holds each acknowledged name, and holds it on disk if the cluster's mode requires that of other data.
pub fn group_spec(mode: Mode) -> GroupSpec {
    GroupSpec {
        partitions: DIRECTORIES,
        replication: DIRECTORY_REPLICAS,
        strategy: "balanced".to_owned(),
        mode: mode_of_names(mode),
        partitioner: Partitioner::Hash,
        replicated: true,
    }
}

/// The ids of all directories.
pub fn directories() -> impl Iterator<Item = PartitionId> {
    (0..DIRECTORIES).map(|index| PartitionId { group: GroupId::Names, index })
}

/// The directory that a name belongs to. It depends only on the name's hash, which is the same on every platform and
/// never changes.
pub fn directory_of(name: &Name) -> PartitionId {
    directory_of_bytes(name.as_bytes())
}

/// Same as [`directory_of`], for a name's bytes.
#[inline]
pub fn directory_of_bytes(name: &[u8]) -> PartitionId {
    // This fails only for zero partitions.
    let index = Partitioner::Hash.partition_of(name, DIRECTORIES).unwrap_or_default();
    PartitionId { group: GroupId::Names, index }
}
