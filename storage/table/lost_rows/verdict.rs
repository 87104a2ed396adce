//! Decides about one key. It is written only if a loss has hit it, and it still is as the loss left it.

use tumen_core::entities::EntityRecord;

use super::layers::{Layers, Origin, Version};
use crate::table::OlderRows;
use crate::table::cell::{self, Cell};

/// Length of the version with which a value of the key-value store begins.
const VERSION_LEN: usize = 8;

pub(super) enum Verdict {
    /// Nothing better is known.
    Keep,
    Restore(Cell),
    /// The same, but a gap may have had a later write.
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

/// Some of the sources.
struct Sources<'a> {
    layers: &'a Layers,
    has: &'a dyn Fn(usize) -> bool,
}

impl Layers {
    /// `versions` begins with the latest.
    pub(super) fn judge(&self, present: &Cell, versions: &[Version]) -> Verdict {
        Sources { layers: self, has: &|_| true }.judge(present, versions)
    }

    /// Returns whether an earlier restore would write this key. It has done so then, and a client has changed the key back.
    pub(super) fn was_restored(&self, present: &Cell, versions: &[Version]) -> bool {
        let unused = Sources { layers: self, has: &|source| !self.used.contains_key(&source) };
        let used = Sources { layers: self, has: &|source| self.used.contains_key(&source) };
        let wholly_used =
            Sources { layers: self, has: &|source| self.used.get(&source) == Some(&OlderRows::Include) };
        match used.judge(present, versions) {
            _ if unused.was_given_up(&present.key, versions) => false,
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
        let (given_up, kept): (Vec<&Version>, Vec<&Version>) = own.partition(|it| it.origin.branch.is_some());
        // The two kinds of loss are undone one after the other: first the rows, then the entries.
        let is_row_lost =
            !kept.is_empty() && present.value.is_none() && self.was_given_up(&present.key, versions);
        let mut best = if is_row_lost { kept.first() } else { None };
        if let Some(lost) = given_up.first() {
            let current = best.map_or_else(|| present.clone(), |version| version.to_cell(present));
            let fork = lost.origin.branch.map_or(0, |branch| branch.after);
            let at_fork = kept.iter().find(|version| version.origin.sequence <= fork);
            let is_as_at_fork = |cell: &Cell| at_fork.map_or(cell.value.is_none(), |it| it.equals(cell));
            // A run behind the fork may be the only one with the value at the fork.
            if is_as_at_fork(&current) || given_up.iter().any(|version| version.equals(&current)) {
                best = Some(lost);
            } else if best.is_none() && !is_as_at_fork(&lost.to_cell(present)) {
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

    /// A replica keeps the rows of a given-up range that are newer than its gap. If one is absent, a client has deleted it.
    fn was_given_up(&self, key: &[u8], versions: &[Version]) -> bool {
        self.layers
            .given_up
            .iter()
            .filter(|(source, ranges)| (self.has)(**source) && ranges.contains(key))
            .any(|(source, _)| {
                let gaps = self
                    .layers
                    .spans
                    .iter()
                    .filter(|span| span.until.source == *source && span.gaps.contains(key));
                let newest = versions.iter().find(|version| version.origin.source == *source);
                gaps.map(|span| span.until).max().is_none_or(|gap| newest.is_none_or(|it| it.origin <= gap))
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
        let mut unchanged_until = origin.sequence;
        while let Some(next) = spans().find(|span| {
            (span.after..span.until.sequence).contains(&unchanged_until) && !span.gaps.contains(key)
        }) {
            unchanged_until = next.until.sequence;
        }
        spans().any(|span| span.until.sequence > unchanged_until)
    }
}
