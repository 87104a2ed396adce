//! Names and supervised children: which actor has a name, and how the name survives the failure of its node.
//!
//! | Module | Decides |
//! |---|---|
//! | [`registry`] | who has each name. The state of one name directory, and the requests that change it |
//! | [`children`] | when and where a supervised child starts, restarts, moves and stops |
//! | [`queue`] | the order in which one node's messages reach the actor under a name |
//! | [`arbiter`] | what the arbiter stores of the directories, so that children outlive all nodes |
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

pub use children::specification::Specification;
pub use registry::claim::{ActorAddress, Child, ChildStatus, Claim, FencingToken, Owner, Reason};
pub use registry::directory::Directory;
pub use registry::meta::Meta;

pub use self::children::arguments::Arguments;
pub use crate::cluster::placement::directory_replicas::DIRECTORY_REPLICAS;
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
