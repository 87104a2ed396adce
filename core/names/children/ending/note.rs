//! The causes for which a child is gone, and the [records](crate::names::children::records), called *notes*, that
//! remember the cause.

use serde::{Deserialize, Serialize};

use super::{child_in, has_state};
use crate::ids::Kind;
use crate::names::children::records;
use crate::names::registry::directory::Change;
use crate::names::{Directory, Name};
use crate::reserved::MetaKey;
use crate::{UnixMillis, encoding};

/// The reason why a child is gone. It decides whether its saved state and schedules are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The user's code or an operator has terminated, dismissed or purged it.
    Terminated,
    /// Its specification requires no restart, or its `start` has declined.
    Finished,
    /// Its owner starts over, after the failure of a child with `escalate()`.
    Escalated,
    /// The user's code has given its name to another kind, or to a renamed singleton.
    Replaced,
    /// It continues under its new name.
    Inherited,
    /// It has failed, and is not restarted.
    #[serde(rename = "GivenUp")]
    PermanentlyFailed,
    /// Its first start has failed.
    StartFailed,
    /// Its set was paused or shrunk, or waits for an upgrade.
    ShardRemoved,
    /// It has left its previous name, and the new name doesn't have its state yet.
    Renamed,
    /// Its parent has failed, is suspended or missing, or starts it anew.
    Suspended,
    /// It runs on demand, and has stopped itself.
    Idle,
}

impl Cause {
    /// Returns whether the state is kept, which it is unless a user has requested its deletion.
    pub const fn keeps(self) -> bool {
        match self {
            Self::Terminated | Self::Finished | Self::Escalated | Self::Replaced | Self::Inherited => false,
            Self::PermanentlyFailed
            | Self::StartFailed
            | Self::ShardRemoved
            | Self::Renamed
            | Self::Suspended
            | Self::Idle => true,
        }
    }

    /// Returns whether health names the deleted state, because its user may not expect the deletion.
    pub const fn is_reported(self) -> bool {
        matches!(self, Self::Escalated | Self::Replaced)
    }

    /// Its name for programs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Terminated => "terminated",
            Self::Finished => "finished",
            Self::Escalated => "escalated",
            Self::Replaced => "replaced",
            Self::Inherited => "inherited",
            Self::PermanentlyFailed => "given_up",
            Self::StartFailed => "start_failed",
            Self::ShardRemoved => "shard_removed",
            Self::Renamed => "renamed",
            Self::Suspended => "suspended",
            Self::Idle => "idle",
        }
    }
}

/// A list of notes. Each has at most one for a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Register {
    /// Children whose state is kept, or that are stopping. For any other child a note is outdated, and has no effect.
    Suspended,
    /// Parents whose exit has not reached all their children yet. Until then that name starts no children.
    Ended,
    /// Deleted states that health names until an operator dismisses them.
    Dropped,
}

impl Register {
    /// Prefix of the notes' keys. Every version leaves those of trees out of its backups, and includes the other.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Suspended => MetaKey::Suspended.name(),
            Self::Ended => MetaKey::TreeEnded.name(),
            Self::Dropped => MetaKey::TreeDropped.name(),
        }
    }

    /// Returns the register that a key of the metadata belongs to.
    pub fn of(key: &Name) -> Option<Self> {
        let all = [Self::Suspended, Self::Ended, Self::Dropped];
        all.into_iter().find(|register| key.as_bytes().starts_with(register.prefix().as_bytes()))
    }

    /// Returns the key of a child's note.
    pub fn key_of(self, child: &Name) -> Name {
        records::key_of(self.prefix(), child)
    }

    pub(super) fn removal(self, directory: &Directory, child: &Name) -> Vec<Change> {
        records::removals(directory, child, &[self.prefix()])
    }
}

/// The record of one child's exit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Name of the child.
    pub child: Name,
    /// Its kind, unless an older version has freed its name.
    pub kind: Option<Kind>,
    /// Name of its last parent.
    pub owner: Option<Name>,
    /// The reason for its exit.
    pub cause: Cause,
    /// True if it had saved state or schedules.
    pub has_state: bool,
    /// True if its specification keeps those through an escalation.
    pub outlasts_escalation: bool,
    /// Time at which it exited. `None` if an older version has logged the exit, or the child was lost with all nodes.
    #[serde(default)]
    pub ended_at: Option<UnixMillis>,
}

impl Note {
    /// Reads an entry of the metadata, if it is a note.
    pub fn decode(key: &Name, value: &[u8]) -> Option<(Register, Self)> {
        Some((Register::of(key)?, encoding::decode(value).ok()?))
    }

    /// Adds the time to a change that stores a note about a kept state. `None`: it is another change, or has a time.
    pub fn dated(change: &Change, now: impl FnOnce() -> UnixMillis) -> Option<Change> {
        let Change::MetaPut { key, value } = change else { return None };
        let (register, note) = Self::decode(key, value)?;
        let lacks_time = register == Register::Suspended && note.ended_at.is_none();
        lacks_time.then(|| records::put(key.clone(), &Self { ended_at: Some(now()), ..note }))
    }

    /// Describes a child by its claim, or else by its last note.
    pub(crate) fn of(directory: &Directory, name: &Name, cause: Cause) -> Self {
        let spec = child_in(directory, name).map(|child| &child.spec);
        let previous = if spec.is_none() { Self::suspended(directory, name) } else { None };
        let mut note = previous.unwrap_or_else(|| Self {
            child: name.clone(),
            kind: spec.map(|spec| spec.kind.clone()),
            owner: directory.tree_record(name).and_then(|record| Some(record.link?.owner)),
            cause,
            has_state: false,
            outlasts_escalation: spec.is_some_and(|spec| spec.keeps_state),
            ended_at: None,
        });

        note.has_state = has_state(directory, name);
        note.cause = if note.outlasts(cause) { Cause::Suspended } else { cause };
        note
    }

    pub(in crate::names::children) fn suspended(directory: &Directory, child: &Name) -> Option<Self> {
        // Most directories have no notes, and the search for a key takes some time.
        if !directory.has_meta_under(Register::Suspended.prefix()) {
            return None;
        }
        records::decode(directory.meta(&Register::Suspended.key_of(child)))
    }

    /// Returns whether the child's own specification keeps its state from this cause.
    pub(crate) fn outlasts(&self, cause: Cause) -> bool {
        self.outlasts_escalation && cause == Cause::Escalated
    }

    pub(crate) fn put(&self, register: Register) -> Change {
        records::put(register.key_of(&self.child), self)
    }
}
