//! Finds the lists of a state that a change replaces as a whole.
//!
//! A list in a change looks the same whether `apply` stores it or appends its elements. So the first such change of each sort
//! is tried on a copy of the state, and the result holds for later ones.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{LocationKey, Locations, Replacement};
use crate::SortedMap;
use crate::encoding::Error;
use crate::encoding::read::parse;
use crate::encoding::tree::{Form, Value, hash_text, mix};
use crate::encoding::unknown::keys::Keys;

/// What is known about the lists of a state and of its changes.
#[derive(Clone, Default)]
pub(super) struct WholeLists {
    /// Paths of the lists with unknown data.
    with_unknown: BTreeSet<u64>,
    /// Signatures of all lists.
    signatures: BTreeSet<u64>,
    /// By position in a change: the signature of the list that it replaces, if it does.
    targets: SortedMap<u64, Option<u64>>,
}

/// A list in a change.
struct Candidate {
    list: Arc<Value>,
    /// Hash of the variants and fields that lead to it.
    position: u64,
    paths: Vec<u64>,
}

impl Locations {
    /// Adds a list that lies in no other one.
    pub(super) fn add_list(&mut self, list: &Arc<Value>, path: u64) {
        let signature = mix(2, list.name_hash());
        self.values.entry(LocationKey { path, signature }).or_default().push(Arc::clone(list));
        self.lists.signatures.insert(signature);
        self.lists.with_unknown.extend(list.holds_kept().then_some(path));
    }

    /// The structs, variants and lists that a change replaces. The values under the paths `touched` may be outdated.
    pub(super) fn all_replaced_by(
        &mut self,
        change: &Arc<Value>,
        touched: &BTreeSet<u64>,
        changed_state: &impl Fn() -> Result<Vec<u8>, Error>,
    ) -> Result<Vec<Replacement>, Error> {
        let mut replaced = self.replaced_by(change, &Keys::default());
        let mut candidates = Vec::new();
        collect(change, &Keys::default(), 0, 0, &replaced, &mut candidates);

        let mut changed: Option<Self> = None;
        for Candidate { list, position, mut paths } in candidates {
            paths.retain(|path| self.lists.with_unknown.contains(path));
            if paths.is_empty() {
                continue;
            }

            if let Some(target) = self.lists.targets.get(&position) {
                let mut places =
                    paths.iter().filter_map(|&path| target.map(|signature| LocationKey { path, signature }));
                replaced.extend(places.find(|place| self.values.contains_key(place)).map(|it| (it, list)));
                continue;
            }

            let changed = match &mut changed {
                Some(changed) => changed,
                None => {
                    let mut places = Self::default();
                    places.add(&parse(&changed_state()?)?, 0, false);
                    changed.insert(places)
                }
            };
            let Some(place) = changed.find_list(&list, &paths) else {
                self.lists.targets.insert(position, None);
                continue;
            };

            // Appending to an empty list has the same result as replacing it, and so proves nothing.
            if self
                .values
                .get(&place)
                .is_some_and(|previous| previous.iter().all(|it| !it.children.is_empty()))
            {
                if !touched.contains(&place.path) {
                    self.lists.targets.insert(position, Some(place.signature));
                }
                replaced.push((place, list));
            }
        }

        Ok(replaced)
    }

    fn find_list(&self, list: &Value, paths: &[u64]) -> Option<LocationKey> {
        let mut places = paths.iter().flat_map(|&path| {
            self.lists.signatures.iter().map(move |&signature| LocationKey { path, signature })
        });
        places.find(|place| {
            self.values.get(place).is_some_and(|found| found.iter().any(|it| it.unordered == list.unordered))
        })
    }
}

/// Collects the lists of a change that aren't empty and lie outside of the values that it is known to replace.
fn collect(
    value: &Arc<Value>,
    keys: &Keys,
    position: u64,
    depth: usize,
    replaced: &[Replacement],
    candidates: &mut Vec<Candidate>,
) {
    if value.children.is_empty() || replaced.iter().any(|(_, it)| Arc::ptr_eq(it, value)) {
        return;
    }

    if value.form == Form::Seq {
        candidates.push(Candidate { list: Arc::clone(value), position, paths: keys.paths_of(value) });
    }
    // Tuples are written as lists. Only the change itself and the payload of its variant are taken for one.
    if value.form == Form::Seq && depth > 1 {
        return;
    }

    for (index, (child, keys)) in (0..).zip(keys.children_of(value)) {
        let step = match &value.form {
            Form::Variant(name) => hash_text(name),
            Form::Seq => index.min(TUPLE_LEN_MAX),
            _ => child.name_hash(),
        };
        collect(child, &keys, mix(position, step), depth + 1, replaced, candidates);
    }
}

/// Later elements share one position, which limits the number of trials for a long list.
const TUPLE_LEN_MAX: u64 = 16;
