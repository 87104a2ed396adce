//! Names for the actors that run users' code, and for what they do.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::entities::WORKER_KIND;
use crate::ids::name::Name;
use crate::ids::name::Shown;
use crate::ids::{Kind, PartitionId};
use crate::partitions::request::MessageId;

/// The role in which the runtime runs a piece of your application's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// The worker of a partition.
    Worker,
    /// A child: a supervised actor, which the cluster places and restarts.
    Child,
    /// A singleton.
    Singleton,
    /// An entity.
    Entity,
    /// An actor that the application has started itself.
    Hosted,
    /// A function that the application has passed to its node.
    Callback,
}

impl Role {
    /// The role's name, as used in both text and machine-readable output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Child => "child",
            Self::Singleton => "singleton",
            Self::Entity => "entity",
            Self::Hosted => "hosted",
            Self::Callback => "callback",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// An actor, as log, health and metrics name it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ActorName {
    /// Its role.
    pub role: Role,
    /// Its kind.
    pub kind: String,
    /// A worker's partition, a child's name or an entity's key. Empty for the whole kind.
    pub name: String,
}

impl ActorName {
    /// Names any actor.
    pub fn new(role: Role, kind: impl Into<String>, name: impl Into<String>) -> Self {
        Self { role, kind: kind.into(), name: name.into() }
    }

    /// Names a partition's worker.
    pub fn worker(kind: &Kind, partition: PartitionId) -> Self {
        Self::new(Role::Worker, kind.to_string(), partition.to_string())
    }

    /// Names a child.
    pub fn child(kind: &Kind, name: &Name) -> Self {
        Self::new(Role::Child, kind.to_string(), name.to_string())
    }

    /// Names a singleton.
    pub fn singleton(kind: &Kind, name: &Name) -> Self {
        Self::new(Role::Singleton, kind.to_string(), name.to_string())
    }

    /// Names the entity with the id `kind/key`.
    pub fn entity(id: &str) -> Self {
        let (kind, key) = id.split_once('/').unwrap_or((id, ""));
        Self::new(Role::Entity, kind, key)
    }

    /// Names the worker that runs the entities of a partition.
    pub fn entities(partition: PartitionId) -> Self {
        Self::new(Role::Worker, WORKER_KIND, partition.to_string())
    }

    /// The id of the entity that this names.
    pub fn entity_id(&self) -> String {
        format!("{}/{}", self.kind, self.name)
    }

    /// Returns whether this is a worker of the runtime itself, such as a directory of names.
    pub fn is_built_in(&self) -> bool {
        self.role == Role::Worker && (self.kind.starts_with("tumen.") || self.name.starts_with("names-"))
    }
}

impl fmt::Display for ActorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, kind, name } = self;
        // Each permanent child has the role of a singleton, so only the word "child" is correct for all of them.
        let role = if *role == Role::Singleton { Role::Child } else { *role };

        match role {
            Role::Hosted if name.is_empty() => write!(f, "hosted actor {kind}"),
            Role::Hosted => write!(f, "hosted actor {name} (kind {kind})"),
            _ if name.is_empty() => write!(f, "{role} {kind}"),
            Role::Worker => write!(f, "worker {kind} of {name}"),
            // A client chooses the key, and must not be able to inject a line into the log.
            Role::Entity => write!(f, "entity {kind}/{}", Shown(name.as_bytes())),
            Role::Child | Role::Singleton | Role::Callback => write!(f, "{role} {name} (kind {kind})"),
        }
    }
}

/// A handler or hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerKind {
    /// The handler of this type of message.
    Message(MessageId),
    /// The handler of a timer or reminder.
    Timer,
    /// The hooks of a start or activation.
    Start,
    /// The hook before a planned move.
    HandOver,
    /// The hook of a stop or deactivation.
    Stop,
    /// Any other code of the application.
    Other,
}

impl HandlerKind {
    /// Returns whether the handler is part of a stop, and so has the stop's time limit.
    pub const fn is_stop_hook(self) -> bool {
        matches!(self, Self::HandOver | Self::Stop)
    }

    /// Packs the value into one word. Message ids are hashes, so the lowest numbers are unused in practice.
    #[inline]
    pub const fn to_bits(self) -> u64 {
        match self {
            Self::Other => 0,
            Self::Timer => 1,
            Self::Start => 2,
            Self::HandOver => 3,
            Self::Stop => 4,
            Self::Message(id) => id.0,
        }
    }

    /// Reverses [`Self::to_bits`].
    pub const fn from_bits(bits: u64) -> Self {
        match bits {
            0 => Self::Other,
            1 => Self::Timer,
            2 => Self::Start,
            3 => Self::HandOver,
            4 => Self::Stop,
            id => Self::Message(MessageId(id)),
        }
    }
}
