//! Requests to a directory's primary, and its replies.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::NodeBoot;
use crate::names::arbiter::kept::{Part, Surplus};
use crate::names::children::declaration::Heir;
use crate::names::children::jobs::JobOrder;
use crate::names::children::saved::Saved;
use crate::names::children::shards;
use crate::names::children::specification::Specification;
use crate::names::children::tree::{Record, TreeCommand};
use crate::names::name::Name;
use crate::names::registry::claim::{ActorAddress, FencingToken, Reason};
use crate::names::registry::directory::Refused;
use crate::names::registry::era::Era;
use crate::supervision::Restart;
use crate::time::UnixMillis;

/// A claim from another side of the cluster: an actor that holds a name there, or a running child.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransferredClaim {
    /// The name.
    pub name: Name,
    /// The actor that holds the name, or runs the child.
    pub holder: ActorAddress,
    /// Value that the holder publishes.
    pub value: Bytes,
    /// Specification, if the holder is a child.
    pub spec: Option<Arc<Specification>>,
    /// Time since which it holds the name.
    pub since: UnixMillis,
}

/// A request to change a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// An actor claims a name. Idempotent.
    Claim {
        /// The name.
        name: Name,
        /// The actor.
        holder: ActorAddress,
        /// Value that the actor publishes.
        value: Bytes,
    },
    /// An actor releases its name, or has exited. No effect if it does not hold the name.
    Release {
        /// The name.
        name: Name,
        /// The actor.
        holder: ActorAddress,
        /// Reason of the release.
        reason: Reason,
    },
    /// A holder publishes another value.
    Update {
        /// The name.
        name: Name,
        /// The holder.
        holder: ActorAddress,
        /// The new value.
        value: Bytes,
    },
    /// A child is to run under a name. Idempotent with the same specification.
    Start {
        /// The name.
        name: Name,
        /// Specification of the child.
        spec: Arc<Specification>,
        /// Value that is published for the child.
        value: Bytes,
    },
    /// A child is to be terminated, and its name becomes free.
    Terminate {
        /// The name.
        name: Name,
    },
    /// A child is to move to another node.
    Move {
        /// The name.
        name: Name,
    },
    /// A node transfers a claim from another side of the cluster. Idempotent.
    TransferClaim(TransferredClaim),
    /// A node transfers metadata from another side of the cluster. The directory stores it only if the key has no value
    /// here.
    TransferMeta {
        /// The key.
        key: Name,
        /// The value.
        value: Bytes,
    },
    /// Sets cluster-wide metadata. Idempotent.
    PutMeta {
        /// The key, in a separate key space from names.
        key: Name,
        /// The value.
        value: Bytes,
    },
    /// Removes cluster-wide metadata.
    RemoveMeta {
        /// The key.
        key: Name,
    },
    /// As `Start`, for a child that nobody waits for: a failed first start is retried like any later one.
    KeepRunning {
        /// The name.
        name: Name,
        /// Specification of the child.
        spec: Arc<Specification>,
        /// Value that is published for the child.
        value: Bytes,
        /// The requesting node.
        from: NodeBoot,
    },
    /// A request for a child, whose claim is logged together with its record.
    InTree {
        /// The child's place in its tree.
        record: Box<Record>,
        /// `Start`, `KeepRunning` or `TransferClaim`.
        request: Box<Request>,
    },
    /// Changes a child of a tree. Idempotent.
    Tree(TreeCommand),
    /// The present instance of a child stores its schedules. Idempotent.
    PutSchedules {
        /// Name of the child.
        name: Name,
        /// Number of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// The record.
        value: Bytes,
    },
    /// The present instance of a child saves its state. This and all later requests are idempotent.
    Save {
        /// The record.
        saved: Saved,
        /// The instance.
        holder: ActorAddress,
    },
    /// A child restarts gracefully with another specification. A failover may lose the request.
    Respecify {
        /// The name.
        name: Name,
        /// The new specification.
        spec: Arc<Specification>,
        /// The requesting node.
        from: NodeBoot,
    },
    /// A builder declares the child with this name.
    Declare {
        /// The name.
        name: Name,
    },
    /// A singleton leaves its previous name.
    Retire {
        /// The previous name.
        name: Name,
        /// The new name.
        to: Name,
        /// True once the singleton exists under the new name.
        is_inherited: bool,
    },
    /// A singleton continues under a new name.
    Inherit(Box<Heir>),
    /// The instances from before a loss have stopped. The request is resent until the directory has recorded the era.
    Reopen {
        /// Key of that record.
        key: Name,
        /// The present era.
        era: Era,
        /// The nodes that have no instance of this directory.
        vacated: Vec<NodeBoot>,
    },
    /// One part of the arbiter's copy. Needs [`Mark::KeepsCopy`](crate::cluster::membership::start_marks::Mark::KeepsCopy).
    Restore(Box<Part>),
    /// Changes a set of shards.
    Shards {
        /// Name of the set.
        set: Name,
        /// The change.
        order: shards::SetCommand,
        /// The requesting node.
        from: NodeBoot,
    },
    /// Changes a job.
    Job {
        /// Name of the job.
        name: Name,
        /// The change.
        order: JobOrder,
    },
    /// Removes what the arbiter's copy doesn't have. Only the primary's own node sends it.
    Discard(Box<Surplus>),
}

