//! Keeps nodes without `Feature::ShardMappings` away from a set with another mapping than [`Mapping::Ranges`].
//!
//! They can't decode its record, so they send it no message and start none of its shards. But they would create a set of their
//! own over its saved state. No version does that while a child has the set's name, so a *guard* holds it: a child that never
//! starts, and that this version doesn't show.

use std::sync::Arc;

use bytes::Bytes;

use super::{Mapping, Record};
use crate::ids::{Kind, NodeBoot};
use crate::names::directory::Change;
use crate::names::placement::PlacementStrategy;
use crate::names::{Directory, Name, Reason, Spec};

/// Older nodes show this kind to their operators.
const KIND: &str = "tumen.set-needs-0.1.9";

/// Returns whether a child is a guard.
pub fn is_guard(spec: &Spec) -> bool {
    spec.kind.as_str() == KIND
}

/// Returns the changes that add the guard of a set, if it needs one and has none.
pub fn add_guard(directory: &Directory, record: &Record, from: &NodeBoot) -> Vec<Change> {
    if record.mapping == Mapping::Ranges || directory.get(&record.name).is_some() {
        return Vec::new();
    }

    let kind = Kind::new(KIND).expect("a short name");
    let spec =
        Spec { kind, args: Bytes::new(), placing: PlacementStrategy::Uniform, ..Spec::clone(&record.spec) };
    // A full directory has no room for the shards either.
    directory.validate_keep_running(&record.name, &Arc::new(spec), &Bytes::new(), from).unwrap_or_default()
}

/// Returns the change that removes the guard of a set, if it has one.
pub(super) fn removal(directory: &Directory, set: &Name) -> Option<Change> {
    let claim = directory.get(set)?;
    let released = Change::Released { name: set.clone(), number: claim.number, reason: Reason::Normal };
    is_guard(&claim.child()?.spec).then_some(released)
}
