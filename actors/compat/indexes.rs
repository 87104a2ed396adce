//! Lookups of a caller of 0.1.7, which names no version of the states, and takes no sample.

use crate::entities::{Index, stamp_of};
use crate::table::Table;

/// Returns whether such a caller means this index, and its rows mean what a primary of that version has stored.
pub(crate) fn serves_older_caller(index: &Index, table: &Table, address: u64) -> bool {
    index.info().unversioned() == address && stamp_of(table).is_none_or(|stamp| index.meaning_in(&stamp) == 0)
}
