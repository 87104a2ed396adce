//! Traces each value that a handler has written back to the value that it came from, so that unknown data can follow
//! it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::lists::{CANDIDATES_MAX, count_equal_parts, id, label, parts};
use super::moves::{Container, SeparateOutcome, SeparateValue, Trees};
use crate::SortedMap;
use crate::encoding::tree::{Form, Value, mix};

/// Identity of a place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) at: usize,
    pub(super) container: Container,
}

/// The way in which a value has taken the place of a different one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    /// It is the previous value after a change.
    InPlace,
    FromElsewhere,
    Unclear,
}

/// The values that the handler has seen, at any depth.
#[derive(Default)]
pub(super) struct Origins {
    by_hash: SortedMap<u64, Twins>,
    /// By [`identity`].
    by_identity: SortedMap<u64, Vec<Origin>>,
    /// Number of the written values with each hash.
    written: SortedMap<u64, usize>,
    /// For each record in the state, before and after the change: the hash of the name of its outermost field.
    fields: SortedMap<*const Value, u64>,
    /// The new values without an origin, by their [`sort`].
    unexplained: SortedMap<u64, Vec<(Site, Arc<Value>)>>,
}

#[derive(Clone)]
struct Origin {
    value: Arc<Value>,
    site: Site,
    fate: Fate,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Stays,
    /// Its place was written, and no longer has such a value.
    Overwritten,
    Removed,
}

/// Values that are equal to the program. Their unknown data may differ.
#[derive(Default)]
struct Twins {
    all: Vec<Origin>,
    /// All before this position are carried.
    next: usize,
    /// Positions of those that new values have taken.
    moved: Vec<usize>,
    /// The containers to which they have come from other places.
    targets: BTreeSet<Container>,
    /// True if there were more new values than those that have left their places.
    is_copied: bool,
}

impl Origins {
    pub(super) fn of(places: &[SeparateValue<'_>], all: &[Trees]) -> Self {
        let mut origins = Self::default();
        for (place, trees) in places.iter().zip(all) {
            let mut hashes = BTreeSet::new();
            if let Some(changed) = &trees.changed {
                changed.walk(&mut |value| {
                    if !value.is_leaf() {
                        hashes.insert(value.hash);
                        *origins.written.entry(value.hash).or_default() += 1;
                    }
                });
            }

            if place.container == Container::State {
                trees.known.iter().chain(&trees.changed).for_each(|state| origins.add_fields(state));
            }

            if !place.was_read {
                continue;
            }
            let Some(known) = &trees.known else { continue };
            known.walk(&mut |value| {
                if !is_record(value) && (value.is_leaf() || !value.holds_kept()) {
                    return;
                }

                let fate = match place.outcome {
                    SeparateOutcome::Removed => Fate::Removed,
                    SeparateOutcome::Written(_) if !hashes.contains(&value.hash) => Fate::Overwritten,
                    SeparateOutcome::Written(_) | SeparateOutcome::Unchanged => Fate::Stays,
                };
                let origin = Origin { value: Arc::clone(value), site: trees.site, fate };
                if let Some(identity) = identity(value) {
                    origins.by_identity.entry(identity).or_default().push(origin.clone());
                }
                origins.by_hash.entry(value.hash).or_default().all.push(origin);
            });
        }

        origins
    }

    fn add_fields(&mut self, state: &Value) {
        for field in &state.children {
            let name = field.name_hash();
            field.walk(&mut |value| {
                self.fields.extend(is_record(value).then_some((Arc::as_ptr(value), name)));
            });
        }
    }

    fn are_in_two_fields(&self, one: &Value, other: &Value) -> bool {
        let field_of = |value: &Value| self.fields.get(&std::ptr::from_ref(value));
        field_of(one).zip(field_of(other)).is_some_and(|(one, other)| one != other)
    }

    /// Returns whether a value of the state was in another field before, and is there no longer.
    fn has_left_other_field(&self, value: &Value) -> bool {
        let twins = self.by_hash.get(&value.hash).map(|twins| &twins.all[..]);
        self.written.get(&value.hash) == Some(&1)
            && matches!(twins, Some([only]) if self.are_in_two_fields(&only.value, value))
    }

    /// Judges `changed`, which differs from `known` and stands in its place.
    pub(super) fn arrival(&self, known: &Value, changed: &Value, site: Site) -> Arrival {
        if !is_record(changed) || id(known).is_some() && id(known) == id(changed) {
            return Arrival::InPlace;
        }

        let is_source = |origin: &Origin| id(changed).is_some() || origin.fate == Fate::Removed;
        if identity(known) != identity(changed)
            && (self.namesakes(changed).any(is_source) || self.has_left_other_field(changed))
        {
            return Arrival::FromElsewhere;
        }

        let twins = self.by_hash.get(&changed.hash).into_iter().flat_map(|twins| twins.outside(site));
        let Some(origin) = twins.max_by_key(|origin| origin.fate) else { return Arrival::InPlace };
        let is_renamed = label(known) != label(changed);
        let is_foreign = origin.site.container != site.container;
        match origin.fate {
            _ if !known.holds_kept() && !origin.value.holds_kept() => Arrival::InPlace,
            _ if is_renamed && is_foreign => Arrival::FromElsewhere,
            Fate::Stays => Arrival::InPlace,
            // In a list of balances, for example, one value often becomes what another was.
            Fate::Overwritten
                if !is_renamed && !is_foreign && matches!(site.container, Container::Map(_)) =>
            {
                Arrival::InPlace
            }
            Fate::Removed if is_renamed || !known.holds_kept() => Arrival::FromElsewhere,
            _ if self.written.contains_key(&known.hash) => Arrival::FromElsewhere,
            _ => Arrival::Unclear,
        }
    }

    /// Returns the origin of a new value. All values that stay in their places must be carried by now.
    pub(super) fn take(&mut self, value: &Arc<Value>, site: Site) -> Option<Arc<Value>> {
        let equal = self.by_hash.get_mut(&value.hash).and_then(|twins| twins.take(site));
        let origin = equal.or_else(|| self.before_change(value, site));
        if origin.is_none() && is_record(value) {
            self.unexplained.entry(sort(value)).or_default().push((site, Arc::clone(value)));
        }
        origin
    }

    /// The origin of a value that has both moved and changed.
    fn before_change(&self, value: &Value, site: Site) -> Option<Arc<Value>> {
        let has_id = id(value).is_some();
        let is_elsewhere = |it: &Origin| it.site != site || self.are_in_two_fields(&it.value, value);
        let moved = self.namesakes(value).filter(|it| !it.value.is_carried() && (has_id || is_elsewhere(it)));
        let mut found: Vec<_> = moved.collect();
        if found.is_empty() && has_id {
            let is_copy = |it: &&Origin| it.site != site && it.value.shape() == value.shape();
            found.extend(self.namesakes(value).filter(is_copy).take(1));
        }
        match found[..] {
            [only] => Some(Arc::clone(&only.value)),
            _ => None,
        }
    }

    fn namesakes<'a>(&'a self, value: &'a Value) -> impl Iterator<Item = &'a Origin> {
        let all = identity(value).and_then(|identity| self.by_identity.get(&identity));
        all.into_iter().flatten().take(CANDIDATES_MAX).filter(|origin| have_one_type(&origin.value, value))
    }

    /// Returns false if unknown data may be lost or at the wrong value, after all new values were taken.
    pub(super) fn are_certain(&self) -> bool {
        let may_have_moved = |origin: &Origin| {
            let similar = self.unexplained.get(&sort(&origin.value)).into_iter().flatten();
            // The items come after the state.
            similar.rev().take(CANDIDATES_MAX).any(|(site, new)| {
                (*site != origin.site || self.are_in_two_fields(&origin.value, new))
                    && origin.may_have_become(new, *site)
            })
        };
        let all = self.by_hash.values().flat_map(|twins| &twins.all);
        let mut vanished = all.filter(|it| it.value.holds_kept() && !it.value.is_carried());
        self.by_hash.values().all(Twins::are_certain) && !vanished.any(may_have_moved)
    }
}

impl Origin {
    fn may_have_become(&self, new: &Value, site: Site) -> bool {
        let previous = &*self.value;
        if !have_one_type(previous, new) {
            return false;
        }
        let equal = count_equal_parts(previous, new);
        let count = parts(previous).len();
        // A list of limited length drops one item for each new one.
        let is_same_list =
            site.container == self.site.container && matches!(site.container, Container::List(_));
        match id(previous) {
            Some(previous) => id(new) == Some(previous) || !is_same_list && count > 1 && equal + 1 == count,
            None if site == self.site => 2 * equal >= count,
            None => !is_same_list || label(previous) == label(new) && 2 * equal >= count,
        }
    }
}

impl Twins {
    fn take(&mut self, site: Site) -> Option<Arc<Value>> {
        self.next += self.all[self.next..].iter().take_while(|origin| origin.value.is_carried()).count();
        let origin = match self.all.get(self.next) {
            Some(origin) => {
                self.moved.push(self.next);
                origin.clone()
            }
            None => {
                let origin = self.outside(site).next()?.clone();
                self.is_copied = true;
                origin
            }
        };
        self.targets.extend((origin.site != site).then_some(site.container));
        Some(origin.value)
    }

