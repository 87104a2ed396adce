//! Tracks the ancestors of a *lineage*, which is one generation of one cluster. They decide whether a returning node or
//! the arbiter's copy has the newer data.
//!
//! ```text
//!  record   7/0 at 10 ─ 7/0 at 12 ─ claim ─▶ 9/0, ancestors: 7/0 at 12     a node that saw 7/0 at 12 has found a descendant
//!                 └─ the store is restored ─▶ 5/0, ancestors: 7/0 at 10     that node is unrelated to this cluster
//! ```
//!
//! A record's time rises with each write, so here it identifies one write of a lineage. A node that has lost the record can't
//! advance that time, however many snapshots it still commits.

use std::fmt;

use crate::cluster::recovery::lost_majority::Lineage;
use crate::ids::{ClusterId, Generation};
use crate::time::UnixMillis;

/// Maximum number of lineages in a descent, because each renewal writes them all. An earlier lineage counts as
/// unrelated.
pub(super) const LINEAGES_MAX: usize = 8;

/// Lineages that each continue the data of the next one, with the time of the last record of each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Descent(Vec<(Lineage, UnixMillis)>);

/// How other data relates to that of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// Both are of one lineage, so log positions decide.
    Same,
    /// The other data continues the node's data, and wins.
    Descendant,
    /// No record shows a relation. The other data wins, and the node's data must be preserved.
    UnrelatedLater,
    /// No record shows a relation. The node's data wins, and the other data must be preserved.
    UnrelatedEarlier,
}

/// What a node knows about its own descent and about that of the record's holder.
#[derive(Clone, Debug)]
pub struct Histories {
    /// The lineage whose data the node has. `None` for a node that bootstraps a new cluster.
    pub survivor: Option<Lineage>,
    /// The history in the last record that the node has seen of that lineage. Empty if it has seen none since its start.
    pub own: Descent,
    /// The history in the stored record.
    pub stored: Descent,
    /// The time of the node's snapshot.
    pub snapshot_time: Option<UnixMillis>,
}

impl Descent {
    /// Returns the descent of a lineage that has these ancestors.
    #[must_use]
    pub fn continued_by(&self, lineage: Lineage, time: UnixMillis) -> Self {
        Self([(lineage, time)].into_iter().chain(self.0.iter().copied()).take(LINEAGES_MAX).collect())
    }

    /// Returns the time of a lineage's last record.
    pub fn time_of(&self, lineage: Lineage) -> Option<UnixMillis> {
        self.0.iter().find(|(it, _)| *it == lineage).map(|(_, time)| *time)
    }

    /// Returns the cluster of each lineage, beginning with the latest.
    pub fn clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.0.iter().map(|(lineage, _)| lineage.cluster)
    }

    /// Returns a lineage with its ancestors. Empty if it is not listed.
    fn starting_at(&self, lineage: Lineage) -> Self {
        Self(self.0.iter().copied().skip_while(|(it, _)| *it != lineage).collect())
    }

    /// Reads the text that `Display` writes, up to the first entry that is malformed.
    pub(super) fn parse(text: &str) -> Self {
        Self(text.split(',').map_while(parse_entry).take(LINEAGES_MAX).collect())
    }
}

fn parse_entry(text: &str) -> Option<(Lineage, UnixMillis)> {
    let (lineage, time) = text.split_once('@')?;
    let (cluster, generation) = lineage.split_once('/')?;
    let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
    let generation = Generation(generation.parse().ok()?);
    Some((Lineage { cluster, generation }, UnixMillis(time.parse().ok()?)))
}

impl fmt::Display for Descent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.0.iter().map(|(it, time)| format!("{}/{}@{time}", it.cluster, it.generation.0));
        f.write_str(&entries.collect::<Vec<_>>().join(","))
    }
}

impl Histories {
    /// Returns how the data of `holder`, which was written at `time`, relates to that of this node.
    pub fn kinship(&self, holder: Lineage, time: UnixMillis) -> Kinship {
        let Some(survivor) = self.survivor else { return Kinship::Descendant };
        if holder == survivor {
            return Kinship::Same;
        }

        if let Some(continued_at) = self.stored.starting_at(holder).time_of(survivor) {
            // If this node has seen a later record than the successor did, the store has lost writes in between.
            let has_forked = self.own.time_of(survivor) > Some(continued_at);
            return if has_forked { Kinship::UnrelatedLater } else { Kinship::Descendant };
        }
        // The record of an older version lists no ancestors.
        if survivor.is_succeeded_by(&holder) {
            return Kinship::Descendant;
        }

        // Unrelated clusters have no order, so only the times are left.
        let is_earlier = holder.cluster == survivor.cluster || time < self.own_time();
        if is_earlier { Kinship::UnrelatedEarlier } else { Kinship::UnrelatedLater }
    }

