//! Records the partitions that may be missing acknowledged writes, because they reopened from their disks after a
//! power failure, or lost their primary in the mode `async`.
//!
//! ```text
//!  a primary renews all members ───┬▶ tumen:power-cut/NODE ─ committed ─▶ the partition opens
//!  the leader replaces a primary ──┘     └ health names it, until an operator removes the key
//! ```
//!
//! Each node has a key of its own, because all primaries write at the same time. The value has one bit for each partition,
//! so that any number of them fits.

use std::collections::BTreeSet;

use crate::cluster::configuration::{Configuration, ConfigurationEntry, Json, Key};
use crate::ids::{GroupId, NodeName, PartitionId};
use crate::reserved::ConfigKey;

const PREFIX: &str = ConfigKey::PowerCut.name();
/// The groups, in the order of their bitmaps.
const GROUPS: [GroupId; 2] = [GroupId::Users, GroupId::Names];
/// Number of partitions for each hexadecimal digit.
const BITS: u32 = 4;

/// The records of all nodes.
pub fn records(configuration: &Configuration) -> impl Iterator<Item = (&Key, &ConfigurationEntry)> {
    configuration.under(PREFIX)
}

/// The partitions in all records.
pub fn affected(configuration: &Configuration) -> BTreeSet<PartitionId> {
    records(configuration).flat_map(|(_, entry)| parse(&entry.value)).collect()
}

/// The reserved key of a node's record.
pub fn key(node: &NodeName) -> Key {
    Key::new(&format!("{PREFIX}{node}")).expect("a name is shorter than a key")
}

/// The value of that key.
pub fn value(partitions: &BTreeSet<PartitionId>) -> Json {
    let bitmaps = GROUPS.map(|group| {
        let mut digits = Vec::new();
        for partition in partitions.iter().filter(|partition| partition.group == group) {
            let at = (partition.index / BITS) as usize;
            digits.resize(at + 1, 0);
            digits[at] |= 1 << (partition.index % BITS);
        }
        digits.into_iter().filter_map(|digit| char::from_digit(digit, 16)).collect::<String>()
    });
    Json::new(&format!("\"{}\"", bitmaps.join(":"))).expect("16 KiB of digits at most")
}

/// The partitions in one record.
pub fn parse(value: &Json) -> BTreeSet<PartitionId> {
    let mut partitions = BTreeSet::new();
    for (group, bitmap) in GROUPS.into_iter().zip(value.as_str().trim_matches('"').split(':')) {
        for (at, digit) in (0..).zip(bitmap.chars().filter_map(|digit| digit.to_digit(16))) {
            let bits = (0..BITS).filter(|bit| digit & (1 << bit) != 0);
            partitions.extend(bits.map(|bit| PartitionId { group, index: at * BITS + bit }));
        }
    }
    partitions
}
