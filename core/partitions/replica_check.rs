//! Checks that a partition's replicas are identical, by comparing the hashes of their states at the same log
//! position.
//!
//! ```text
//!  all replicas pause ─▶ the furthest position that one of them applied ─▶ all apply up to there ─▶ hashes ─▶ verdicts
//! ```
//!
//! Two replicas at one position applied the same entries, so the hashes of their states must be the same. This check is for
//! operators, and covers all data. [Anti-entropy](super::anti_entropy) compares and repairs the workers' states continuously.

use serde::{Deserialize, Serialize};

use super::identity::LogPosition;
use crate::ids::{NodeName, PartitionId};
use crate::sorting::SharedSort;

/// State of a replica relative to the requested position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// XXH3-64 of its state at the position.
    Hash(u64),
    /// The replica did not reach the position in time. The value is its current position.
    Behind(LogPosition),
    /// The replica had already passed the position before the request. The value is its current position. Run
    /// the comparison again.
    Passed(LogPosition),
    /// The node has no replica, or its state cannot be serialised.
    Missing,
}

/// The result of comparing a replica with the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The replica has the same state as the primary at the same log position.
    Equal,
    /// The replica's state differs from the primary's at the same log position, so one of the two is wrong.
    Differs,
    /// The replica did not reach the position in time. Its contents are unknown.
    Behind,
    /// The node has no replica that can be compared.
    Missing,
    /// The node did not respond.
    Unreachable,
}

/// One replica in a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The replica's node.
    pub node: NodeName,
    /// Result of the comparison.
    pub verdict: Verdict,
    /// Position of the replica, if known.
    pub position: Option<LogPosition>,
    /// The hash of the replica's state, at the position at which the primary computed its own hash.
    pub hash: Option<u64>,
}

/// One partition in a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionReport {
    /// The partition.
    pub partition: PartitionId,
    /// The primary, which compared the replicas.
    pub primary: NodeName,
    /// Position of the comparison.
    pub position: LogPosition,
    /// The XXH3-64 hash of the primary's own state at the position. `None` if the hash could not be computed,
    /// so nothing was compared.
    pub hash: Option<u64>,
    /// The other replicas, by node.
    pub copies: Vec<CopyReport>,
}

/// The result of the comparison for all partitions whose primary is one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The partitions, in order.
    pub partitions: Vec<PartitionReport>,
}

/// Selects the position for the comparison, which is the furthest one. All entries up to that position are
/// known to be committed, and no replica has to go back.
pub fn pick_position(positions: impl IntoIterator<Item = LogPosition>) -> Option<LogPosition> {
    positions.into_iter().max()
}

impl CopyReport {
    /// Compares the state of a replica with the primary's hash at `at`. `found` is `None` if the node did not
    /// respond.
    pub fn of(node: NodeName, at: LogPosition, primary: Option<u64>, found: Option<Found>) -> Self {
        let (verdict, position, hash) = match found {
            Some(Found::Hash(hash)) if primary == Some(hash) => (Verdict::Equal, Some(at), Some(hash)),
            Some(Found::Hash(hash)) if primary.is_some() => (Verdict::Differs, Some(at), Some(hash)),
            // Without the primary's hash there is nothing to compare.
            Some(Found::Hash(hash)) => (Verdict::Behind, Some(at), Some(hash)),
            Some(Found::Behind(position) | Found::Passed(position)) => {
                (Verdict::Behind, Some(position), None)
            }
            Some(Found::Missing) => (Verdict::Missing, None, None),
            None => (Verdict::Unreachable, None, None),
        };
        Self { node, verdict, position, hash }
    }
}

impl PartitionReport {
    /// True if every replica was compared and is equal.
    pub fn is_equal(&self) -> bool {
        self.hash.is_some() && self.copies.iter().all(|copy| copy.verdict == Verdict::Equal)
    }

    /// True if a replica's state differs from the primary's at the same position.
    pub fn differs(&self) -> bool {
        self.copies.iter().any(|copy| copy.verdict == Verdict::Differs)
    }
}

impl Report {
    /// True if all replicas of all partitions were compared and are equal.
    pub fn is_equal(&self) -> bool {
        self.partitions.iter().all(PartitionReport::is_equal)
    }

    /// Adds another node's report.
    pub fn merge(&mut self, other: Self) {
        self.partitions.extend(other.partitions);
        self.partitions.shared_sort_by_key(|report| report.partition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;

    fn at(sequence: u64) -> LogPosition {
        LogPosition::new(Epoch(3), sequence)
    }

    fn verdict(primary: Option<u64>, found: Option<Found>) -> Verdict {
        CopyReport::of(NodeName::new("b").unwrap(), at(7), primary, found).verdict
    }

    #[test]
    fn replicas_are_compared_at_the_furthest_applied_position() {
        assert_eq!(pick_position([at(3), at(9), LogPosition::new(Epoch(2), 40)]), Some(at(9)));
        assert_eq!(pick_position([]), None);
    }

    #[test]
    fn only_the_same_state_at_the_same_place_is_equal() {
        assert_eq!(verdict(Some(5), Some(Found::Hash(5))), Verdict::Equal);
        assert_eq!(verdict(Some(5), Some(Found::Hash(6))), Verdict::Differs);
        assert_eq!(verdict(None, Some(Found::Hash(6))), Verdict::Behind, "nothing to compare it with");
        assert_eq!(verdict(Some(5), Some(Found::Behind(at(2)))), Verdict::Behind);
        assert_eq!(verdict(Some(5), Some(Found::Missing)), Verdict::Missing);
        assert_eq!(verdict(Some(5), None), Verdict::Unreachable);
    }

    #[test]
    fn a_report_is_equal_only_where_everything_was_compared() {
        let copy = |found| CopyReport::of(NodeName::new("b").unwrap(), at(7), Some(5), found);
        let of = |copies, hash| PartitionReport {
            partition: PartitionId::user(1),
            primary: NodeName::new("a").unwrap(),
            position: at(7),
            hash,
            copies,
        };
        let equal = of(vec![copy(Some(Found::Hash(5)))], Some(5));
        assert!(equal.is_equal() && !equal.differs());
        let silent = of(vec![copy(Some(Found::Hash(5))), copy(None)], Some(5));
        assert!(!silent.is_equal() && !silent.differs());
        assert!(of(vec![copy(Some(Found::Hash(6)))], Some(5)).differs());
        assert!(!of(Vec::new(), None).is_equal());
        let mut report = Report { partitions: vec![equal.clone()] };
        report
            .merge(Report { partitions: vec![PartitionReport { partition: PartitionId::user(0), ..equal }] });
        assert!(report.is_equal());
        assert_eq!(report.partitions[0].partition, PartitionId::user(0));
    }
}
