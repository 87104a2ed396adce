//! Index lookups from callers with version 0.1.7. Such a caller doesn't send a state version, and doesn't verify the
//! index with a sample.

use crate::entities::{Index, stamp_of};
use crate::table::Table;

/// Returns whether `address` refers to this index, and the index's rows still have the meaning that a 0.1.7 primary
/// gives them.
pub(crate) fn serves_older_caller(index: &Index, table: &Table, address: u64) -> bool {
    index.info().unversioned() == address && stamp_of(table).is_none_or(|stamp| index.meaning_in(&stamp) == 0)
}
