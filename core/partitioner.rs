//! Mapping of keys to partitions, by hash or by range.
//!
//! ```text
//!   hash    XXH3-64 of the key  ──▶  upper 64 bits of hash × P        "user:1001" → partition-3
//!   range   low ├────┼────┼────┼────┤ high   P consecutive ranges       "512"       → p-00500-00999
//! ```
//!
//! Both mappings never change: a key that changed its partition would lose its data. The hash is XXH3-64, whose
//! specification is frozen, with seed 0 and the same result for every byte order.
//!
//! `hash × P >> 64` gives each partition the same share of the 2⁶⁴ hashes, to within one. The remainder `hash % P`
//! would need a division.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::PartitionId;
use crate::wire::stable_hash;

/// Maximum number of partitions in a group.
pub const PARTITIONS_MAX: u32 = 65_536;

/// Minimum number of digits in the name of a range partition.
const DIGITS_MIN: usize = 5;

/// Maximum length of a bad key in an error message, in bytes.
const SHOWN_MAX: usize = 32;

/// How keys are mapped to partitions. The mapping cannot change after the partitions have been created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Partitioner {
    /// By the XXH3-64 hash of the key's bytes.
    #[default]
    Hash,
    /// By ranges of the integers `low..=high`, for example for a matchmaking queue.
    Range {
        /// The smallest key.
        low: u64,
        /// The largest key. It belongs to the last partition.
        high: u64,
    },
}

/// Reason why a key has no partition. Nothing changed; use another key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyError {
    /// The group is partitioned by ranges, and the key is not an integer in decimal digits.
    #[error("key {0:?} is not a whole number of at most 64 bits, which a range partitioner requires")]
    InvalidRank(String),
    /// The number is outside of all ranges.
    #[error("key {rank} is outside the range {low}..{high}")]
    OutOfRange {
        /// The number.
        rank: u64,
        /// The smallest key.
        low: u64,
        /// The largest key.
        high: u64,
    },
    /// The group has no partitions.
    #[error("the group has no partitions")]
    NoPartition,
}

/// No partition has this name. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no partition {name:?}: expected {first} to {last}")]
pub struct UnknownPartition {
    /// The requested name.
    pub name: String,
    /// Name of the first partition.
    pub first: String,
    /// Name of the last partition.
    pub last: String,
}

/// Why the number of partitions and the partitioner are incompatible. Nothing was started. Change the setting
/// that the error message mentions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionerError {
    /// Too few or too many partitions.
    #[error("partitions is {0}, expected 1 to {PARTITIONS_MAX}")]
    Partitions(u32),
    /// The range's bounds are in the wrong order.
    #[error("partitioner is range:{low}..{high}, expected the lower bound first")]
    Reversed {
        /// The bound that was given first.
        low: u64,
        /// The bound that was given second.
        high: u64,
    },
    /// The range has fewer numbers than there are partitions.
    #[error(
        "partitioner is range:{low}..{high}, which has fewer than {partitions} numbers: widen it, or lower partitions"
    )]
    Narrow {
        /// The smallest key.
        low: u64,
        /// The largest key.
        high: u64,
        /// The requested number of partitions.
        partitions: u32,
    },
    /// The text is not a partitioner.
    #[error("partitioner is {0:?}, expected \"hash\" or \"range:LOW..HIGH\" such as \"range:0..10000\"")]
    Unknown(String),
}

/// The partitions next to a range partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Neighbours {
    /// The partition of the next lower numbers.
    pub below: Option<u32>,
    /// The partition of the next higher numbers.
    pub above: Option<u32>,
}

impl Neighbours {
    /// Both, the lower one first.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        self.below.into_iter().chain(self.above)
    }
}

impl Partitioner {
    /// Checks the number of partitions for this partitioner. All other methods expect a valid number, and return a
    /// harmless result for an invalid one.
    ///
    /// # Errors
    /// There are no partitions, more than [`PARTITIONS_MAX`], or more than the range has numbers.
    pub fn validate(&self, partitions: u32) -> Result<(), PartitionerError> {
        if partitions == 0 || partitions > PARTITIONS_MAX {
            return Err(PartitionerError::Partitions(partitions));
        }
        let Self::Range { low, high } = *self else { return Ok(()) };
        if low > high {
            return Err(PartitionerError::Reversed { low, high });
        }
        if span(low, high) < u128::from(partitions) {
            return Err(PartitionerError::Narrow { low, high, partitions });
        }
        Ok(())
    }

