//! Counts the dead connections to each node, so that `tumen doctor` can name a link on which they recur.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::ids::NodeName;
use crate::time::MonotonicTime;

/// Time for which a dead connection counts.
pub const COUNTED_FOR: Duration = Duration::from_secs(600);
/// Number of dead connections that are remembered. Beyond it the oldest is forgotten.
const KEPT_MAX: usize = 1024;

/// The recent dead connections of one node.
#[derive(Debug, Default)]
pub struct Replacements {
    /// The oldest first.
    recent: VecDeque<(MonotonicTime, NodeName)>,
}

impl Replacements {
    /// A connection to this node was found dead, by either end.
    pub fn handle_dead(&mut self, now: MonotonicTime, peer: NodeName) {
        if self.recent.len() == KEPT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, peer));
    }

    /// Returns their number for each node, within [`COUNTED_FOR`].
    pub fn counts(&self, now: MonotonicTime) -> BTreeMap<NodeName, u32> {
        let mut counts = BTreeMap::new();
        for (_, peer) in self.recent.iter().filter(|(at, _)| now.since(*at) < COUNTED_FOR) {
            *counts.entry(peer.clone()).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limited_number_of_recent_ones_count() {
        let peer = NodeName::new("b").unwrap();
        let mut replacements = Replacements::default();
        for _ in 0..2 * KEPT_MAX {
            replacements.handle_dead(MonotonicTime::ZERO, peer.clone());
        }
        assert_eq!(replacements.counts(MonotonicTime::ZERO)[&peer], KEPT_MAX as u32);

        let later = MonotonicTime::ZERO + COUNTED_FOR;
        replacements.handle_dead(later, peer.clone());
        assert_eq!(replacements.counts(later)[&peer], 1);
    }
}
