//! Lookups of a caller of 0.1.7, which names no version of the states, and takes no sample.

use super::{Indexes, Partition};
use crate::entities::index::{Index, stamp_of};

impl Indexes {
    /// Returns the place of the index with this address, if its rows mean what a primary of that version has stored.
    pub(super) fn place_for_older_caller(&self, partition: &Partition, address: u64) -> Option<usize> {
        let stamp = stamp_of(partition.records.table());
        let has_changed = |index: &Index| stamp.as_ref().is_some_and(|stamp| index.meaning_in(stamp) > 0);
        self.all.iter().position(|it| it.index.info().unversioned() == address && !has_changed(&it.index))
    }
}
