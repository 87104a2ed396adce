//! Supervision trees: children that are parents of other children. Each child of a tree has a [`Record`] in its own
//! directory.
//!
//! ```text
//!  Active ─ it failed ─▶ Failed ─ all siblings have ended ─▶ Held ─ no sibling is Failed ─▶ Active
//!     ├──── a sibling is Failed ──────────────────────────────▲
//!     ├──── a child is Escalated ─▶ Failing ─ ended ─▶ as after a crash
//!     └──── lost for good ─▶ GivenUp or Escalated, without a claim
//! ```
//!
//! A record is metadata under a reserved key, so replicas of every version keep it. It changes in one log entry with
//! its claim. A parent and its children are in different directories, so the [`Forest`] compares their records.

mod forest;

use std::fmt::Write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::forest::{ClaimStage, Forest, ForestEntry, NoteEntry, Plan};
use crate::encoding;
use crate::ids::PartitionId;
use crate::names::children::ending::Cause;
use crate::names::registry::claim::Blameless;
use crate::names::{FencingToken, Name, directory_of, directory_of_bytes};
use crate::reserved::MetaKey;
use crate::wire::stable_hash;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Tree.name();

/// Maximum number of ancestors that a child can have.
pub const DEPTH_MAX: u32 = 16;

/// The place of a child in a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Name of the child.
    pub name: Name,
    /// Random number by which its children tell it from other holders of the name. It outlasts restarts and moves.
    pub id: u64,
    /// The link to its parent. `None` for a root.
    pub link: Option<Link>,
    /// Its part in a restart.
    pub phase: Phase,
}

/// The link from a child to its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Name of the owner.
    pub owner: Name,
    /// The parent's [`Record::id`]. `None` stands for the child that has the name when the current restore completes.
    pub owner_id: Option<u64>,
    /// Number of ancestors of the child.
    pub depth: u32,
    /// Effects of the child's failures.
    pub rules: Rules,
}

/// Effects of an owned child's failures on others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The owner fails if the child fails and is not restarted.
    pub escalates: bool,
    /// All siblings with this rule restart together.
    pub all_for_one: bool,
}

/// A child's part in a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It runs and restarts like any child.
    Active,
    /// It has failed, and waits until its siblings have stopped.
    Failed,
    /// It is stopped for a restart with its siblings, and waits until all of them have stopped.
    Held,
    /// It is stopping with this failure of one of its children.
    Failing(String),
    /// It has failed permanently. An operator can start it again while its parent exists.
    #[serde(rename = "GivenUp")]
    PermanentlyFailed,
    /// It has exited permanently, and its parent is to fail with this text.
    Escalated(String),
}

/// A conditional change of a child in a tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TreeCommand {
    /// Name of the child.
    pub name: Name,
    /// Version of the child's record or note, or for [`Action::Enrol`] the fencing token of its claim. If that has
    /// changed, the command has no effect.
    pub version: FencingToken,
    /// The change.
    pub action: Action,
}

/// The content of an [`TreeCommand`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Action {
    /// Makes a child without a record a root with this id.
    Enrol(u64),
    /// Sets [`Link::owner_id`].
    Bind(Option<u64>),
    /// Terminates the child, or removes the records that it has left.
    End,
    /// Stops the instance, and delays the next one.
    Hold,
    /// Allows the next instance.
    Resume,
    /// Stops the running instance with this failure, and with it all its children.
    Fail(String),
    /// As `Fail`, but the children keep their state.
    FailKeepingState(String),
    /// As `End`, with the cause that decides about the child's state.
    Stop(Cause),
    /// Removes a note that no child needs any more.
    Forget,
}

impl Record {
    /// Creates the record of an active child.
    pub const fn new(name: Name, id: u64, link: Option<Link>) -> Self {
        Self { name, id, link, phase: Phase::Active }
    }

    /// Encodes the record as a value of metadata.
    pub fn encode(&self) -> Bytes {
        encoding::encode(self).expect("plain data").into()
    }

    /// Reads an entry of the metadata, if it is such a record.
    pub fn decode(key: &Name, value: &[u8]) -> Option<Self> {
        is_key(key).then(|| encoding::decode(value).ok())?
    }

    /// Effects of the child's failures. Those of a root have none.
    pub fn rules(&self) -> Rules {
        self.link.as_ref().map(|link| link.rules).unwrap_or_default()
    }
}

impl Link {
    /// Returns whether both links can lead to the same owner, with the same rules.
    pub fn matches(&self, other: &Self) -> bool {
        let ids_match = self.owner_id.zip(other.owner_id).is_none_or(|(one, other)| one == other);
        self.owner == other.owner && self.rules == other.rules && ids_match
    }
}

impl Phase {
    /// True if the next instance has to wait.
    pub const fn delays_start(&self) -> bool {
        matches!(self, Self::Failed | Self::Held)
    }

    /// True if the record has outlived its claim.
    pub const fn has_ended(&self) -> bool {
        matches!(self, Self::PermanentlyFailed | Self::Escalated(_))
    }

    /// The failure with which a stopping instance exits. `None` if it moves or was terminated.
    pub fn into_failure(self) -> Option<String> {
        match self {
            Self::Held => Some(Blameless::SiblingFailed.to_string()),
            Self::Failing(reason) => Some(reason),
            Self::Active | Self::Failed | Self::PermanentlyFailed | Self::Escalated(_) => None,
        }
    }
}

/// Returns the key of a child's record, which belongs to the child's own directory.
pub fn key_of(child: &Name) -> Name {
    key_in(directory_of(child), format!("{KEY_PREFIX}{:016x}/", stable_hash(child.as_bytes())))
}

/// Returns the first key of a directory that consists of a short text and a number.
pub fn key_in(directory: PartitionId, mut text: String) -> Name {
    let len = text.len();
    for nth in 0..u32::MAX {
        text.truncate(len);
        write!(text, "{nth}").expect("a string accepts all text");
        if directory_of_bytes(text.as_bytes()) == directory {
            break;
        }
    }
    Name::new(text).expect("a short text")
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}
