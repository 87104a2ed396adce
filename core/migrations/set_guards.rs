//! A set of shards that 0.1.14 or an earlier version has created with the consistent mapping has a *guard*: a child with the
//! set's name that never starts. This version only hides the guard, and removes it with its set.

use crate::names::registry::directory::Change;
use crate::names::{Directory, Name, Reason, Specification};

const KIND: &str = "tumen.set-needs-0.1.9";

/// Returns whether a child is the guard of a set.
pub fn is_guard(spec: &Specification) -> bool {
    spec.kind.as_str() == KIND
}

/// Returns the change that removes the guard of a set, if it has one.
pub(crate) fn guard_removal(directory: &Directory, set: &Name) -> Option<Change> {
    let claim = directory.get(set)?;
    let released = Change::Released { name: set.clone(), claim_number: claim.number, reason: Reason::Normal };
    is_guard(&claim.child()?.spec).then_some(released)
}
