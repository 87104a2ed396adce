//! Identifiers as newtypes, so that the compiler rejects an epoch in place of a version.

pub mod name;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::encoding::Encoding;
use crate::wire::stable_hash;

/// Reason why a name was rejected. Nothing changed; choose another name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("a {what} must not be empty")]
    Empty {
        /// Kind of name, for example `node name`.
        what: &'static str,
    },
    /// The name is too long.
    #[error("a {what} has at most {max} bytes, this one has {len}")]
    TooLong {
        /// Kind of name, for example `node name`.
        what: &'static str,
        /// Maximum length in bytes.
        max: usize,
        /// Actual length in bytes.
        len: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("a {what} consists of letters, digits, '.', '_', '-', '@' and ':', not {found:?}")]
    Character {
        /// Kind of name, for example `node name`.
        what: &'static str,
        /// The first character that is not allowed.
        found: char,
    },
}

/// Maximum length of the names of nodes, worker kinds, placements and clusters, in bytes.
pub const NAME_LEN_MAX: usize = 128;

fn check_name(what: &'static str, name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { what });
    }
    if name.len() > NAME_LEN_MAX {
        return Err(NameError::TooLong { what, max: NAME_LEN_MAX, len: name.len() });
    }
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-' | b'@' | b':');
    // The byte search finds the first byte of the character, because every byte of a non-ASCII character is rejected.
    match name.bytes().position(|byte| !allowed(byte)).and_then(|at| name[at..].chars().next()) {
        Some(found) => Err(NameError::Character { what, found }),
        None => Ok(()),
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $type:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $type(Arc<str>);

        impl $type {
            /// Validates and creates the name. A name has 1 to [`NAME_LEN_MAX`] bytes, and consists of
            /// letters, digits and `._-@:`.
            pub fn new(name: &str) -> Result<Self, NameError> {
                check_name($what, name)?;
                Ok(Self(name.into()))
            }

            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $type {
            type Err = NameError;
            fn from_str(name: &str) -> Result<Self, NameError> {
                Self::new(name)
            }
        }

        crate::text::impl_text_traits!($type, $what);
    };
}

name! {
    /// The name of a node, which stays the same across restarts. Names are ordered by their bytes, so
    /// `node-10 < node-2`.
    NodeName, "node name"
}

name! {
    /// An actor type. The kind selects which worker of a partition receives a message.
    Kind, "worker kind"
}

name! {
    /// Name of a user's placement, by which the specification of a child refers to it.
    PlacementName, "placement"
}

name! {
    /// Name of a cluster, configured on all its nodes.
    ClusterName, "cluster name"
}

macro_rules! number {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $type(pub u64);

        impl $type {
            /// The initial value, which precedes the first real value.
            pub const ZERO: Self = Self(0);

            /// The next value.
            ///
            /// # Panics
            /// The counter has reached the maximum of 64 bits. At a billion increments a second that takes 500 years.
            #[must_use]
            pub const fn next(self) -> Self {
                match self.0.checked_add(1) {
                    Some(next) => Self(next),
                    None => panic!("a 64-bit counter is used up"),
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// The id of one run of a node's process, often called an incarnation. Each start creates a new id. Later
    /// boots have larger ids, as long as the clock does not go backwards.
    Boot
}
number! {
    /// The version of a committed snapshot (partition assignment). It increases by one with each snapshot,
    /// and is never reset.
    Version
}
number! {
    /// The epoch of a partition. It increases by one each time the partition's primary changes. Zero means
    /// that the partition has never had a primary.
    Epoch
}
number! {
    /// Revision of a partition's replica set. It rises by one with each change within an epoch, and starts again at
    /// zero with the next epoch.
    Revision
}
number! {
    /// The generation of a cluster. It increases only if an operator forces the cluster to continue after a
    /// majority of its voters is permanently lost.
    Generation
}
number! {
    /// Raft term. Each term has at most one elected leader.
    Term
}
number! {
    /// The version of the cluster-wide configuration. It increases by one with each change, and is never
    /// reset.
    ConfigVersion
}
number! {
    /// Store id: identifies the stored bytes of a Raft node or of a replica. It is new whenever those bytes may have
    /// been lost.
    StoreId
}

/// The random id that a cluster gets when it is bootstrapped. The id distinguishes two clusters with the same
/// name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One run of one node's process. Sessions, leases, partition releases and the role of primary belong to a
/// boot, so they don't survive a restart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeBoot {
    /// The node's name.
    pub node: NodeName,
    /// The id of this run of the node's process.
    pub boot: Boot,
}

impl NodeBoot {
    /// Combines a node's name and a boot.
    pub const fn new(node: NodeName, boot: Boot) -> Self {
        Self { node, boot }
    }
}

impl fmt::Display for NodeBoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}", self.node, self.boot.0)
    }
}

