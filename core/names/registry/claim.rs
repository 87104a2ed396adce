//! The entry under a name: its holder, or a supervised child.
//!
//! ```text
//!  Name:   held by one actor until the actor ends, or its node is removed
//!  Child:  Waiting ─ Assigned ─▶ Starting ─ Started ─▶ Running ─ ended, or node removed ─▶ Waiting, or name free
//!                                   └──────── Stopping ◀──┘  the child is to end, or to move
//! ```

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{Kind, NodeBoot};
use crate::names::children::specification::Specification;
use crate::time::UnixMillis;

/// A number that increases with each new holder of a name, and with each new primary of a partition. An
/// external system can use it to reject writes from a stale instance, which carry a lower token.
///
/// The token fits into a signed 64-bit integer. Name directories also use this type to number their entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FencingToken(pub u64);

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The address of an actor in one boot (one run of a node's process). Actors in a later boot of the same node
/// count as different holders of a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ActorAddress {
    /// The node and its boot.
    pub node: NodeBoot,
    /// The actor's number within that boot. Numbers are never reused.
    pub actor: u64,
}

impl fmt::Display for ActorAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.actor)
    }
}

/// The lifecycle state of a child (a supervised actor).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChildStatus {
    /// No node is running the child, and no node has been told to start it.
    Waiting,
    /// A node has been told to start the child. The result is not known yet.
    Starting {
        /// The node that must start the child.
        node: NodeBoot,
    },
    /// The child is running.
    Running {
        /// The running actor.
        holder: ActorAddress,
    },
    /// A node has been told to stop the child. That node may never have started the child.
    Stopping {
        /// The node that must stop the child.
        node: NodeBoot,
        /// True if the child will then run on another node. Otherwise its name becomes free.
        moves: bool,
    },
}

impl ChildStatus {
    /// The address of the child's actor, if the child is running.
    pub const fn holder(&self) -> Option<&ActorAddress> {
        match self {
            Self::Running { holder } => Some(holder),
            Self::Waiting | Self::Starting { .. } | Self::Stopping { .. } => None,
        }
    }

    /// The node that may be running the child.
    pub const fn node(&self) -> Option<&NodeBoot> {
        match self {
            Self::Waiting => None,
            Self::Starting { node } | Self::Stopping { node, .. } => Some(node),
            Self::Running { holder } => Some(&holder.node),
        }
    }
}

/// A supervised child.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Child {
    /// Specification of the child.
    pub spec: Arc<Specification>,
    /// Current stage.
    pub status: ChildStatus,
    /// Number of starts after the first one.
    pub restarts: u32,
    /// State that the previous instance handed over at a planned move. It is cleared when an instance that started with
    /// it exits.
    #[serde(rename = "handed")]
    pub handover_state: Bytes,
}

/// The holder of a name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Owner {
    /// An actor that registered itself.
    Actor(ActorAddress),
    /// A child that the cluster keeps running. Boxed, because most claims are plain ones and would otherwise take as
    /// much memory.
    Child(Box<Child>),
}

/// The entry under one name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// Number of the claim. For a child, the number of its latest start.
    pub number: FencingToken,
    /// Value that the holder publishes with its name.
    pub value: Bytes,
    /// The holder.
    pub owner: Owner,
    /// Time since which the holder has the name, by the directory's clock, accurate to about 0.1 s. For a running
    /// child, the time at which this instance started. Zero in a cluster with the `majority` consistency policy, whose
    /// directories record no time, and in a read table.
    pub since: UnixMillis,
}

impl Claim {
    /// The actor that runs under the name, if there is one.
    pub const fn holder(&self) -> Option<&ActorAddress> {
        match &self.owner {
            Owner::Actor(holder) => Some(holder),
            Owner::Child(child) => child.status.holder(),
        }
    }

    /// The node on which an actor may run under the name.
    pub const fn node(&self) -> Option<&NodeBoot> {
        match &self.owner {
            Owner::Actor(holder) => Some(&holder.node),
            Owner::Child(child) => child.status.node(),
        }
    }

    /// Kind of the child, if the claim is one.
    pub fn kind(&self) -> Option<&Kind> {
        self.child().map(|child| &child.spec.kind)
    }

    /// The child, if the claim is one.
    pub const fn child(&self) -> Option<&Child> {
        match &self.owner {
            Owner::Child(child) => Some(child),
            Owner::Actor(_) => None,
        }
    }
}

/// An exit for which the actor is not at fault. It converts to a [`Reason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blameless {
    /// An operator restarted the instance.
    Restarted,
    /// The actor's node dropped it after losing its lease.
    LeaseLost,
    /// It restarts together with a sibling that failed.
    SiblingFailed,
    /// A monitor found the name free.
    NoHolder,
}

/// Reason why a name became free, or its holder changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The holder exited normally, or released the name.
    Normal,
    /// The holder crashed.
    Crashed(String),
    /// The holder's node is no longer a member.
    NodeDown,
    /// The child is moving to another node.
    Moved,
    /// The child could not be started.
    StartFailed(String),
    /// The child exceeded its restart limit.
    GivenUp(String),
    /// The child's factory decided that the child should not run.
    Ignored,
    /// The holder's node left the cluster in which the name was registered, and joined another cluster with
    /// the same name.
    Dropped,
    /// Two sides of the cluster merged after a network partition. Either the other side's holder kept the
    /// name, or both holders lost it.
    ///
    /// The value is the actor that now holds the name. It is `None` if the winner is a child that is not
    /// currently running, or if the conflict could not be resolved and the name is free.
    Conflict(Option<ActorAddress>),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("normal"),
            Self::Crashed(reason) if self.blameless().is_some() => f.write_str(reason),
            Self::Crashed(reason) => write!(f, "crashed: {reason}"),
            Self::NodeDown => f.write_str("node down"),
            Self::Moved => f.write_str("moved"),
            Self::StartFailed(reason) => write!(f, "not started: {reason}"),
            Self::GivenUp(reason) => write!(f, "given up: {reason}"),
            Self::Ignored => f.write_str("its factory decided that it should not run"),
            Self::Dropped => f.write_str("its cluster joined another one of the same name"),
            Self::Conflict(Some(holder)) => {
                write!(f, "conflict: held by {holder} on the other side of the cluster")
            }
            Self::Conflict(None) => f.write_str("conflict: the other side of the cluster has another holder"),
        }
    }
}
