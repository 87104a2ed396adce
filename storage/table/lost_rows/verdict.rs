//! Decides whether `tumen set-aside restore` writes one key.
//!
//! # Problem
//! After an operator has accepted a loss, the application has continued with what was left. The replicas that were quarantined, the
//! *sources*, may still have the lost values. But a client may have written the key since, and its write must not be undone. No row
//! says when it was written, so only the values can tell.
//!
//! # Example
//! The log forked after entry 10. The entries 11 and 12 were only on a replica that has returned too late.
//!
//! ```text
//!           entry 7     entry 9   │ entry 11    entry 12     the cluster has now   verdict
//!  ann      = 100                 │ = 150                    100                   Restore(150)
//!  bob                  = 20      │             = 30         25                    Changed
//!  cat      = 5                   │                          5                     Keep
//!                                fork
//! ```
//!
//! Ann still has her value from the fork, so nobody has written her since, and the lost write can follow. Bob's 25 was written
//! after the loss, and so stays. The operator is told that he has lost a write. No loss has hit Cat.
//!
//! # Rule
//! A key is written only if a loss has hit it, and it still is as the loss left it. There are two kinds of loss:
//!
//! 1. *Lost rows.* A replica has abandoned a range of a damaged file. The key is then absent, and gets the latest value
//!    that a source has from the cluster's log.
//! 2. *Lost entries*, as in the example. The key then has its value from the fork, or one of the lost ones. It gets the latest of
//!    these.
//!
//! If damage hides some entries behind the value that was found, one of them may have replaced it. The verdict is then
//! [`Verdict::MaybeOutdated`], and the operator decides.

use tumen_core::entities::EntityRecord;

use super::layers::{Layers, Origin, Version};
use crate::table::OlderRows;
use crate::table::cell::{self, Cell};

/// Length of the version with which a value of the key-value store begins.
const VERSION_LEN: usize = 8;

pub(super) enum Verdict {
    /// Nothing better is known.
    Keep,
    /// The key gets this value, or is deleted.
    Restore(Cell),
    /// Like `Restore`, but a gap may have had a later write.
    MaybeOutdated(Cell),
    /// A write was lost, and the key has changed since.
    Changed,
}

impl Version {
    /// Compares without the numbers that a restore assigns anew.
    pub(super) fn equals(&self, cell: &Cell) -> bool {
        let (Some(own), Some(other)) = (self.value.as_deref(), cell.value.as_deref()) else {
            return self.value.is_none() && cell.value.is_none();
        };
        let unmarked =
            |bytes: &[u8]| EntityRecord::decode(bytes).map(|it| it.with_mark(0).as_bytes().to_vec());
        match cell.key.first() {
            Some(&cell::VALUE) => own.get(VERSION_LEN..) == other.get(VERSION_LEN..),
            Some(&cell::ENTITY) => own == other || unmarked(own) == unmarked(other),
            _ => own == other,
        }
    }

    fn to_cell(&self, like: &Cell) -> Cell {
        Cell { key: like.key.clone(), value: self.value.clone() }
    }
}

/// The sources whose versions count for a verdict.
struct Sources<'a> {
    layers: &'a Layers,
    /// Returns whether the source with this number is among them.
    has: &'a dyn Fn(usize) -> bool,
}

impl Layers {
    /// Applies the rule with all sources. `versions` begins with the latest.
    pub(super) fn judge(&self, present: &Cell, versions: &[Version]) -> Verdict {
        Sources { layers: self, has: &|_| true }.judge(present, versions)
    }