    /// Index of the key's partition, from 0 to `partitions − 1`.
    ///
    /// An empty key is hashed like any other. A range accepts decimal digits only, without sign or spaces.
    ///
    /// # Errors
    /// For a range, the key is not a whole number or is out of range. Without partitions, every key is an error.
    #[inline(always)]
    pub fn partition_of(&self, key: &[u8], partitions: u32) -> Result<u32, KeyError> {
        match self {
            Self::Hash if partitions == 0 => Err(KeyError::NoPartition),
            Self::Hash => Ok(partition_of_hash(stable_hash(key), partitions)),
            Self::Range { .. } => self.partition_of_digits(key, partitions),
        }
    }

    /// A function of its own, so that the path for hashes is small enough to be inlined.
    #[inline(never)]
    fn partition_of_digits(&self, key: &[u8], partitions: u32) -> Result<u32, KeyError> {
        self.partition_of_rank(parse_rank(key)?, partitions)
    }

    /// Index of the partition of a number. For a hash partitioner the key is the number in decimal digits, so that both
    /// methods return the same partition.
    ///
    /// # Errors
    /// For a range, the number is out of range. Without partitions, every number is an error.
    pub fn partition_of_rank(&self, rank: u64, partitions: u32) -> Result<u32, KeyError> {
        if partitions == 0 {
            return Err(KeyError::NoPartition);
        }
        let Self::Range { low, high } = *self else {
            return Ok(partition_of_hash(stable_hash(rank.to_string().as_bytes()), partitions));
        };
        if !(low..=high).contains(&rank) {
            return Err(KeyError::OutOfRange { rank, low, high });
        }
        // The last partition whose first number is at most `rank`. The product needs at most 81 bits.
        let above = u128::from(rank - low) + 1;
        let span = span(low, high);
        let index = (above * u128::from(partitions) - 1) / span;
        Ok(u32::try_from(index).unwrap_or(u32::MAX))
    }

    /// Name of the partition with this index. A hash partition has a name such as `partition-3`. The name of a range
    /// partition contains its first and last number, such as `p-00500-00999`, with as many digits as the largest key
    /// has, and at least five.
    pub fn name(&self, index: u32, partitions: u32) -> String {
        let Self::Range { high, .. } = *self else { return PartitionId::user(index).to_string() };
        let digits = high.to_string().len().max(DIGITS_MIN);
        let (first, last) = self.range(index, partitions);
        format!("p-{first:0digits$}-{last:0digits$}")
    }

    /// Index of the partition with this name, in exactly the format of [`Self::name`].
    ///
    /// # Errors
    /// No partition has this name. The error contains the names of the first and the last partition.
    pub fn parse_name(&self, name: &str, partitions: u32) -> Result<u32, UnknownPartition> {
        let index = match self {
            Self::Hash => name.parse().ok().map(|id: PartitionId| id.index),
            Self::Range { .. } => (name.strip_prefix("p-"))
                .and_then(|bounds| parse_rank(bounds.split('-').next()?.as_bytes()).ok())
                .and_then(|first| self.partition_of_rank(first, partitions).ok()),
        };
        index.filter(|at| *at < partitions && self.name(*at, partitions) == name).ok_or_else(|| {
            UnknownPartition {
                name: name.to_owned(),
                first: self.name(0, partitions),
                last: self.name(partitions.saturating_sub(1), partitions),
            }
        })
    }

    /// Returns the partitions of another mapping that may share keys with the partition that has this index.
    pub fn overlap(&self, index: u32, partitions: u32, other: &Self, others: u32) -> Range<u32> {
        match (self, other) {
            (Self::Hash, Self::Hash) => {
                let first_hash = |index: u32| (u128::from(index) << 64).div_ceil(partitions.into());
                let first = partition_of_hash(first_hash(index) as u64, others);
                first..partition_of_hash((first_hash(index + 1) - 1) as u64, others) + 1
            }
            (Self::Range { .. }, Self::Range { low, high }) => {
                let (first, last) = self.range(index, partitions);
                let index_of =
                    |rank: u64| other.partition_of_rank(rank.clamp(*low, *high), others).unwrap_or(0);
                index_of(first)..index_of(last) + 1
            }
            _ => 0..others,
        }
    }

    /// Returns the partitions with the next lower and the next higher numbers. Hash partitions have no
    /// neighbours, because consecutive keys map to arbitrary partitions.
    pub fn adjacent(&self, index: u32, partitions: u32) -> Neighbours {
        match self {
            Self::Hash => Neighbours::default(),
            Self::Range { .. } if index >= partitions => Neighbours::default(),
            Self::Range { .. } => Neighbours {
                below: index.checked_sub(1),
                above: index.checked_add(1).filter(|above| *above < partitions),
            },
        }
    }

