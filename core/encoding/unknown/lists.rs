//! Decides which elements of two versions of a list are the same. Elements have no names, and a set has no order.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::SortedMap;
use crate::encoding::tree::{Form, Value};

/// Number of equal values with which one value is compared.
pub(super) const CANDIDATES_MAX: usize = 64;

type Pair<'a> = (&'a Arc<Value>, &'a Arc<Value>);

/// The elements of two lists, and the pairs found so far.
pub(super) struct Pairs<'a> {
    before: &'a [Arc<Value>],
    after: &'a [Arc<Value>],
    /// For each element of `before`, its position in `after`.
    partners: Vec<Option<usize>>,
    /// For each element of `after`, true if it has a partner.
    is_taken: Vec<bool>,
}

/// Pairs the elements or entries of a stored collection with the program's reading of them. Also returns those that the
/// reading is missing.
pub(super) fn pair_stored<'a>(
    stored: &'a Arc<Value>,
    known: &'a Arc<Value>,
) -> (Vec<Pair<'a>>, Vec<Arc<Value>>) {
    let mut pairs = Pairs::new(&stored.children, &known.children);
    if known.form == Form::Map {
        pairs.pair_by(|entry| Some(entry.children[0].unordered));
    }
    let mut has_only_surplus = false;
    if pairs.only_before().next().is_some() {
        let common: BTreeSet<&str> = names_in(stored).intersection(&names_in(known)).copied().collect();
        pairs.pair_in_place(|one, other| outline(one, &common) == outline(other, &common));
        // A tuple struct has got further elements.
        has_only_surplus = known.form == Form::Seq && pairs.only_after().next().is_none();
        pairs.pair_by(|element| Some(outline(element, &common)));
        pairs.pair_by(|_| Some(0));
    }
    // A set has dropped repetitions of its elements.
    let present: BTreeSet<u64> = known.children.iter().map(|element| element.unordered).collect();
    let skipped = pairs.only_before().filter(|one| has_only_surplus || !present.contains(&one.unordered));
    (pairs.paired().collect(), skipped.cloned().collect())
}

/// The names of all fields and variants in a value.
fn names_in(value: &Arc<Value>) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    value.walk(&mut |value| {
        names.extend(value.name.as_deref());
        if let Form::Variant(name) = &value.form {
            names.insert(&**name);
        }
    });
    names
}

/// Hash of the parts of a value that have these names.
fn outline(value: &Value, names: &BTreeSet<&str>) -> u64 {
    if matches!(&value.form, Form::Variant(name) if !names.contains(&**name)) {
        return 0;
    }
    let children = value.children.iter().filter(|it| it.name.as_deref().is_none_or(|it| names.contains(it)));
    Value::combine(&value.form, children.map(|child| (child.name_hash(), outline(child, names))), false)
}

impl<'a> Pairs<'a> {
    pub(super) fn new(before: &'a [Arc<Value>], after: &'a [Arc<Value>]) -> Self {
        Self { before, after, partners: vec![None; before.len()], is_taken: vec![false; after.len()] }
    }

    /// Pairs the elements of a list before and after a handler. Returns false if it has removed one of several elements that
    /// differ only in their unknown data.
    pub(super) fn pair_changed(&mut self) -> bool {
        let hash = |element: &Value| Some(element.hash);
        let before = count_by(self.before, hash);
        let after = count_by(self.after, hash);
        // Equal elements keep their order. If their number differs, their positions say more.
        self.pair_in_place(|one, other| one.hash == other.hash && before[&one.hash] != after[&one.hash]);
        self.pair_by(hash);
        self.pair_by(|element| Some(element.unordered));

        let before = count_by(self.before, id);
        let after = count_by(self.after, id);
        self.pair_by(|element| {
            id(element).filter(|id| before.get(id) == Some(&1) && after.get(id) == Some(&1))
        });

        let is_certain = self.are_removals_certain();
        self.pair_in_place(Value::is_like);
        is_certain
    }

    fn are_removals_certain(&self) -> bool {
        let mut staying: SortedMap<u64, Vec<&Value>> = SortedMap::new();
        self.paired().for_each(|(element, _)| staying.entry(element.unordered).or_default().push(element));
        self.only_before().all(|removed| {
            let mut twins = staying.get(&removed.unordered).into_iter().flatten().take(CANDIDATES_MAX);
            twins.all(|twin| twin.unknown_hash() == removed.unknown_hash())
        })
    }

    /// Pairs the remaining elements that have equal keys, in their order.
    pub(super) fn pair_by(&mut self, key: impl Fn(&Value) -> Option<u64>) {
        let mut free: SortedMap<u64, VecDeque<usize>> = SortedMap::new();
        for (at, element) in self.after.iter().enumerate().filter(|(at, _)| !self.is_taken[*at]) {
            key(element).into_iter().for_each(|key| free.entry(key).or_default().push_back(at));
        }
        for (element, partner) in self.before.iter().zip(&mut self.partners).filter(|(_, it)| it.is_none()) {
            *partner = key(element).and_then(|key| free.get_mut(&key)?.pop_front());
            partner.iter().for_each(|at| self.is_taken[*at] = true);
        }
    }

    /// Pairs the remaining elements that have the same position and match.
    fn pair_in_place(&mut self, matches: impl Fn(&Value, &Value) -> bool) {
        for (at, (one, other)) in self.before.iter().zip(self.after).enumerate() {
            if self.partners[at].is_none() && !self.is_taken[at] && matches(one, other) {
                (self.partners[at], self.is_taken[at]) = (Some(at), true);
            }
        }
    }

    pub(super) fn paired(&self) -> impl Iterator<Item = Pair<'a>> {
        self.before.iter().zip(&self.partners).filter_map(|(one, at)| Some((one, &self.after[(*at)?])))
    }

    pub(super) fn only_before(&self) -> impl Iterator<Item = &'a Arc<Value>> {
        self.before.iter().zip(&self.partners).filter(|(_, at)| at.is_none()).map(|(element, _)| element)
    }

    pub(super) fn only_after(&self) -> impl Iterator<Item = &'a Arc<Value>> {
        self.after.iter().zip(&self.is_taken).filter(|(_, is_taken)| !**is_taken).map(|(element, _)| element)
    }
}

fn count_by(elements: &[Arc<Value>], key: impl Fn(&Value) -> Option<u64>) -> SortedMap<u64, usize> {
    let mut counts = SortedMap::new();
    elements.iter().filter_map(|element| key(element)).for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}

/// The fields of an element, or of its variant.
fn parts(element: &Value) -> &[Arc<Value>] {
    match (&element.form, &element.children[..]) {
        (Form::Variant(_), [payload]) if !payload.children.is_empty() => &payload.children,
        (_, children) => children,
    }
}

/// Hash of an element's field `id` or `key`.
pub(super) fn id(element: &Value) -> Option<u64> {
    parts(element).iter().find(|part| matches!(part.field_name(), "id" | "key")).map(|part| part.hash)
}
