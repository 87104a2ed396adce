//! Finds the keys under which a change may store one of its values: `user` in `Put(user, cart)`, or `cart.id` in `Put(cart)`.
//!
//! A path is the sum of the hashes of the keys that lead through nested maps to a value.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::encoding::tree::{Form, Value};

/// Number of keys that are considered for one value.
const KEYS_MAX: usize = 4;

/// The possible keys around a value of a change, the likeliest first.
#[derive(Clone, Default)]
pub(super) struct Keys(Vec<Key>);

#[derive(Clone, Copy)]
struct Key {
    hash: u64,
    form: std::mem::Discriminant<Form>,
}

impl Keys {
    /// The children of a value, each with the keys around it.
    pub(super) fn children_of<'a>(
        &'a self,
        value: &'a Value,
    ) -> impl Iterator<Item = (&'a Arc<Value>, Self)> {
        let beside = move |at: usize| {
            // A key such as a tuple comes directly before its value.
            let is_key = |(nth, other): &(usize, &Arc<Value>)| {
                *nth != at && other.is_leaf() || nth + 1 == at && other.children.iter().all(|it| it.is_leaf())
            };
            let others = value.children.iter().enumerate().take(4 * KEYS_MAX).filter(is_key);
            self.with(others.map(|(_, other)| &**other))
        };
        value
            .children
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_leaf())
            .map(move |(at, it)| (it, beside(at)))
    }

    /// The paths at which the value may be stored, the likeliest first.
    pub(super) fn paths_of(&self, value: &Value) -> Vec<u64> {
        let own = value.children.iter().enumerate().filter(|(at, field)| {
            value.has_fields() && field.is_leaf() && (is_named_as_key(field) || *at == 0 && self.0.is_empty())
        });
        let Self(keys) = self.with(own.map(|(_, field)| &**field));
        // Of two numbers, the second is a key only together with the first. It may be an amount that equals a key by chance.
        let skips_none = |choice: &u32| {
            let follows = |at: usize, earlier: usize| {
                keys[earlier].form != keys[at].form || is_chosen(*choice, earlier)
            };
            (0..keys.len()).all(|at| !is_chosen(*choice, at) || (0..at).all(|earlier| follows(at, earlier)))
        };
        let mut choices: Vec<u32> = (0..1 << keys.len()).filter(skips_none).collect();
        choices.sort_by_key(|choice| Reverse(choice.count_ones()));
        choices.into_iter().map(|choice| path(&keys, choice)).collect()
    }

    /// The paths that a change may concern in any way.
    pub(super) fn all_paths_in(change: &Arc<Value>) -> Vec<u64> {
        let mut values = Vec::new();
        change.walk(&mut |value| values.push(&**value));
        let Self(keys) = Self::default().with(values.iter().copied().filter(|value| value.is_leaf()));
        values.iter().map(|value| value.hash).chain((1..1 << keys.len()).map(|it| path(&keys, it))).collect()
    }

    fn with<'a>(&self, further: impl Iterator<Item = &'a Value>) -> Self {
        let mut further: Vec<&Value> = further.collect();
        further.sort_by_key(|value| !is_named_as_key(value));
        let further = further.iter().map(|it| Key { hash: it.hash, form: std::mem::discriminant(&it.form) });
        Self(self.0.iter().copied().chain(further).take(KEYS_MAX).collect())
    }
}

fn is_named_as_key(field: &Value) -> bool {
    matches!(field.field_name().rsplit('_').next(), Some("id" | "key"))
}

const fn is_chosen(choice: u32, at: usize) -> bool {
    choice >> at & 1 == 1
}

fn path(keys: &[Key], choice: u32) -> u64 {
    let chosen = keys.iter().enumerate().filter(|(at, _)| is_chosen(choice, *at));
    chosen.fold(0, |sum, (_, key)| sum.wrapping_add(key.hash))
}