    /// The first and the last number of a partition. A hash partition returns the range of all numbers.
    pub fn range(&self, index: u32, partitions: u32) -> (u64, u64) {
        let Self::Range { low, high } = *self else { return (0, u64::MAX) };
        // Range starts are rounded down from equal steps. The sizes therefore differ by at most one, and the last range
        // reaches up to `high`.
        let start = |index: u128| u128::from(low) + index * span(low, high) / u128::from(partitions.max(1));
        let last = start(u128::from(index) + 1).saturating_sub(1).min(u128::from(high));
        let first = start(u128::from(index)).min(u128::from(high));
        (u64::try_from(first).unwrap_or(high), u64::try_from(last).unwrap_or(high))
    }
}

/// Maps a hash evenly to `0..partitions`, with the upper half of the product.
#[inline]
fn partition_of_hash(hash: u64, partitions: u32) -> u32 {
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32
}

/// Count of the numbers in `low..=high`.
fn span(low: u64, high: u64) -> u128 {
    u128::from(high.saturating_sub(low)) + 1
}

/// Parses decimal digits. It allocates memory only for an error.
fn parse_rank(key: &[u8]) -> Result<u64, KeyError> {
    let digits = key.iter().try_fold(0_u64, |rank, byte| {
        if !byte.is_ascii_digit() {
            return None;
        }
        rank.checked_mul(10)?.checked_add(u64::from(byte - b'0'))
    });
    if !key.is_empty()
        && let Some(rank) = digits
    {
        return Ok(rank);
    }
    let shown = String::from_utf8_lossy(&key[..key.len().min(SHOWN_MAX)]).into_owned();
    Err(KeyError::InvalidRank(if key.len() > SHOWN_MAX { shown + "…" } else { shown }))
}

impl fmt::Display for Partitioner {
    /// `hash`, or `range:0..10000`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hash => f.write_str("hash"),
            Self::Range { low, high } => write!(f, "range:{low}..{high}"),
        }
    }
}

impl FromStr for Partitioner {
    type Err = PartitionerError;

    /// Parses the output of `Display`.
    fn from_str(text: &str) -> Result<Self, PartitionerError> {
        if text == "hash" {
            return Ok(Self::Hash);
        }
        let unknown = || PartitionerError::Unknown(text.to_owned());
        let (low, high) =
            text.strip_prefix("range:").and_then(|range| range.split_once("..")).ok_or_else(unknown)?;
        let bound = |text: &str| parse_rank(text.as_bytes()).map_err(|_| unknown());
        let low = bound(low)?;
        let high = bound(high)?;
        if low > high {
            return Err(PartitionerError::Reversed { low, high });
        }
        Ok(Self::Range { low, high })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RANGE: Partitioner = Partitioner::Range { low: 0, high: 10_000 };

    #[test]
    fn twenty_partitions_of_a_range_are_named_as_ever() {
        let names: Vec<String> = (0..20).map(|index| RANGE.name(index, 20)).collect();
        assert_eq!(
            (&*names[0], &*names[1], &*names[19]),
            ("p-00000-00499", "p-00500-00999", "p-09500-10000")
        );
        for (index, name) in (0..).zip(&names[..19]) {
            assert_eq!(*name, format!("p-{:05}-{:05}", index * 500, index * 500 + 499));
        }
        for (rank, index) in [(0, 0), (499, 0), (500, 1), (999, 1), (9_499, 18), (9_500, 19), (10_000, 19)] {
            assert_eq!(RANGE.partition_of_rank(rank, 20), Ok(index), "{rank}");
            assert_eq!(RANGE.partition_of(rank.to_string().as_bytes(), 20), Ok(index), "{rank}");
        }
    }

    #[test]
    fn a_key_outside_of_the_range_is_rejected_with_the_reason() {
        let out = KeyError::OutOfRange { rank: 10_001, low: 0, high: 10_000 };
        assert_eq!(RANGE.partition_of(b"10001", 20), Err(out));
        let low = Partitioner::Range { low: 5, high: 10 };
        assert!(matches!(low.partition_of(b"4", 2), Err(KeyError::OutOfRange { rank: 4, .. })));
        for bad in ["", "-1", "+1", " 1", "1.5", "abc", "18446744073709551616", "\u{0661}"] {
            assert_eq!(
                RANGE.partition_of(bad.as_bytes(), 20),
                Err(KeyError::InvalidRank(bad.into())),
                "{bad}"
            );
        }
        let Err(KeyError::InvalidRank(shown)) = RANGE.partition_of(&[b'x'; 1 << 20], 20) else { panic!() };
        assert!(shown.len() < 64);
        assert_eq!(RANGE.partition_of(b"1", 0), Err(KeyError::NoPartition));
        assert_eq!(Partitioner::Hash.partition_of(b"1", 0), Err(KeyError::NoPartition));
    }

    #[test]
    fn ranges_follow_each_other_without_gap_and_differ_by_one_at_most() {
        for (low, high, partitions) in
            [(0, 9, 10), (0, 10, 10), (7, 105, 10), (0, u64::MAX, 3), (u64::MAX - 9, u64::MAX, 7)]
        {
            let range = Partitioner::Range { low, high };
            assert_eq!(range.validate(partitions), Ok(()));
            let mut next = Some(low);
            let mut sizes = Vec::new();
            for index in 0..partitions {
                let (first, last) = range.range(index, partitions);
                assert_eq!(Some(first), next);
                for rank in [first, last] {
                    assert_eq!(range.partition_of_rank(rank, partitions), Ok(index));
                }
                sizes.push(last - first);
                next = last.checked_add(1);
            }
            assert_eq!(next, high.checked_add(1));
            assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1);
        }
    }

