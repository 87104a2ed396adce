//! Tells a persistent imbalance from one that short-lived children cause. Their numbers differ by chance, and they exit
//! on their own.
//!
//! A child *lasts* if it existed at the last change of members, or has existed for a minute. An automatic rebalance plans with
//! these alone, and keeps the moves that the numbers of all children [confirm](confirmed_by).

use std::time::Duration;

use super::{ChildFacts, Move};
use crate::SortedMap;
use crate::ids::NodeBoot;
use crate::sorting::SharedSort;
use crate::time::MonotonicTime;
use crate::wire::stable_hash;

/// Age from which a child lasts.
const LASTS_FROM: Duration = Duration::from_secs(60);

/// The children of the last check.
#[derive(Debug)]
pub struct Ages {
    /// The hash of each name, sorted, with the time from which its child lasts. A name survives a move.
    lasts_from: Vec<(u64, MonotonicTime)>,
}

impl Ages {
    /// Begins with the children that exist at a change of members.
    pub fn new(children: &[ChildFacts]) -> Self {
        let mut ages = Self { lasts_from: Vec::new() };
        ages.replace(children, MonotonicTime::ZERO);
        ages
    }

    /// Notes the children that are new, and forgets those that have exited.
    pub fn handle_check(&mut self, now: MonotonicTime, children: &[ChildFacts]) {
        self.replace(children, now + LASTS_FROM);
    }

    /// Returns whether a child of the last check lasts.
    pub fn lasts(&self, now: MonotonicTime, child: &ChildFacts) -> bool {
        self.find(hash_of(child)).is_some_and(|from| from <= now)
    }

    fn replace(&mut self, children: &[ChildFacts], new_from: MonotonicTime) {
        let hashes = children.iter().map(hash_of);
        let mut present: Vec<_> = hashes.map(|hash| (hash, self.find(hash).unwrap_or(new_from))).collect();
        present.shared_sort_by_key(|(hash, _)| *hash);
        self.lasts_from = present;
    }

    fn find(&self, hash: u64) -> Option<MonotonicTime> {
        let at = self.lasts_from.binary_search_by_key(&hash, |(hash, _)| *hash).ok()?;
        Some(self.lasts_from[at].1)
    }
}

fn hash_of(child: &ChildFacts) -> u64 {
    stable_hash(child.name.as_bytes())
}

/// Returns as many of `moves` as take no more from a node, and give no more to one, than `others` do. New children may have
/// filled a node that has few lasting ones.
pub fn confirmed_by(mut moves: Vec<Move>, others: &[Move]) -> Vec<Move> {
    let mut to_give: SortedMap<&NodeBoot, usize> = SortedMap::new();
    let mut to_take: SortedMap<&NodeBoot, usize> = SortedMap::new();
    for other in others {
        let Some(to) = &other.order.to else { continue };
        *to_give.entry(&other.from).or_default() += 1;
        *to_take.entry(to).or_default() += 1;
    }

    moves.retain(|planned| {
        let Some(to) = &planned.order.to else { return false };
        let Some(given) = to_give.get_mut(&planned.from).filter(|left| **left > 0) else { return false };
        let Some(taken) = to_take.get_mut(to).filter(|left| **left > 0) else { return false };
        *given -= 1;
        *taken -= 1;
        true
    });
    moves
}