    /// Returns the ancestors for this node's claim. `copy` is the holder and the time of the copy that it adopts.
    pub fn ancestors(&self, copy: Option<(Lineage, UnixMillis)>) -> Descent {
        let (parent, time) = match (copy, self.survivor) {
            (Some((holder, time)), _) if self.kinship(holder, time) != Kinship::UnrelatedEarlier => {
                (holder, time)
            }
            (_, Some(survivor)) => (survivor, UnixMillis(0)),
            (_, None) => return Descent::default(),
        };

        let has_seen_more =
            self.survivor == Some(parent) && self.own.time_of(parent) > self.stored.time_of(parent);
        let known = if has_seen_more { &self.own } else { &self.stored }.starting_at(parent);
        if known.0.is_empty() { known.continued_by(parent, time) } else { known }
    }

    /// Returns the time of this node's data.
    pub fn own_time(&self) -> UnixMillis {
        let recorded = self.survivor.and_then(|survivor| self.own.time_of(survivor));
        recorded.or(self.snapshot_time).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn lineage(cluster: u64, generation: u64) -> Lineage {
        Lineage { cluster: ClusterId(cluster), generation: Generation(generation) }
    }

    /// A node of cluster 7 that has seen the record at 12, and has committed snapshots long after that.
    fn survivor(stored: &str) -> Histories {
        let own = Descent::parse("7/1@12,7/0@5");
        let snapshot_time = Some(UnixMillis(1000));
        Histories { survivor: Some(lineage(7, 1)), own, stored: Descent::parse(stored), snapshot_time }
    }

    #[test]
    fn descent_decides_and_the_times_of_snapshots_do_not() {
        for (stored, holder, time, expected) in [
            ("7/1@12", lineage(7, 1), 9, Kinship::Same),
            ("9/0@30,7/1@12", lineage(9, 0), 25, Kinship::Descendant),
            ("8/0@50,9/0@30,7/1@14", lineage(8, 0), 1, Kinship::Descendant),
            ("8/0@50,9/0@30,7/1@14", lineage(9, 0), 25, Kinship::Descendant),
            ("7/2@30", lineage(7, 2), 25, Kinship::Descendant),
            ("9/0@30,7/1@10", lineage(9, 0), 25, Kinship::UnrelatedLater),
            ("9/0@30", lineage(9, 0), 25, Kinship::UnrelatedLater),
            ("7/0@4", lineage(7, 0), 3, Kinship::UnrelatedEarlier),
            ("7/1@12,3/0@2", lineage(3, 0), 2, Kinship::UnrelatedEarlier),
        ] {
            assert_eq!(survivor(stored).kinship(holder, UnixMillis(time)), expected, "{stored}");
        }
    }

    #[test]
    fn a_claim_lists_the_ancestors_of_the_data_that_wins() {
        for (stored, copy, expected) in [
            ("8/0@50,9/0@30,7/1@12", Some(lineage(9, 0)), "9/0@30,7/1@12"),
            ("7/1@14,7/0@5", Some(lineage(7, 1)), "7/1@14,7/0@5"),
            ("7/1@10,7/0@5", Some(lineage(7, 1)), "7/1@12,7/0@5"),
            ("7/0@4", Some(lineage(7, 0)), "7/1@12,7/0@5"),
            ("8/0@50", Some(lineage(6, 0)), "6/0@20"),
            ("", None, "7/1@12,7/0@5"),
        ] {
            let ancestors = survivor(stored).ancestors(copy.map(|holder| (holder, UnixMillis(20))));
            assert_eq!(ancestors, Descent::parse(expected), "{stored}");
        }
    }

    #[test]
    fn a_descent_is_limited_and_reads_back() {
        let continue_with =
            |descent: Descent, nth| descent.continued_by(lineage(u64::MAX - nth, nth), UnixMillis(nth));
        let descent = (0..20).fold(Descent::default(), continue_with);
        assert_eq!(descent.0.len(), LINEAGES_MAX);
        assert_eq!(Descent::parse(&descent.to_string()), descent);
    }
}