    #[test]
    fn neighbours_exist_inside_a_range_only() {
        let neighbours_of = |index| RANGE.adjacent(index, 20).iter().collect::<Vec<_>>();
        assert_eq!((neighbours_of(0), neighbours_of(7), neighbours_of(19)), (vec![1], vec![6, 8], vec![18]));
        assert_eq!((neighbours_of(20), neighbours_of(u32::MAX)), (vec![], vec![]));
        assert_eq!(RANGE.adjacent(0, 1), Neighbours::default());
        assert_eq!(Partitioner::Hash.adjacent(3, 20), Neighbours::default());
    }

    #[test]
    fn names_read_back_exactly_what_they_print() {
        let wide = Partitioner::Range { low: 10, high: 123_456_789 };
        for partitioner in [Partitioner::Hash, RANGE, wide] {
            for index in 0..20 {
                assert_eq!(partitioner.parse_name(&partitioner.name(index, 20), 20), Ok(index));
            }
            for bad in [
                "",
                "partition-20",
                "partition-01",
                "names-1",
                "p-0-499",
                "p-00000-00500",
                "p-00001-00499",
                "p-",
            ] {
                assert!(partitioner.parse_name(bad, 20).is_err(), "{bad}");
            }
        }
        let rejected = RANGE.parse_name("partition-3", 20).unwrap_err().to_string();
        assert!(rejected.contains("p-00000-00499") && rejected.contains("p-09500-10000"), "{rejected}");
    }

    #[test]
    fn errors_name_the_setting_and_its_bounds() {
        let error_of =
            |partitioner: &Partitioner, partitions| partitioner.validate(partitions).unwrap_err().to_string();
        assert_eq!(error_of(&Partitioner::Hash, 0), "partitions is 0, expected 1 to 65536");
        assert_eq!(error_of(&Partitioner::Hash, 65_537), "partitions is 65537, expected 1 to 65536");
        let narrow = Partitioner::Range { low: 1, high: 19 };
        assert!(error_of(&narrow, 20).contains("fewer than 20 numbers"));
        assert_eq!(narrow.validate(19), Ok(()));
        assert!(error_of(&Partitioner::Range { low: 2, high: 1 }, 1).contains("lower bound first"));
    }

    #[test]
    fn a_key_stays_within_the_overlap_of_its_partition() {
        let range = Partitioner::Range { low: 0, high: 999 };
        for (previous, next) in
            [(&Partitioner::Hash, &Partitioner::Hash), (&range, &range), (&Partitioner::Hash, &range)]
        {
            for (before, after) in [(1, 5), (4, 7), (7, 4), (64, 64), (3, 1)] {
                for key in 0..1000 {
                    let index = previous.partition_of_rank(key, before).unwrap();
                    let overlap = previous.overlap(index, before, next, after);
                    assert!(
                        overlap.contains(&next.partition_of_rank(key, after).unwrap()),
                        "{key}: {overlap:?}"
                    );
                }
            }
        }
        assert_eq!(Partitioner::Hash.overlap(5, 64, &Partitioner::Hash, 64), 5..6);
        assert_eq!(Partitioner::Hash.overlap(63, 64, &Partitioner::Hash, 128), 126..128);
    }

    #[test]
    fn partitioners_read_back_what_they_print() {
        for partitioner in [Partitioner::Hash, RANGE, Partitioner::Range { low: 3, high: u64::MAX }] {
            assert_eq!(partitioner.to_string().parse(), Ok(partitioner));
        }
        for bad in [
            "",
            "Hash",
            "range",
            "range:",
            "range:1",
            "range:1..",
            "range:1..=2",
            "range:-1..2",
            "range:2..1",
        ] {
            assert!(bad.parse::<Partitioner>().is_err(), "{bad}");
        }
    }
}