/// How a request concerns the arbiter's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyEffect {
    /// Its caller doesn't rely on the copy.
    None,
    /// It changes the copy.
    Changes,
    /// It can only make the copy smaller.
    Deletes,
}

impl Request {
    /// Returns this request for a child with a record, if there is one.
    #[must_use]
    pub fn in_tree(self, record: Option<Box<Record>>) -> Self {
        match record {
            Some(record) => Self::InTree { record, request: Box::new(self) },
            None => self,
        }
    }

    /// Returns how the request concerns the arbiter's copy.
    pub fn copy_effect(&self) -> CopyEffect {
        match self {
            Self::InTree { request, .. } => request.copy_effect(),
            Self::Start { spec, .. } if spec.restart == Restart::Temporary => CopyEffect::None,
            Self::Terminate { .. }
            | Self::RemoveMeta { .. }
            | Self::Tree(_)
            | Self::Job { order: JobOrder::Remove, .. }
            | Self::Shards { order: shards::SetCommand::Purge | shards::SetCommand::Remove, .. } => {
                CopyEffect::Deletes
            }
            Self::Start { .. }
            | Self::KeepRunning { .. }
            | Self::PutMeta { .. }
            | Self::PutSchedules { .. }
            | Self::Save { .. }
            | Self::Declare { .. }
            | Self::Retire { .. }
            | Self::Inherit(_)
            | Self::Shards { .. }
            | Self::Job { .. } => CopyEffect::Changes,
            // These concern running instances, or are steps of a restore, for which the copy waits itself.
            Self::Claim { .. }
            | Self::Release { .. }
            | Self::Update { .. }
            | Self::Move { .. }
            | Self::Respecify { .. }
            | Self::TransferClaim(_)
            | Self::TransferMeta { .. }
            | Self::Reopen { .. }
            | Self::Restore(_)
            | Self::Discard(_) => CopyEffect::None,
        }
    }

    /// The name or key of the request, which determines the directory.
    pub const fn name(&self) -> &Name {
        match self {
            Self::InTree { record, .. } => &record.name,
            Self::Inherit(heir) => &heir.name,
            Self::Restore(part) => &part.key,
            Self::Discard(surplus) => &surplus.key,
            Self::Claim { name, .. }
            | Self::Save { saved: Saved { name, .. }, .. }
            | Self::Respecify { name, .. }
            | Self::Declare { name }
            | Self::Job { name, .. }
            | Self::Retire { name, .. }
            | Self::Reopen { key: name, .. }
            | Self::Shards { set: name, .. }
            | Self::Tree(TreeCommand { name, .. })
            | Self::Release { name, .. }
            | Self::Update { name, .. }
            | Self::Start { name, .. }
            | Self::KeepRunning { name, .. }
            | Self::PutSchedules { name, .. }
            | Self::Terminate { name }
            | Self::Move { name }
            | Self::TransferClaim(TransferredClaim { name, .. })
            | Self::TransferMeta { key: name, .. }
            | Self::PutMeta { key: name, .. }
            | Self::RemoveMeta { key: name } => name,
        }
    }
}

/// State of the name or key after the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryState {
    /// Number of its claim or value. `None`: nothing is there.
    pub number: Option<FencingToken>,
}

/// Reply of a directory.
pub type DirectoryReply = Result<EntryState, Refused>;