    /// Some of those in other places. The items come after the state, which may have very many.
    fn outside(&self, site: Site) -> impl Iterator<Item = &Origin> {
        self.all.iter().rev().take(CANDIDATES_MAX).filter(move |origin| origin.site != site)
    }

    /// Twins whose unknown data differs can only move together.
    fn are_certain(&self) -> bool {
        let have_moved_together =
            self.targets.len() == 1 && !self.is_copied && self.all.iter().all(|it| it.value.is_carried());
        if self.targets.is_empty() || have_moved_together || self.all.len() == 1 {
            return true;
        }
        let others = self.all.iter().filter(|origin| self.is_copied || !origin.value.is_carried());
        let mut candidates =
            self.moved.iter().map(|at| &self.all[*at]).chain(others).map(|it| it.value.encode());
        candidates.next().is_none_or(|first| candidates.all(|other| other == first))
    }
}

const fn is_record(value: &Value) -> bool {
    value.has_fields() || matches!(value.form, Form::Variant(_))
}

/// Hash that the values of one type or variant share.
fn sort(value: &Value) -> u64 {
    let first = parts(value).first().map_or(0, |part| part.name_hash());
    mix(Value::combine(&value.form, std::iter::empty(), true), first)
}

/// Hash of the part that names a record: its id, or a first field that is a text or has a name such as `order_id`.
fn identity(value: &Value) -> Option<u64> {
    if !is_record(value) {
        return None;
    }
    let first = parts(value).first()?;
    let is_name = matches!(first.form, Form::Text(_)) || first.field_name().ends_with("_id");
    id(value).or(is_name.then_some(first.hash))
}

/// Either value may omit some fields, as with `skip_serializing_if`.
fn have_one_type(one: &Value, other: &Value) -> bool {
    let [ones, others] =
        [one, other].map(|it| BTreeSet::from_iter(parts(it).iter().map(|part| part.field_name())));
    one.is_like(other) && (ones.is_subset(&others) || others.is_subset(&ones))
}