/// A group of partitions, which has its own number of partitions, replication factor, mode and partitioner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupId {
    /// The user partitions, which run your workers and entities.
    #[default]
    Users,
    /// tumen's own partitions: the name directories, which record names, children and singletons.
    Names,
}

impl GroupId {
    /// Prefix of the text form of a partition's id.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Users => "partition-",
            Self::Names => "names-",
        }
    }
}

/// One partition of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId {
    /// The group to which the partition belongs.
    pub group: GroupId,
    /// Index in the group, from 0.
    pub index: u32,
}

impl PartitionId {
    /// The user partition with this index.
    pub const fn user(index: u32) -> Self {
        Self { group: GroupId::Users, index }
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.group.prefix(), self.index)
    }
}

/// The text is not a partition id such as `partition-7`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a partition id: expected \"partition-N\"")]
pub struct ParsePartitionIdError(String);

impl FromStr for PartitionId {
    type Err = ParsePartitionIdError;

    /// Parses exactly the output of `Display`: no sign, no leading zero.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [GroupId::Users, GroupId::Names]
            .into_iter()
            .find_map(|group| {
                let index: u32 = text.strip_prefix(group.prefix())?.parse().ok()?;
                Some(Self { group, index }).filter(|id| id.to_string() == text)
            })
            .ok_or_else(|| ParsePartitionIdError(text.to_owned()))
    }
}

/// A failure domain: a rack, a hall, a cloud's zone. Replicas of one partition are kept in different zones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Zone(pub Arc<str>);

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A position in a partition's log: the epoch of the primary that wrote the entry, and the entry's sequence
/// number.
///
/// Positions are ordered by epoch first. If two entries have the same sequence number, the entry from the
/// newer epoch has replaced the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// Epoch of the primary that wrote the entry.
    pub epoch: Epoch,
    /// The entry's sequence number, starting at 1. Zero is the position before the first entry.
    pub sequence: u64,
}

impl LogPosition {
    /// Position before the first entry.
    pub const ZERO: Self = Self { epoch: Epoch::ZERO, sequence: 0 };

    /// Position with this epoch and sequence number.
    pub const fn new(epoch: Epoch, sequence: u64) -> Self {
        Self { epoch, sequence }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.sequence)
    }
}

/// Index of a worker's kind in a list of replicated kinds: the cluster's in a log entry, otherwise the program's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KindIndex(pub u16);

/// Identity of a kind in a log entry. [`KindIdTable`](crate::cluster::deploys::kinds::KindIdTable) translates it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KindId {
    /// A kind with which the cluster began, or the entities.
    Index(KindIndex),
    /// A kind that was added later.
    Name(Kind),
}

impl From<KindIndex> for KindId {
    fn from(index: KindIndex) -> Self {
        Self::Index(index)
    }
}

/// Constant that distinguishes the two ids of a message. Its value is arbitrary, but must never change.
const NAMED: u64 = 0x6e61_6d65_645f_6964;

/// Id of a message type on the wire: XXH3-64 of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MessageId(pub u64);

impl MessageId {
    /// Id of the message type with this name.
    #[inline]
    pub fn of(name: &str) -> Self {
        Self(stable_hash(name.as_bytes()))
    }

    /// Id of the same message type, and its reply, in the given encoding.
    #[must_use]
    pub const fn in_encoding(self, encoding: Encoding) -> Self {
        match encoding {
            Encoding::Positional => self,
            Encoding::Named => Self(self.0 ^ NAMED),
        }
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_and_ordered_by_bytes() {
        assert!(NodeName::new("").is_err());
        assert!(NodeName::new("a b").is_err());
        assert!(NodeName::new(&"x".repeat(NAME_LEN_MAX + 1)).is_err());
        assert!(NodeName::new("node-10").unwrap() < NodeName::new("node-2").unwrap());
    }

    #[test]
    fn partition_ids_read_back_exactly_what_they_print() {
        for id in [
            PartitionId::user(0),
            PartitionId::user(u32::MAX),
            PartitionId { group: GroupId::Names, index: 3 },
        ] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for bad in [
            "",
            "partition-",
            "partition-01",
            "partition-+1",
            "partition--1",
            "part-1",
            "partition-4294967296",
        ] {
            assert!(bad.parse::<PartitionId>().is_err(), "{bad}");
        }
    }
}
