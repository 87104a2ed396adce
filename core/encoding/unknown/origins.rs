//! Traces each value that is new in its place back to the value that it came from, so that unknown data can follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::carry::UNCLEAR;
use super::lists::{CANDIDATES_MAX, id};
use super::moves::{Container, SeparateOutcome, SeparateValue, Trees};
use crate::SortedMap;
use crate::encoding::Error;
use crate::encoding::tree::{Form, Value};

/// Identity of a separately stored value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) at: usize,
    pub(super) container: Container,
}

/// The values that the handler has seen, at any depth.
#[derive(Default)]
pub(super) struct Origins {
    /// By the hash of what the program knows of them.
    by_content: SortedMap<u64, Twins>,
    /// The structs that have an [`id`].
    by_id: SortedMap<u64, Vec<Origin>>,
    /// The [field names](names_of) of the new structs without an origin.
    unexplained: BTreeSet<Vec<u64>>,
    unexplained_ids: BTreeSet<u64>,
}

#[derive(Clone)]
struct Origin {
    value: Arc<Value>,
    site: Site,
    /// True if it is a whole item or state.
    is_whole: bool,
}

/// Values that are equal to the program. Their unknown data may differ.
#[derive(Default)]
struct Twins {
    all: Vec<Origin>,
    /// Their number in the sites that the handler has written or removed, before and after it.
    count_before: usize,
    count_after: usize,
    /// All before this position are carried.
    next: usize,
    /// Positions of those that new values have taken.
    moved: Vec<usize>,
    /// The containers of those new values.
    targets: BTreeSet<Container>,
    /// True if there were more new values than those that have left their places.
    is_copied: bool,
}

