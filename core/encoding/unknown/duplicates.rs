//! Opens a stored value that has one field under two names.
//!
//! A version without the alias of a field's new name takes the default, writes it under the old name, and keeps the new
//! name as an unknown field after its own fields. A version with the alias then finds the field twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Rewrite;
use crate::SortedMap;
use crate::encoding::read::parse;
use crate::encoding::tree::Value;

/// Ends the name under which the other value stays.
pub(super) const DUPLICATE_MARK: &str = "~duplicate";
/// Number of duplicated fields that are resolved in one value.
const FIELDS_MAX: usize = 16;
/// Number of values of one field that are compared with its default.
const TRIALS_MAX: usize = 16;

/// Returns `stored` with one value for each field that occurs under two names. `None`: the result can't be read either.
///
/// The value that was written last counts, unless it is empty or the default. If both values have content, the other one
/// stays as the unknown field `NAME~duplicate`.
pub fn resolve_duplicates(stored: &[u8], rewrite: Rewrite) -> Option<Vec<u8>> {
    // A type with `deny_unknown_fields` has no place for the other value.
    [true, false].into_iter().find_map(|keeps_other| {
        let mut bytes = stored.to_vec();
        for _ in 0..FIELDS_MAX {
            let Err(err) = rewrite(&bytes) else { return Some(bytes) };
            bytes = resolve(&parse(&bytes).ok()?, err.duplicate()?, rewrite, keeps_other)?;
        }
        None
    })
}

/// Two names of one field, and the shapes of the structs that have both.
struct Duplicate<'a> {
    names: [&'a str; 2],
    shapes: BTreeSet<u64>,
}

fn resolve(root: &Arc<Value>, name: &str, rewrite: Rewrite, keeps_other: bool) -> Option<Vec<u8>> {
    let duplicate = find(root, name, rewrite)?;
    let read = |bytes: Vec<u8>| Some(parse(&rewrite(&bytes).ok()?).ok()?.unordered);
    let with_latest = read(duplicate.encode(root, |latest, _| vec![Arc::clone(latest)]));

    let mut is_default = SortedMap::new();
    root.walk(&mut |value| {
        let Some((latest, _)) = duplicate.values_in(value) else { return };
        if with_latest.is_some() && is_default.len() < TRIALS_MAX {
            is_default.entry(latest.hash).or_insert_with(|| {
                let others = |one: &Arc<Value>, _: &Arc<Value>| {
                    (one.hash != latest.hash).then(|| Arc::clone(one)).into_iter().collect()
                };
                read(duplicate.encode(root, others)) == with_latest
            });
        }
    });

    Some(duplicate.encode(root, |latest, earlier| {
        if latest.is_blank() || is_default.get(&latest.hash) == Some(&true) {
            vec![Arc::clone(earlier)]
        } else if keeps_other && !earlier.is_blank() && earlier.hash != latest.hash {
            vec![
                Arc::clone(latest),
                earlier.renamed(format!("{}{DUPLICATE_MARK}", earlier.field_name()).into()),
            ]
        } else {
            vec![Arc::clone(latest)]
        }
    }))
}

/// Finds the other name of a field: the name whose removal makes the error disappear.
fn find<'a>(root: &'a Arc<Value>, name: &'a str, rewrite: Rewrite) -> Option<Duplicate<'a>> {
    let mut neighbours: SortedMap<&str, BTreeSet<u64>> = SortedMap::new();
    root.walk(&mut |value| {
        if value.has_fields() && value.children.iter().any(|field| field.field_name() == name) {
            let shape = value.shape();
            for field in value.children.iter().filter(|field| field.field_name() != name) {
                neighbours.entry(field.field_name()).or_default().insert(shape);
            }
        }
    });

    neighbours.into_iter().find_map(|(other, shapes)| {
        let in_shapes = |shapes| Duplicate { names: [name, other], shapes };
        let error_without = |shapes| {
            let without = |one: &Arc<Value>, two: &Arc<Value>| {
                vec![Arc::clone(if one.field_name() == name { one } else { two })]
            };
            rewrite(&in_shapes(shapes).encode(root, without)).err().map(|reason| reason.duplicate())
        };
        if error_without(shapes.clone()).is_some_and(|again| again.is_none_or(|again| again == name)) {
            return None;
        }

        // Another type may have two separate fields with these names.
        let is_affected =
            |shape: &u64| error_without(&shapes - &BTreeSet::from([*shape])) == Some(Some(name));
        Some(in_shapes(shapes.iter().copied().filter(is_affected).collect()))
    })
}

impl Duplicate<'_> {
    /// The two values in a struct: the one that was written last, and the other.
    fn values_in<'v>(&self, value: &'v Value) -> Option<(&'v Arc<Value>, &'v Arc<Value>)> {
        if !value.has_fields() || !self.shapes.contains(&value.shape()) {
            return None;
        }
        let mut both = value.children.iter().filter(|field| self.names.contains(&field.field_name()));
        both.next().zip(both.next())
    }

    /// Encodes `root` with the fields that `choose` returns in the place of each two values.
    fn encode(&self, root: &Value, choose: impl Fn(&Arc<Value>, &Arc<Value>) -> Vec<Arc<Value>>) -> Vec<u8> {
        root.encode_edited(&|value| {
            let (latest, earlier) = self.values_in(value)?;
            let others = value.children.iter().filter(|field| !self.names.contains(&field.field_name()));
            Some(Value::new(value.form.clone(), others.cloned().chain(choose(latest, earlier)).collect()))
        })
    }
}
