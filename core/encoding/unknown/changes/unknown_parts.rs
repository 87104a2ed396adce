//! Finds out whether the unknown data of a change reaches the state. Otherwise only another program knows its effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Carrier, Form, Kept, Keys, Locations, Rewrite, Value, find_unknown, mix, parse};
use crate::encoding::tree::hash_text;

/// The data in one change that the program doesn't know.
pub struct UnknownParts(Arc<Value>);

impl UnknownParts {
    /// Compares a change with `known`, the program's reading of it. `None`: the program knows all of it.
    pub fn of(change: &[u8], known: &[u8], rewrite: Rewrite) -> Option<Self> {
        find_unknown(change, known, rewrite).ok()?.map(Self)
    }

    /// For each part, a hash of the names of the variants and fields that lead to it.
    pub fn paths(&self) -> BTreeSet<u64> {
        let mut paths = BTreeSet::new();
        add_paths(&self.0, 0, &mut paths);
        paths
    }

    /// Returns whether each part has a place in the state to which the change has led.
    pub fn are_in(&self, state: &[u8]) -> bool {
        let Ok(state) = parse(state) else { return false };
        let mut places = Locations::default();
        places.add(&state, 0, false);
        places.place(&self.0, &Keys::default(), false, &mut Carrier::default());
        notes_in(&self.0).is_subset(&notes_in(&state))
    }
}

fn add_paths(value: &Value, outer: u64, paths: &mut BTreeSet<u64>) {
    let variant = match &value.form {
        Form::Variant(name) => hash_text(name),
        // The variants of an enum with `tag` are structs.
        Form::Struct => value.shape(),
        _ => 0,
    };
    let path = mix(mix(outer, value.name_hash()), variant);
    paths.extend(note_of(value).map(|_| path));
    value.children.iter().for_each(|child| add_paths(child, path, paths));
}

/// The addresses of the notes in a tree. A note keeps its address when it is carried to another one.
fn notes_in(tree: &Arc<Value>) -> BTreeSet<*const Kept> {
    let mut notes = BTreeSet::new();
    tree.walk(&mut |value| notes.extend(note_of(value).map(Arc::as_ptr)));
    notes
}

fn note_of(value: &Value) -> Option<&Arc<Kept>> {
    value.kept().filter(|kept| !matches!(***kept, Kept::Absent))
}
