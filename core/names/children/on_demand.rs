//! The records that mark a kind of child as started on demand. Such a child stops when it is idle rather than finished,
//! so [`ending`](super::ending) keeps its state.
//!
//! Each directory has its own record, because a primary decides from its own directory. The record is for a kind, so
//! that a child without saved state uses no metadata.

use crate::ids::{Kind, PartitionId};
use crate::names::children::tree;
use crate::names::{Directory, Name, directory_of};
use crate::reserved::MetaKey;

const KEY_PREFIX: &str = MetaKey::OnDemand.name();

/// Returns the key of a kind's record in one directory. Its value is empty.
pub fn key_of(kind: &Kind, directory: PartitionId) -> Name {
    tree::key_in(directory, format!("{KEY_PREFIX}{kind}/"))
}

/// Returns whether a child of this kind runs on demand. A child with a parent never does.
pub(super) fn is_on_demand(directory: &Directory, child: &Name, kind: &Kind) -> bool {
    // Most directories have no such records, and the search for a key takes some time.
    directory.has_meta_under(KEY_PREFIX)
        && directory.meta(&key_of(kind, directory_of(child))).is_some()
        && directory.tree_record(child).is_none_or(|record| record.link.is_none())
}
