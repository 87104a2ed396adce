//! The identity of a handler or hook, which stays the same when another node runs it again.

use twox_hash::XxHash3_64;

use crate::supervision::{ActorName, HandlerKind, Role};

/// One handler or hook of one actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work<'a> {
    /// The [`fingerprint`] of the message, or of a reminder's name. Zero for other work.
    pub content: u64,
    /// What the actor does.
    pub activity: HandlerKind,
    /// The actor's role.
    pub role: Role,
    /// Its kind.
    pub kind: &'a str,
    /// Its name, key or partition.
    pub name: &'a str,
}

/// A [`Work`] that owns its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedWork {
    /// The actor.
    pub actor: ActorName,
    /// What it does.
    pub activity: HandlerKind,
    /// See [`Work::content`].
    pub content: u64,
}

/// Tells a message from others of its type.
#[inline]
pub fn fingerprint(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

impl<'a> Work<'a> {
    /// The work of an actor.
    #[inline]
    pub fn of(actor: &'a ActorName, activity: HandlerKind, content: u64) -> Self {
        Self { content, activity, role: actor.role, kind: &actor.kind, name: &actor.name }
    }

    /// The work of the entity with this id.
    pub fn of_entity(id: &'a str, activity: HandlerKind, content: u64) -> Self {
        let (kind, name) = id.split_once('/').unwrap_or((id, ""));
        Self { content, activity, role: Role::Entity, kind, name }
    }

    /// Returns whether both run the same function of the application.
    pub fn has_code_of(&self, other: &Work<'_>) -> bool {
        self.activity == other.activity && self.role == other.role && self.kind == other.kind
    }
}

impl OwnedWork {
    /// Borrows it.
    pub fn as_work(&self) -> Work<'_> {
        Work::of(&self.actor, self.activity, self.content)
    }
}
