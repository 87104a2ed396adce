//! Nodes that can take further replicas, those furthest below their target first.
//!
//! ```text
//!   room 3 │ c
//!   room 2 │ a f d      a search starts at a hashed place of the topmost bucket and takes the first legal node,
//!   room 1 │ b          which then moves one bucket down
//! ```

use crate::assignment::balanced::draft::LayoutDraft;

/// Nodes below their target, in buckets by the number of missing replicas.
pub(super) struct UnderfilledNodes {
    buckets: Vec<Vec<u32>>,
    /// Index of each node in its bucket.
    index_in_bucket: Vec<u32>,
    room: Vec<u32>,
    len: usize,
}

impl UnderfilledNodes {
    pub(super) fn of(draft: &LayoutDraft<'_>) -> Self {
        let capacity: Vec<u32> =
            (draft.target.iter().zip(&draft.load)).map(|(t, l)| t.saturating_sub(*l)).collect();
        let top = capacity.iter().max().map_or(0, |capacity| *capacity as usize);
        let mut underfilled = Self {
            buckets: vec![Vec::new(); top + 1],
            index_in_bucket: vec![0; capacity.len()],
            room: capacity,
            len: 0,
        };
        for node in 0..draft.live.len() {
            if underfilled.free_capacity(node) > 0 {
                underfilled.len += 1;
                underfilled.add_to_bucket(node);
            }
        }
        underfilled
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn free_capacity(&self, node: u32) -> u32 {
        self.room[node as usize]
    }

    /// Selects the node furthest below its target that `fits`, after at most `checks_left` checks. `salt` breaks ties.
    pub(super) fn pick(
        &mut self,
        salt: u64,
        mut checks_left: usize,
        mut fits: impl FnMut(u32) -> bool,
    ) -> Option<u32> {
        while self.buckets.last().is_some_and(Vec::is_empty) {
            self.buckets.pop();
        }
        for bucket in self.buckets.iter().rev().filter(|bucket| !bucket.is_empty()) {
            let start = ((u128::from(salt) * bucket.len() as u128) >> 64) as usize;
            for node in bucket[start..].iter().chain(&bucket[..start]) {
                if fits(*node) {
                    return Some(*node);
                }
                checks_left -= 1;
                if checks_left == 0 {
                    return None;
                }
            }
        }
        None
    }

    /// Records that a node received one of its missing replicas.
    pub(super) fn record_replica(&mut self, node: u32) {
        let bucket = &mut self.buckets[self.room[node as usize] as usize];
        let at = self.index_in_bucket[node as usize];
        bucket.swap_remove(at as usize);
        if let Some(moved) = bucket.get(at as usize) {
            self.index_in_bucket[*moved as usize] = at;
        }
        self.room[node as usize] -= 1;
        if self.room[node as usize] > 0 {
            self.add_to_bucket(node);
        } else {
            self.len -= 1;
        }
    }

    fn add_to_bucket(&mut self, node: u32) {
        let bucket = &mut self.buckets[self.room[node as usize] as usize];
        self.index_in_bucket[node as usize] = bucket.len() as u32;
        bucket.push(node);
    }
}