    /// Returns whether an earlier restore has written this key already.
    ///
    /// If Ann got her 150 yesterday and has spent 50, she again looks as the loss left her. So this recomputes the
    /// earlier verdict, with the sources of that time. If that verdict writes the key, a client must have changed the
    /// value back.
    pub(super) fn was_restored(&self, present: &Cell, versions: &[Version]) -> bool {
        let unused = Sources { layers: self, has: &|source| !self.used.contains_key(&source) };
        let used = Sources { layers: self, has: &|source| self.used.contains_key(&source) };
        let wholly_used =
            Sources { layers: self, has: &|source| self.used.get(&source) == Some(&OlderRows::Include) };
        match used.judge(present, versions) {
            // A later loss has taken the row again.
            _ if unused.was_abandoned(&present.key, versions) => false,
            Verdict::Restore(_) => true,
            Verdict::MaybeOutdated(_) => {
                matches!(wholly_used.judge(present, versions), Verdict::MaybeOutdated(_))
            }
            Verdict::Keep | Verdict::Changed => false,
        }
    }
}

impl Sources<'_> {
    fn judge(&self, present: &Cell, versions: &[Version]) -> Verdict {
        let own = versions.iter().filter(|version| (self.has)(version.origin.source));
        let (lost, kept): (Vec<&Version>, Vec<&Version>) = own.partition(|it| it.origin.branch.is_some());

        // Lost rows are undone first, because the value at the fork may be among them.
        let is_row_lost =
            !kept.is_empty() && present.value.is_none() && self.was_abandoned(&present.key, versions);
        let mut best = if is_row_lost { kept.first() } else { None };

        if let Some(last_lost) = lost.first() {
            let current = best.map_or_else(|| present.clone(), |version| version.to_cell(present));
            let fork = last_lost.origin.branch.map_or(0, |branch| branch.after);
            let at_fork = kept.iter().find(|version| version.origin.sequence <= fork);
            let is_as_at_fork = |cell: &Cell| at_fork.map_or(cell.value.is_none(), |it| it.equals(cell));

            // A run behind the fork may be the only one with the value at the fork.
            let is_untouched = is_as_at_fork(&current) || lost.iter().any(|version| version.equals(&current));
            let has_lost_a_write = !is_as_at_fork(&last_lost.to_cell(present));
            if is_untouched {
                best = Some(last_lost);
            } else if best.is_none() && has_lost_a_write {
                return Verdict::Changed;
            }
        }

        match best.filter(|best| !best.equals(present)) {
            None => Verdict::Keep,
            Some(best) if self.may_be_replaced(&present.key, best.origin) => {
                Verdict::MaybeOutdated(best.to_cell(present))
            }
            Some(best) => Verdict::Restore(best.to_cell(present)),
        }
    }

    /// Returns whether a key is absent because a source's replica has abandoned its range.
    fn was_abandoned(&self, key: &[u8], versions: &[Version]) -> bool {
        let ranges = self.layers.abandoned.iter();
        let mut sources = ranges.filter(|(source, ranges)| (self.has)(**source) && ranges.contains(key));
        sources.any(|(source, _)| {
            let spans = self.layers.spans.iter().filter(|span| span.until.source == *source);
            let last_gap = spans.filter(|span| span.gaps.contains(key)).map(|span| span.until).max();
            let newest = versions.iter().find(|version| version.origin.source == *source);

            // The replica has kept the rows that are newer than its gap. If such a one is absent, a client has deleted it.
            let has_survived = last_gap.zip(newest).is_some_and(|(gap, newest)| newest.origin > gap);
            !has_survived
        })
    }

    /// Returns whether there are later entries of which no layer shows that they left the key alone.
    fn may_be_replaced(&self, key: &[u8], origin: Origin) -> bool {
        let spans = || {
            self.layers
                .spans
                .iter()
                .filter(move |span| span.until.branch == origin.branch && (self.has)(span.until.source))
        };

        // Each span that is whole for this key, and begins early enough, extends the proof.
        let mut unchanged_until = origin.sequence;
        while let Some(next) = spans().find(|span| {
            (span.after..span.until.sequence).contains(&unchanged_until) && !span.gaps.contains(key)
        }) {
            unchanged_until = next.until.sequence;
        }
        spans().any(|span| span.until.sequence > unchanged_until)
    }
}