impl Origins {
    pub(super) fn of(places: &[SeparateValue<'_>], all: &[Trees]) -> Self {
        let mut origins = Self::default();
        for (place, trees) in places.iter().zip(all).filter(|(place, _)| place.was_read) {
            let Some(known) = &trees.known else { continue };
            let is_changed = !matches!(place.outcome, SeparateOutcome::Unchanged);
            known.walk(&mut |value| {
                if !is_recognisable(value) {
                    return;
                }
                let origin = Origin {
                    value: Arc::clone(value),
                    site: trees.site,
                    is_whole: Arc::ptr_eq(value, known),
                };
                if let Some(id) = id(value).filter(|_| value.has_fields()) {
                    origins.by_id.entry(id).or_default().push(origin.clone());
                }
                let twins = origins.by_content.entry(value.unordered).or_default();
                twins.count_before += usize::from(is_changed);
                twins.all.push(origin);
            });
        }

        for changed in all.iter().flat_map(|trees| &trees.changed) {
            changed.walk(&mut |value| {
                if let Some(twins) = origins.by_content.get_mut(&value.unordered) {
                    twins.count_after += 1;
                }
            });
        }
        origins
    }

    /// Returns whether a value that is no longer in its place is as frequent as before, and so has gone to another one.
    pub(super) fn has_left(&self, known: &Value) -> bool {
        let twins = self.by_content.get(&known.unordered);
        twins.is_some_and(|twins| (1..=twins.count_after).contains(&twins.count_before))
    }

    /// Returns whether a value that is new in its place is no more frequent than before, and so has come from another one.
    pub(super) fn has_arrived(&self, changed: &Value) -> bool {
        self.by_content.get(&changed.unordered).is_some_and(|twins| twins.count_after <= twins.count_before)
    }

    /// Returns whether a value that was equal to this one has unknown data with another hash.
    pub(super) fn has_other_data(&self, value: &Value, unknown_hash: u64) -> bool {
        let twins = self.by_content.get(&value.unordered).into_iter().flat_map(|twins| &twins.all);
        twins.take(CANDIDATES_MAX).any(|origin| origin.value.unknown_hash() != unknown_hash)
    }

    /// Returns the origin of a new value. All values that stay in their places must be carried by now.
    pub(super) fn take(&mut self, value: &Value, site: Site) -> Option<Arc<Value>> {
        let equal = self.by_content.get_mut(&value.unordered).and_then(|twins| twins.take(site));
        let origin = equal.or_else(|| self.with_same_id(value, site));
        if origin.is_none() && value.has_fields() {
            self.unexplained.insert(names_of(value));
            self.unexplained_ids.extend(id(value));
        }
        origin
    }

    /// The origin of a struct that has both moved and changed, or that is the edited copy of an item.
    fn with_same_id(&self, value: &Value, site: Site) -> Option<Arc<Value>> {
        let names = names_of(value);
        let all = self.by_id.get(&id(value).filter(|_| value.has_fields())?)?;
        let (staying, vacated): (Vec<&Origin>, Vec<&Origin>) = (all.iter().take(CANDIDATES_MAX))
            .filter(|origin| may_have_one_type(&names_of(&origin.value), &names))
            .partition(|origin| origin.value.is_carried());
        let origin = match vacated[..] {
            [only] => only,
            [] => staying.into_iter().find(|origin| origin.is_whole && origin.site != site)?,
            _ => return None,
        };
        Some(Arc::clone(&origin.value))
    }

    /// Fails if unknown data may be lost or at the wrong value, after all new values were taken.
    pub(super) fn check_certain(&self, all: &[Trees]) -> Result<(), Error> {
        let mut vanished = BTreeMap::new();
        for known in all.iter().flat_map(|trees| &trees.known) {
            known.walk(&mut |value| {
                let is_removed = id(value).is_some_and(|id| !self.unexplained_ids.contains(&id));
                if value.has_fields() && value.has_unknown_content() && !value.is_carried() && !is_removed {
                    vanished.insert(names_of(value), Arc::clone(value));
                }
            });
        }

        let may_be_edited = |old: &Vec<u64>| self.unexplained.iter().any(|new| may_have_one_type(old, new));
        if let Some((_, value)) = vanished.iter().find(|(names, _)| may_be_edited(names)) {
            let fields: Vec<&str> = value.children.iter().map(|field| field.field_name()).collect();
            return Err(Error::new(format_args!("{UNCLEAR}; its known fields are {}", fields.join(", "))));
        }
        if self.by_content.values().all(Twins::are_certain) { Ok(()) } else { Err(Error::new(UNCLEAR)) }
    }
}

impl Twins {
    fn take(&mut self, site: Site) -> Option<Arc<Value>> {
        self.next += self.all[self.next..].iter().take_while(|origin| origin.value.is_carried()).count();
        let origin = match self.all.get(self.next) {
            Some(origin) => {
                self.moved.push(self.next);
                origin
            }
            // Within one state, an equal struct may as well be a new one. The items come after the state.
            None => {
                let origin = self.all.iter().rev().take(CANDIDATES_MAX).find(|origin| origin.site != site)?;
                self.is_copied = true;
                origin
            }
        };
        self.targets.insert(site.container);
        Some(Arc::clone(&origin.value))
    }

    /// Twins whose unknown data differs can only move together.
    fn are_certain(&self) -> bool {
        let have_moved_together =
            self.targets.len() == 1 && !self.is_copied && self.all.iter().all(|it| it.value.is_carried());
        if self.targets.is_empty() || have_moved_together {
            return true;
        }
        let others = self.all.iter().filter(|origin| self.is_copied || !origin.value.is_carried());
        let mut candidates =
            self.moved.iter().map(|at| &self.all[*at]).chain(others).map(|it| it.value.unknown_hash());
        candidates.next().is_none_or(|first| candidates.all(|other| other == first))
    }
}

/// Returns whether an equal value elsewhere is this one. All empty carts are equal, so an empty value isn't recognisable.
fn is_recognisable(value: &Value) -> bool {
    match value.form {
        Form::Struct | Form::Flattened => !value.is_blank() || id(value).is_some(),
        Form::Variant(_) => true,
        Form::Map | Form::Seq => !value.is_blank() && value.holds_kept(),
        Form::Plain(_) | Form::Text(_) | Form::Entry | Form::Some => false,
    }
}

/// The hashes of a struct's field names, in their order.
fn names_of(value: &Value) -> Vec<u64> {
    value.children.iter().map(|field| field.name_hash()).collect()
}

/// Either struct may omit some fields, as with `skip_serializing_if`.
fn may_have_one_type(one: &[u64], other: &[u64]) -> bool {
    let is_within = |part: &[u64], all: &[u64]| part.iter().all(|name| all.contains(name));
    is_within(one, other) || is_within(other, one)
}
